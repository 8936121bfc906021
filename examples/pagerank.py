"""PageRank: a page is important if important pages link to it.

Each round is a job that reads what the last one returned. `temporary=True` leaves these results on
the nodes that made them.
"""

import random
from collections.abc import Iterable, Iterator
from heapq import nlargest
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from peerdisco import Job, result_iterator
from peerdisco.util import kvgroup

PAGES = 200
ROUNDS = 8
DAMPING = 0.85
"""So often a reader follows a link; else they go to any page."""

Page = tuple[float, list[str]]
"""Its rank, and where its links lead."""


def make_web(path: Path) -> None:
    """Every page links to the front page and to three others, mostly to those with low numbers."""
    chance = random.Random(6)
    with path.open("w") as web:
        for number in range(PAGES):
            links = {f"page{int(PAGES * chance.random() ** 3)}" for _ in range(3)}
            web.write(" ".join([f"page{number}", "front", *sorted(links)]) + "\n")
        web.write("front page7 page77\n")


def read(line: str, params: Any) -> Iterator[tuple[str, Page]]:
    page, *links = line.split()
    yield page, (1 / (PAGES + 1), links)


def spread(record: tuple[str, Page], params: Any) -> Iterator[tuple[str, Page]]:
    """A page keeps its links, and divides its rank among the pages behind them."""
    page, (rank, links) = record
    yield page, (0.0, links)
    for link in links:
        yield link, (rank / len(links), [])


def collect(records: Iterable[Any], params: Any) -> Iterator[tuple[str, Page]]:
    for page, parts in kvgroup(records):
        ranks, links = zip(*parts, strict=True)
        rank = (1 - DAMPING) / (PAGES + 1) + DAMPING * sum(ranks)
        yield page, (rank, max(links, key=len))


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        web = Path(folder) / "web.txt"
        make_web(web)
        rounds = [Job("pagerank").run(input=[web], map=read, temporary=True)]
        for _ in range(ROUNDS):
            pages = rounds[-1].wait()
            rounds.append(
                Job("pagerank").run(
                    input=pages, map=spread, reduce=collect, sort=True, temporary=True
                )
            )
        ranks = {page: rank for page, (rank, _) in result_iterator(rounds[-1].wait())}
        for job in rounds:
            job.purge()
    for page in nlargest(5, ranks, key=ranks.__getitem__):
        print(f"{page:8}{ranks[page]:7.2%}")
