"""PageRank: a page is important if important pages link to it.

Each round is a stage of one job, with one task for each partition of the pages. Little data is
shuffled: a partition's links stay together in one record, and the contributions to each page's rank
are added up before they are sent.
"""

import random
from collections import defaultdict
from collections.abc import Iterable
from heapq import nlargest
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from peerdisco import Job, Stage
from peerdisco.functions import default_partition

PAGES = 200
PARTS = 4
ROUNDS = 8
DAMPING = 0.85
"""The probability that a reader follows a link instead of jumping to a random page."""

Links = dict[str, list[str]]
Ranks = dict[str, float]


def make_web(path: Path) -> None:
    """Write a random link graph, with one line for each page and the pages that it links to.

    Every page links to the front page and to up to three pages, mostly with low numbers.
    """
    rng = random.Random(6)
    with path.open("w") as web:
        for number in range(PAGES):
            links = {f"page{int(PAGES * rng.random() ** 3)}" for _ in range(3)}
            web.write(" ".join([f"page{number}", "front", *sorted(links)]) + "\n")
        web.write("front page7 page77\n")


def read(interface: Any, state: None, label: int, lines: Iterable[str]) -> None:
    for line in lines:
        page, *links = line.split()
        interface.output(default_partition(page, PARTS)).add(page, links)


def first_round(interface: Any, state: None, part: int, records: Iterable[Any]) -> None:
    links = dict(records)
    spread(interface, part, links, dict.fromkeys(links, 1 / (PAGES + 1)))


def next_round(interface: Any, state: None, part: int, records: Iterable[Any]) -> None:
    spread(interface, part, *collect(records))


def write(interface: Any, state: None, part: int, records: Iterable[Any]) -> None:
    _, ranks = collect(records)
    for page, rank in ranks.items():
        interface.output(part).add(page, rank)


def spread(interface: Any, part: int, links: Links, ranks: Ranks) -> None:
    """Divide each page's rank among the pages that it links to.

    The partition's links are also written to the output, for the next round.
    """
    interface.output(part).add("links", links)
    contributions: Ranks = defaultdict(float)
    for page, targets in links.items():
        for target in targets:
            contributions[target] += ranks[page] / len(targets)
    parts: list[Ranks] = [{} for _ in range(PARTS)]
    for page, share in contributions.items():
        parts[default_partition(page, PARTS)][page] = share
    for other, shares in enumerate(parts):
        interface.output(other).add("shares", shares)


def collect(records: Iterable[Any]) -> tuple[Links, Ranks]:
    """Compute the new ranks of a partition's pages from the shares that they received.

    Returns the partition's links and the new ranks.
    """
    links: Links = {}
    received: Ranks = defaultdict(float)
    for kind, value in records:
        if kind == "links":
            links = value
        else:
            for page, share in value.items():
                received[page] += share
    return links, {page: (1 - DAMPING) / (PAGES + 1) + DAMPING * received[page] for page in links}


if __name__ == "__main__":
    steps = [first_round, *[next_round] * (ROUNDS - 1), write]
    pipeline = [("split", Stage(process=read))]
    pipeline += [("group_label", Stage(process=step, combine=True)) for step in steps]
    with TemporaryDirectory() as folder:
        web = Path(folder) / "web.txt"
        make_web(web)
        ranks = dict(Job("pagerank").run(input=[web], pipeline=pipeline).result())
    for page in nlargest(5, ranks, key=ranks.__getitem__):
        print(f"{page:8}{ranks[page]:7.2%}")
