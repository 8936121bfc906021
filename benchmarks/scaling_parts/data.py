"""Generates large inputs for the word count, the sort and the join of the `jobs` benchmark.

Generating gigabytes line by line would take longer than the benchmark. Each file is therefore a
variation of that benchmark's input, with other bytes, so that storage cannot share the files.
"""

import random
import string
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.trial import usually
from jobs_parts import data

COPIES = {"words": 28, "lines": 28, "sales": 14}
"""The number of copies of each input that takes about two CPU minutes to process."""
KEY_CHARACTERS = (string.ascii_letters + string.digits).encode()


def make(folder: Path, size: float) -> None:
    """Write the inputs, with their default sizes multiplied by `size`."""
    rng = random.Random(1)
    with TemporaryDirectory() as directory:
        data.make(Path(directory), usually(100, trial=1) / 100)
        for name in (*COPIES, "products"):
            (folder / name).mkdir(parents=True)
            text = b"".join(Path(path).read_bytes() for path in data.files(Path(directory), name))
            vary = _change_keys if name == "lines" else _rotate_lines
            for number in range(max(1, round(COPIES.get(name, 0) * size))):
                (folder / name / f"{number}.txt").write_bytes(vary(text, rng))


def _change_keys(text: bytes, rng: random.Random) -> bytes:
    shuffled = bytes(rng.sample(KEY_CHARACTERS, len(KEY_CHARACTERS)))
    return text.translate(bytes.maketrans(KEY_CHARACTERS, shuffled))


def _rotate_lines(text: bytes, rng: random.Random) -> bytes:
    start = text.index(b"\n", rng.randrange(len(text))) + 1
    return text[start:] + text[:start]
