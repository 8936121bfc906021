"""The user's functions, the same for every system. Each system's file says how it runs them."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any

KEY_BYTES = 10
SAMPLED_LINES = 500
ROUNDS, DAMPING = 5, 0.85
PRODUCT, SALE = 0, 1


def words(line: str, params: Any = None) -> Iterator[tuple[str, int]]:
    """The words of a line, to be counted."""
    for word in line.split():
        yield word, 1


def hits(line: str, params: Any = None) -> Iterator[tuple[str, int]]:
    """How many bytes an address has received, and that a page was visited."""
    fields = line.split(" ")
    yield fields[0], int(fields[9])
    yield fields[6], 1


def add_up(records: Iterable[tuple[Any, Any]], params: Any = None) -> dict[Any, Any]:
    """The sum of each key's values."""
    sums: dict[Any, Any] = {}
    for key, value in records:
        sums[key] = sums.get(key, 0) + value
    return sums


def keyed(line: bytes, params: Any = None) -> Iterator[tuple[bytes, bytes]]:
    """A line by the key at its beginning."""
    yield line[:KEY_BYTES], line[KEY_BYTES:]


def splitters(paths: Iterable[str], parts: int) -> list[bytes]:
    """The keys at which lines are cut into sorted parts of about the same size."""
    sample = []
    for path in paths:
        with open(path, "rb") as file:
            sample += [line[:KEY_BYTES] for line in islice(file, SAMPLED_LINES)]
    sample.sort()
    return [sample[len(sample) * part // parts] for part in range(1, parts)]


def part_of(key: bytes, parts: int, limits: Sequence[bytes]) -> int:
    """The sorted part that a key belongs to."""
    return bisect_right(limits, key)


def trade(line: str, params: Any = None) -> Iterator[tuple[int, tuple[int, Any]]]:
    """A product's category or a sale's price, by the product."""
    first, second, third = line.split(",")
    if second.startswith("category"):
        yield int(first), (PRODUCT, second)
    else:
        yield int(second), (SALE, int(third))


def join(records: Iterable[tuple[int, tuple[int, Any]]], params: Any = None) -> dict[str, int]:
    """The revenue of each category."""
    categories: dict[int, str] = {}
    sales = []
    for product, (kind, value) in records:
        if kind == PRODUCT:
            categories[product] = value
        else:
            sales.append((product, value))
    return add_up((categories[product], price) for product, price in sales)


def link(line: str, params: Any = None) -> Iterator[tuple[int, int]]:
    """A page and one that it links to."""
    source, target = line.split()
    yield int(source), int(target)


def gathered(records: Iterable[tuple[int, int]]) -> dict[int, list[int]]:
    """All the links of each page."""
    links: dict[int, list[int]] = {}
    for source, target in records:
        links.setdefault(source, []).append(target)
    return links


def shares(links: Mapping[int, list[int]], ranks: Mapping[int, float]) -> dict[int, float]:
    """What pages give to those that they link to."""
    given: dict[int, float] = {}
    for source, targets in links.items():
        share = ranks[source] / len(targets)
        for target in targets:
            given[target] = given.get(target, 0.0) + share
    return given


def by_part(given: Mapping[int, float], count: int) -> list[dict[int, float]]:
    """The shares for each part of the pages."""
    parts: list[dict[int, float]] = [{} for _ in range(count)]
    for page, share in given.items():
        parts[page % count][page] = share
    return parts


def ranked(pages: Iterable[int], given: Mapping[int, float]) -> dict[int, float]:
    """The rank of each page after a round."""
    return {page: 1 - DAMPING + DAMPING * given.get(page, 0.0) for page in pages}


def read_all(paths: Iterable[str]) -> Iterator[str]:
    """The lines of some files."""
    return chain.from_iterable(map(open, paths))
