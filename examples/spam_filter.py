"""Learn from 2000 messages what spam looks like, and judge 1000 new ones: naive Bayes.

Training counts words, as every first MapReduce program does. The counts are the model, and travel
to the tasks of the second job as `params`.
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
    """Each line has a label and a text. Most of its words are neutral, and a few are misleading."""
    chance = random.Random(seed)
    with path.open("w") as file:
        for _ in range(count):
            label, other = chance.sample(list(WORDS), 2)
            lists = chance.choices([COMMON, WORDS[label], WORDS[other]], [6, 5, 1], k=15)
            text = map(chance.choice, lists)
            file.write(f"{label} {' '.join(text)}\n")


def count_words(line: str, params: Any) -> Iterator[tuple[tuple[str, str], int]]:
    label, *words = line.split()
    for word in words:
        yield (label, word), 1


def judge(line: str, model: Params) -> Iterator[tuple[tuple[str, str], int]]:
    label, *words = line.split()
    spam = sum(model.evidence.get(word, 0) for word in words) > 0
    yield (label, "spam" if spam else "ham"), 1


def learn(counts: dict[tuple[str, str], int]) -> dict[str, float]:
    """How strongly each word indicates spam; negative numbers indicate ham."""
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
        known, new = Path(folder) / "known.txt", Path(folder) / "new.txt"
        make_messages(known, 2000, seed=3)
        make_messages(new, 1000, seed=4)
        counting = {"combiner": sum_combiner, "reduce": sum_reduce}

        training = Job("training").run(input=[known], map=count_words, **counting)
        evidence = learn(dict(result_iterator(training.wait())))
        strongest = sorted(evidence, key=evidence.__getitem__)
        print("Speaks for ham: ", *strongest[:3])
        print("Speaks for spam:", *strongest[-3:])

        judging = Job("judging").run(
            input=[new], map=judge, params=Params(evidence=evidence), **counting
        )
        for (label, verdict), count in sorted(result_iterator(judging.wait())):
            print(f"{count:4} messages were {label:4} and judged {verdict}")
