"""The job workloads as task graphs, for Ray and Dask.

The first tasks split their records into partitions with plain loops. One task per partition then
processes them further.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Protocol
from zlib import crc32

from common_parts.session import Work
from jobs_parts import programs
from jobs_parts.data import files
from jobs_parts.programs import (
    ROUNDS,
    add_up,
    find_range,
    key_by_product,
    parse_hit,
    parse_link,
    sample_boundaries,
    split_key,
    words,
)

PARTS = 4


class Graph(Protocol):
    """The interface to a system that runs graphs of tasks, such as Ray or Dask."""

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Start a task, and return a reference to its result that other tasks can receive."""

    def split(self, function: Callable[..., Any], *arguments: Any) -> Sequence[Any]:
        """Start a task that returns a list of PARTS items, and return a reference to each."""

    def results(self, references: Sequence[Any]) -> list[Any]:
        """Wait for the referenced results, and return their values."""


def works(graph: Graph, data: Path, target: Path) -> Mapping[str, Work]:
    """Return all workloads by name. The sort writes its output to files below `target`."""

    def count(
        partition: Callable[..., Any], function: Callable[..., Any], name: str
    ) -> dict[Any, Any]:
        parts = [graph.split(partition, function, path) for path in files(data, name)]
        return _merge(
            graph.results([graph.call(_add_up, *part) for part in zip(*parts, strict=True)])
        )

    def sort() -> Iterable[bytes]:
        paths = files(data, "lines")
        limits = sample_boundaries(paths, PARTS)
        parts = [graph.split(_partition_lines, path, limits) for path in paths]
        written = [
            graph.call(_write_sorted, str(target / str(number)), *part)
            for number, part in enumerate(zip(*parts, strict=True))
        ]
        return chain.from_iterable(open(path, "rb") for path in graph.results(written))

    def join() -> dict[str, int]:
        paths = [*files(data, "products"), *files(data, "sales")]
        parts = [graph.split(_partition_by_number, key_by_product, path) for path in paths]
        joined = graph.results([graph.call(_join, *part) for part in zip(*parts, strict=True)])
        return add_up(chain.from_iterable(sums.items() for sums in joined))

    def pagerank() -> dict[int, float]:
        parts = [
            graph.split(_partition_by_number, parse_link, path) for path in files(data, "links")
        ]
        links = [graph.call(_group_links, *part) for part in zip(*parts, strict=True)]
        ranks = [graph.call(_first_ranks, part_links) for part_links in links]
        for _ in range(ROUNDS):
            contributions = [
                graph.split(_divide_ranks, *links_and_ranks)
                for links_and_ranks in zip(links, ranks, strict=True)
            ]
            ranks = [
                graph.call(_compute_ranks, part_links, *part)
                for part_links, part in zip(links, zip(*contributions, strict=True), strict=True)
            ]
        return _merge(graph.results(ranks))

    return {
        "wordcount": partial(count, _partition_sums, words, "words"),
        "groupby": partial(count, _partition_records, parse_hit, "hits"),
        "groupby_combiner": partial(count, _partition_sums, parse_hit, "hits"),
        "small": partial(count, _partition_sums, parse_hit, "few_hits"),
        "sort": sort,
        "join": join,
        "pagerank": pagerank,
    }


def _merge(parts: Iterable[dict[Any, Any]]) -> dict[Any, Any]:
    merged: dict[Any, Any] = {}
    for part in parts:
        merged.update(part)
    return merged


def _partition_records(function: Callable[..., Any], path: str) -> list[list[Any]]:
    parts: list[list[Any]] = [[] for _ in range(PARTS)]
    with open(path) as file:
        for line in file:
            for record in function(line):
                parts[crc32(record[0].encode()) % PARTS].append(record)
    return parts


def _partition_sums(function: Callable[..., Any], path: str) -> list[list[Any]]:
    sums: dict[str, int] = {}
    with open(path) as file:
        for line in file:
            for key, value in function(line):
                sums[key] = sums.get(key, 0) + value
    parts: list[list[Any]] = [[] for _ in range(PARTS)]
    for record in sums.items():
        parts[crc32(record[0].encode()) % PARTS].append(record)
    return parts


def _partition_by_number(function: Callable[..., Any], path: str) -> list[list[Any]]:
    parts: list[list[Any]] = [[] for _ in range(PARTS)]
    with open(path) as file:
        for line in file:
            for record in function(line):
                parts[record[0] % PARTS].append(record)
    return parts


def _partition_lines(path: str, limits: Sequence[bytes]) -> list[list[Any]]:
    parts: list[list[Any]] = [[] for _ in range(PARTS)]
    with open(path, "rb") as file:
        for line in file:
            for record in split_key(line):
                parts[find_range(record[0], PARTS, limits)].append(record)
    return parts


def _write_sorted(path: str, *parts: list[tuple[bytes, bytes]]) -> str:
    records = sorted(chain(*parts))
    with open(path, "wb") as file:
        file.writelines(key + rest for key, rest in records)
    return path


def _add_up(*parts: list[Any]) -> dict[Any, Any]:
    return add_up(chain(*parts))


def _join(*parts: list[Any]) -> dict[str, int]:
    return programs.join(chain(*parts))


def _group_links(*parts: list[Any]) -> dict[int, list[int]]:
    return programs.group_links(chain(*parts))


def _first_ranks(links: Mapping[int, Any]) -> dict[int, float]:
    return dict.fromkeys(links, 1.0)


def _divide_ranks(links: Mapping[int, Any], ranks: Mapping[int, float]) -> list[dict[int, float]]:
    return programs.partition_by_page(programs.divide_ranks(links, ranks), PARTS)


def _compute_ranks(
    links: Mapping[int, Any], *contributions: Mapping[int, float]
) -> dict[int, float]:
    return programs.compute_ranks(
        links, add_up(chain.from_iterable(shares.items() for shares in contributions))
    )
