"""Train a naive Bayes spam filter on a table of labelled texts, and label new texts.

    python spam_filter.py [LABELLED [NEW]] [--label COLUMN] [--text COLUMN] [--output FILE]
                          [--encoding NAME]

Each table is a path, pattern or URL of CSV, Parquet or JSON files. Without arguments, the program
generates both. Training is a word count, and the counts form the model that the tasks of the next
job receive. The predictions are those of scikit-learn's CountVectorizer and MultinomialNB.
"""

import argparse
import random
import re
from collections import Counter
from collections.abc import Iterator
from math import fsum, log
from typing import Any

from peerdisco import Dataset, from_items, read

WORD = re.compile(r"\w\w+")
WORDS = {
    "ham": ["meeting", "report", "lunch", "train", "thanks", "tomorrow", "question", "draft"],
    "spam": ["winner", "prize", "cheap", "pills", "casino", "click", "urgent", "million"],
}
COMMON = ["hello", "please", "today", "you", "the", "new", "offer", "free", "friend", "money"]


def make_messages(count: int, seed: int) -> Iterator[dict[str, str]]:
    """Yield messages of neutral words, words that suit their label, and a few misleading words."""
    rng = random.Random(seed)
    for _ in range(count):
        label, other = rng.sample(list(WORDS), 2)
        lists = rng.choices([COMMON, WORDS[label], WORDS[other]], [6, 5, 1], k=15)
        yield {"label": label, "text": " ".join(map(rng.choice, lists))}


def count_words(text: str | None) -> Counter[str]:
    return Counter(WORD.findall((text or "").lower()))


def list_words(message: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for word, count in count_words(message["text"]).items():
        yield {"label": message["label"], "word": word, "n": count}


class Model:
    """The number of messages with each label, and the frequency of each word in them."""

    def __init__(self, messages: Dataset) -> None:
        labelled = messages.filter("label is not null")
        self.sizes = dict(labelled.group_by("label").agg(n="count(*)").collect().rows())
        if len(self.sizes) < 2:
            raise SystemExit(f"training needs at least two labels, but found {list(self.sizes)}")
        self.counts = {label: Counter[str]() for label in sorted(self.sizes)}
        sums = labelled.flat_map(list_words).group_by("label", "word").agg(n="sum(n)")
        for label, word, count in sums.collect().rows():
            self.counts[label][word] = int(count)
        self.known = set[str]().union(*self.counts.values())
        # Each word counts once more than it occurs, so that no single word can rule out a label.
        self.totals = {label: seen.total() + len(self.known) for label, seen in self.counts.items()}

    def predict(self, text: str | None) -> Any:
        words = [(word, n) for word, n in count_words(text).items() if word in self.known]

        def score(label: Any) -> float:
            seen, total = self.counts[label], self.totals[label]
            evidence = fsum(n * log((seen[word] + 1) / total) for word, n in words)
            return log(self.sizes[label]) + evidence

        return max(self.counts, key=score)


def read_table(source: str, encoding: str | None, *needed: str) -> Dataset:
    table = read(source, encoding=encoding)
    for name in needed:
        if name.lower() not in map(str.lower, table.columns):
            raise SystemExit(
                f"{source} has no column {name!r}. Choose among {table.columns} with --label and "
                "--text"
            )
    return table


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("labelled", nargs="?", help="the table to train on")
    parser.add_argument("new", nargs="?", help="the table to label (default: the same table)")
    parser.add_argument("--label", default="label", help="the column of labels")
    parser.add_argument("--text", default="text", help="the column of texts")
    parser.add_argument("--output", help="where to write the new rows, with the column `predicted`")
    parser.add_argument("--encoding", help="of CSV and JSON files, such as cp1252 (default: UTF-8)")
    given = parser.parse_args()
    if given.labelled:
        known = read_table(given.labelled, given.encoding, given.label, given.text)
        new = read_table(given.new, given.encoding, given.text) if given.new else known
    else:
        known, new = from_items(make_messages(2000, 3)), from_items(make_messages(1000, 4))
    model = Model(known.select(label=f'"{given.label}"', text=f'"{given.text}"::varchar'))
    texts = new.with_columns(_text=f'"{given.text}"::varchar')
    judged = texts.map(lambda row: {**row, "predicted": model.predict(row["_text"])}).drop("_text")
    judged = judged.persist()
    if given.output:
        judged.write(given.output)
    keys = [given.label, "predicted"] if given.label in judged.columns else ["predicted"]
    print(*keys, "messages", sep="\t")
    for row in judged.group_by(*keys).agg(messages="count(*)").sort(*keys).collect().rows():
        print(*row, sep="\t")
