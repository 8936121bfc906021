"""Train a naive Bayes spam filter on 2000 messages, and classify 1000 new messages.

Training is a word count. The counts form the model, which is passed to the tasks of the second job
as `params`.
"""

import random
from collections import Counter
from collections.abc import Iterator
from math import log
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from peerdisco import Job, result_iterator
from peerdisco.functions import Params, sum_combiner, sum_reduce

WORDS = {
    "ham": ["meeting", "report", "lunch", "train", "thanks", "tomorrow", "question", "draft"],
    "spam": ["winner", "prize", "cheap", "pills", "casino", "click", "urgent", "million"],
}
COMMON = ["hello", "please", "today", "you", "the", "new", "offer", "free", "friend", "money"]


def make_messages(path: Path, count: int, seed: int) -> None:
    """Write random messages, one per line, each starting with the label `ham` or `spam`.

    A message mixes neutral words, words that are typical of its label, and a few misleading words.
    """
    rng = random.Random(seed)
    with path.open("w") as file:
        for _ in range(count):
            label, other = rng.sample(list(WORDS), 2)
            lists = rng.choices([COMMON, WORDS[label], WORDS[other]], [6, 5, 1], k=15)
            text = map(rng.choice, lists)
            file.write(f"{label} {' '.join(text)}\n")


def count_words(line: str, params: Any) -> Iterator[tuple[tuple[str, str], int]]:
    label, *words = line.split()
    for word in words:
        yield (label, word), 1


def classify(line: str, model: Params) -> Iterator[tuple[tuple[str, str], int]]:
    label, *words = line.split()
    spam = sum(model.evidence.get(word, 0) for word in words) > 0
    yield (label, "spam" if spam else "ham"), 1


def compute_evidence(counts: dict[tuple[str, str], int]) -> dict[str, float]:
    """Return how strongly each word indicates spam. Negative numbers indicate ham (not spam)."""
    totals = Counter[str]()
    for (label, _), count in counts.items():
        totals[label] += count
    return {
        word: log((counts.get(("spam", word), 0) + 1) / totals["spam"])
        - log((counts.get(("ham", word), 0) + 1) / totals["ham"])
        for _, word in counts
    }


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        known = Path(folder) / "known.txt"
        new = Path(folder) / "new.txt"
        make_messages(known, 2000, seed=3)
        make_messages(new, 1000, seed=4)
        counting = {"combiner": sum_combiner, "reduce": sum_reduce}

        training = Job("training").run(input=[known], map=count_words, **counting)
        evidence = compute_evidence(dict(result_iterator(training.wait())))
        strongest = sorted(evidence, key=evidence.__getitem__)
        print("Speaks for ham: ", *strongest[:3])
        print("Speaks for spam:", *strongest[-3:])

        judging = Job("judging").run(
            input=[new], map=classify, params=Params(evidence=evidence), **counting
        )
        for (label, verdict), count in sorted(result_iterator(judging.wait())):
            print(f"{count:4} messages were {label:4} and judged {verdict}")
