"""The user functions of the `jobs` benchmark, which are the same for every system.

The modules in `systems/` run them on each system.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any

KEY_BYTES = 10
SAMPLED_LINES = 500
ROUNDS = 5
DAMPING = 0.85
PRODUCT = 0
SALE = 1


def words(line: str, params: Any = None) -> Iterator[tuple[str, int]]:
    """Yield `(word, 1)` for each word of a line."""
    for word in line.split():
        yield word, 1


def parse_hit(line: str, params: Any = None) -> Iterator[tuple[str, int]]:
    """Parse a line of a web server log into two key-value pairs.

    The pairs are (client address, response size) and (page, 1).
    """
    fields = line.split(" ")
    yield fields[0], int(fields[9])
    yield fields[6], 1


def add_up(records: Iterable[tuple[Any, Any]], params: Any = None) -> dict[Any, Any]:
    """Return the sum of the values for each key."""
    sums: dict[Any, Any] = {}
    for key, value in records:
        sums[key] = sums.get(key, 0) + value
    return sums


def split_key(line: bytes, params: Any = None) -> Iterator[tuple[bytes, bytes]]:
    """Split a line into its sort key and the remainder."""
    yield line[:KEY_BYTES], line[KEY_BYTES:]


def sample_boundaries(paths: Iterable[str], parts: int) -> list[bytes]:
    """Choose the boundary keys that divide the input into `parts` ranges of similar size.

    The keys are chosen from a sample of each file's lines.
    """
    sample = []
    for path in paths:
        with open(path, "rb") as file:
            sample += [line[:KEY_BYTES] for line in islice(file, SAMPLED_LINES)]
    sample.sort()
    return [sample[len(sample) * part // parts] for part in range(1, parts)]


def find_range(key: bytes, parts: int, limits: Sequence[bytes]) -> int:
    """Return the index of the key range that contains `key`, given the ranges' boundaries."""
    return bisect_right(limits, key)


def key_by_product(line: str, params: Any = None) -> Iterator[tuple[int, tuple[int, Any]]]:
    """Parse a CSV line of a product or a sale into a pair keyed by product number.

    The value contains the category for a product, and the price for a sale.
    """
    first, second, third = line.split(",")
    if second.startswith("category"):
        yield int(first), (PRODUCT, second)
    else:
        yield int(second), (SALE, int(third))


def join(records: Iterable[tuple[int, tuple[int, Any]]], params: Any = None) -> dict[str, int]:
    """Join sales with products, and return the revenue of each category."""
    categories: dict[int, str] = {}
    sales = []
    for product, (kind, value) in records:
        if kind == PRODUCT:
            categories[product] = value
        else:
            sales.append((product, value))
    return add_up((categories[product], price) for product, price in sales)


def parse_link(line: str, params: Any = None) -> Iterator[tuple[int, int]]:
    """Parse a line into the pair of a page and the page that it links to."""
    source, target = line.split()
    yield int(source), int(target)


def group_links(records: Iterable[tuple[int, int]]) -> dict[int, list[int]]:
    """Group links by their source page, and return the targets of each page."""
    links: dict[int, list[int]] = {}
    for source, target in records:
        links.setdefault(source, []).append(target)
    return links


def divide_ranks(links: Mapping[int, list[int]], ranks: Mapping[int, float]) -> dict[int, float]:
    """Divide each page's rank among its links, and return the total that each target receives."""
    received: dict[int, float] = {}
    for source, targets in links.items():
        share = ranks[source] / len(targets)
        for target in targets:
            received[target] = received.get(target, 0.0) + share
    return received


def partition_by_page(contributions: Mapping[int, float], count: int) -> list[dict[int, float]]:
    """Split the rank contributions into `count` partitions by their target page."""
    parts: list[dict[int, float]] = [{} for _ in range(count)]
    for page, share in contributions.items():
        parts[page % count][page] = share
    return parts


def compute_ranks(pages: Iterable[int], contributions: Mapping[int, float]) -> dict[int, float]:
    """Return the new rank of each page, from the contributions that it received in a round."""
    return {page: 1 - DAMPING + DAMPING * contributions.get(page, 0.0) for page in pages}


def read_all(paths: Iterable[str]) -> Iterator[str]:
    """Yield the lines of all the given files."""
    return chain.from_iterable(map(open, paths))
