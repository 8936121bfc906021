"""The job workloads as plain Python loops in one process.

They are the baseline: on a single core, no Python framework can be faster.
"""

import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from common_parts.session import Work
from jobs_parts.data import files
from jobs_parts.programs import (
    ROUNDS,
    compute_ranks,
    divide_ranks,
    group_links,
    parse_hit,
    parse_link,
    read_all,
    words,
)


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def wordcount() -> dict[str, int]:
        counts: dict[str, int] = {}
        for line in read_all(files(data, "words")):
            for word, count in words(line, None):
                counts[word] = counts.get(word, 0) + count
        return counts

    def groupby(name: str = "hits") -> dict[str, int]:
        sums: dict[str, int] = {}
        for line in read_all(files(data, name)):
            for key, value in parse_hit(line, None):
                sums[key] = sums.get(key, 0) + value
        return sums

    def sort() -> Iterator[bytes]:
        lines: list[bytes] = []
        for path in files(data, "lines"):
            with open(path, "rb") as file:
                lines += file
        lines.sort()
        with target.open("wb") as file:
            file.writelines(lines)
        return target.open("rb")

    def join() -> dict[str, int]:
        categories = {}
        for line in read_all(files(data, "products")):
            product, category, _ = line.split(",")
            categories[int(product)] = category
        sums: dict[str, int] = {}
        for line in read_all(files(data, "sales")):
            _, product, price = line.split(",")
            category = categories[int(product)]
            sums[category] = sums.get(category, 0) + int(price)
        return sums

    def pagerank() -> dict[int, float]:
        links = group_links(
            pair for line in read_all(files(data, "links")) for pair in parse_link(line, None)
        )
        ranks = dict.fromkeys(links, 1.0)
        for _ in range(ROUNDS):
            ranks = compute_ranks(links, divide_ranks(links, ranks))
        return ranks

    with tempfile.TemporaryDirectory() as directory:
        target = Path(directory) / "sorted"
        yield {
            "wordcount": wordcount,
            "groupby": groupby,
            "small": lambda: groupby("few_hits"),
            "sort": sort,
            "join": join,
            "pagerank": pagerank,
        }
