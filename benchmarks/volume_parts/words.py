"""A large word count over Zipf-distributed words of eight letters.

The data is heavily skewed: the most frequent word makes up more than a sixth of all words.
"""

from itertools import product
from pathlib import Path
from string import ascii_lowercase

import numpy as np
from common_parts.trial import usually
from volume_parts.checks import Digest, digest, read_batches, to_byte_matrix
from volume_parts.run import Figures, Run

FILES = usually(50, trial=2)
LINES = 1_100_000
LINE_WORDS = 10
LETTERS = 8
EXPONENT = 1.2
SCATTER = 2654435761
"""A multiplier that spreads the frequent words over the alphabet."""


def measure(run: Run) -> Figures:
    """Run the word count, and return the largest worker's peak memory.

    As in the README, the input files are sent with the job.
    """
    expected = write(run)
    with run.system() as system:
        counted = run.measure("words", system, "words")
        run.measure("save words", system, "save", lambda _: read(run.output) == (expected, True))
    return {"words_5gb_worker_mb": counted["worker_mb"]}


def write(run: Run) -> Digest:
    """Write the input files, and return the digest of all words in them."""
    rng = np.random.default_rng(2)
    # A word consists of two halves of four letters, so each half fits into one uint32.
    spelled = "".join("".join(half)[::-1] for half in product(ascii_lowercase, repeat=LETTERS // 2))
    halves = np.frombuffer(spelled.encode(), np.uint32)
    written = Digest()
    for number in range(FILES):
        ranks = rng.zipf(EXPONENT, run.scaled(LINES) * LINE_WORDS)
        second, first = np.divmod(ranks * SCATTER % len(halves) ** 2, len(halves))
        words = np.column_stack([halves[first], halves[second]]).view(np.uint64).ravel()
        text = np.empty(len(words), [("word", np.uint64), ("end", "S1")])
        text["word"] = words
        text["end"] = b" "
        text["end"][LINE_WORDS - 1 :: LINE_WORDS] = b"\n"
        run.new_input(number, ".txt").write_bytes(text.view(np.uint8))
        written += digest(words)
    return written


def read(folder: Path) -> tuple[Digest, bool]:
    """Return the digest of the counted words, and whether each word occurs in only one row."""
    total = Digest()
    seen = [np.empty(0, np.uint64)]
    for keys, counts in read_batches(folder, "key", "value"):
        seen.append(to_byte_matrix(keys, LETTERS).view(np.uint64).ravel())
        total += digest(seen[-1], times=counts.to_numpy())
    words = np.sort(np.concatenate(seen))
    return total, bool((words[:-1] != words[1:]).all())
