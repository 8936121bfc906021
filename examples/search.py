"""A small search engine: build an inverted index of city descriptions, and search it.

For each word, the index records in which descriptions it occurs, and how often. Rare words weigh
more than common words in the ranking.
"""

import random
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from math import log
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from peerdisco import Job, result_iterator
from peerdisco.util import kvgroup

CITIES = ["Basel", "Bergen", "Cork", "Ghent", "Graz", "Leeds", "Lyon", "Padua", "Porto", "Turku"]
SIGHTS = ["a castle", "an old harbour", "a cathedral", "a river", "a university", "a market"]

Index = dict[str, dict[str, int]]


def make_guide(path: Path) -> None:
    """Write one line for each city, with its name and three randomly chosen sights."""
    rng = random.Random(5)
    with path.open("w") as guide:
        for city in CITIES:
            first, second, third = rng.sample(SIGHTS, 3)
            guide.write(f"{city}: This city has {first}, {second} and {third}.\n")


def split_words(text: str) -> list[str]:
    return [word.strip(".,:;!?") for word in text.lower().split()]


def count_words(line: str, params: Any) -> Iterator[tuple[str, tuple[str, int]]]:
    city, _, text = line.partition(":")
    for word, count in Counter(split_words(text)).items():
        yield word, (city, count)


def build_postings(records: Iterable[Any], params: Any) -> Iterator[tuple[str, dict[str, int]]]:
    for word, occurrences in kvgroup(records):
        yield word, dict(occurrences)


def search(index: Index, query: str) -> list[str]:
    """Return the cities whose descriptions contain any word of the query, best match first."""
    scores = Counter[str]()
    for word in split_words(query):
        occurrences = index.get(word, {})
        for city, count in occurrences.items():
            scores[city] += count * log(len(CITIES) / len(occurrences))
    return [city for city, score in scores.most_common() if score > 0]


if __name__ == "__main__":
    query = " ".join(sys.argv[1:]) or "a castle and an old harbour"
    with TemporaryDirectory() as folder:
        guide = Path(folder) / "guide.txt"
        make_guide(guide)
        job = Job("index").run(
            input=[guide], map=count_words, reduce=build_postings, sort=True, partitions=2
        )
        matches = search(dict(result_iterator(job.wait())), query)
        texts = dict(line.split(": ") for line in guide.read_text().splitlines())
    print(f"{len(matches)} cities for {query!r}")
    for city in matches[:3]:
        print(f"  {city}: {texts[city]}")
