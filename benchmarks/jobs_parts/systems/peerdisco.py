"""Three daemons on this machine, with the inputs in their storage."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from jobs_parts import programs
from jobs_parts.data import files
from jobs_parts.programs import DAMPING, ROUNDS, add_up, hits, keyed, part_of, splitters, trade
from jobs_parts.session import Work

from peerdisco import DDFS, Job
from peerdisco.demo.nodes import DaemonProcess, daemons
from peerdisco.functions import sum_combiner

PARTS = 4


def map(line, params):  # type: ignore[no-untyped-def]  # noqa: A001 - the README's program
    for word in line.split():
        yield word, 1


def reduce(iter, params):  # type: ignore[no-untyped-def]  # noqa: A002 - likewise
    from peerdisco.util import kvgroup

    for word, counts in kvgroup(sorted(iter)):
        yield word, sum(counts)


@contextmanager
def cluster() -> Iterator[list[DaemonProcess]]:
    """Three nodes."""
    with (
        tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), 3) as nodes,
    ):
        yield nodes


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """See jobs_parts.session."""
    with cluster() as nodes:
        peers = ",".join(node.http for node in nodes)
        storage = DDFS(peers)
        for folder in sorted(data.iterdir()):
            storage.chunk(f"bench:{folder.name}", files(data, folder.name))
        yield _works(peers, data)


def _works(peers: str, data: Path) -> Mapping[str, Work]:
    def run(*names: str, **settings: Any) -> Job:
        return Job("bench", peer=peers).run(input=[f"tag://bench:{n}" for n in names], **settings)

    def count(name: str, **settings: Any) -> dict[Any, Any]:
        return dict(run(name, **settings).result())

    def sort() -> Iterable[bytes]:
        limits = splitters(files(data, "lines"), PARTS)
        job = run(
            "lines",
            map=keyed,
            partition=part_of,
            partitions=PARTS,
            params=limits,
            sort=True,
            reduce=lambda records, params: records,
            encoding="bytes",
            temporary=True,  # one copy, like what the others write
        )
        job.wait()
        return (key + rest for key, rest in job.result())

    def join() -> dict[str, int]:
        job = run("products", "sales", map=trade, reduce=_join, partitions=PARTS)
        return add_up(job.result())

    def pagerank() -> dict[int, float]:
        settings: dict[str, Any] = {"partitions": PARTS, "temporary": True}
        jobs = [run("links", map=programs.link, reduce=_gather, **settings)]
        for _ in range(ROUNDS):
            pages = jobs[-1].wait()
            job = Job("bench", peer=peers).run(input=pages, map=_spread, reduce=_rank, **settings)
            jobs.append(job)
        ranks = {page: rank for page, (rank, _) in jobs[-1].result()}
        for job in jobs:
            job.purge()
        return ranks

    sums: dict[str, Any] = {"map": hits, "reduce": _add_up, "partitions": PARTS}
    return {
        "wordcount": partial(count, "words", map=map, reduce=reduce),
        "wordcount_combiner": partial(
            count, "words", map=map, reduce=reduce, combiner=sum_combiner
        ),
        "groupby": partial(count, "hits", **sums),
        "groupby_combiner": partial(count, "hits", **sums, combiner=sum_combiner),
        "sort": sort,
        "join": join,
        "pagerank": pagerank,
    }


def _add_up(records: Iterable[Any], params: Any) -> Iterable[Any]:
    return add_up(records).items()


def _join(records: Iterable[Any], params: Any) -> Iterable[Any]:
    return programs.join(records).items()


def _gather(records: Iterable[Any], params: Any) -> Iterator[Any]:
    """Each page with its first rank and its links."""
    for page, links in programs.gathered(records).items():
        yield page, (1.0, links)


def _spread(record: Any, params: Any) -> Iterator[Any]:
    """A page keeps its links, and divides its rank among those that they lead to."""
    page, (rank, links) = record
    yield page, links
    share = rank / len(links)
    for target in links:
        yield target, share


def _rank(records: Iterable[Any], params: Any) -> Iterator[Any]:
    given: dict[int, float] = {}
    links = {}
    for page, value in records:
        if isinstance(value, list):
            links[page] = value
        else:
            given[page] = given.get(page, 0.0) + value
    for page, targets in links.items():
        yield page, (1 - DAMPING + DAMPING * given.get(page, 0.0), targets)
