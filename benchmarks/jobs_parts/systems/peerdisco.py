"""The job workloads on three peerdisco daemons on this machine, with the inputs stored in tags."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from common_parts.clusters import peerdisco_cluster
from common_parts.readme_program import map, reduce  # noqa: A004
from common_parts.session import Work
from jobs_parts import programs
from jobs_parts.data import files
from jobs_parts.programs import (
    ROUNDS,
    add_up,
    find_range,
    key_by_product,
    parse_hit,
    sample_boundaries,
    split_key,
)

from peerdisco import DDFS, Job, Stage
from peerdisco.functions import sum_combiner

PARTS = 4
ONE_SLOT = ("--slots", "1")
"""Three daemons then run three tasks at once, which is closest to the peers' two processes."""
type Links = dict[int, list[int]]


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with peerdisco_cluster(*ONE_SLOT) as nodes:
        peers = ",".join(node.http for node in nodes)
        storage = DDFS(peers)
        for folder in sorted(data.iterdir()):
            storage.chunk(f"bench:{folder.name}", files(data, folder.name))
        yield _works(peers, data)


@contextmanager
def table_jobs(data: Path, reader: Callable[..., Any]) -> Iterator[Callable[..., Any]]:
    """Start a cluster, store the tables, and yield a function that runs a job over them.

    That function takes the names of the tables, and returns the job's result as an Arrow table.
    """
    with peerdisco_cluster(*ONE_SLOT) as nodes:
        peers = ",".join(node.http for node in nodes)
        for name in ("orders", "customers"):
            DDFS(peers).push(f"bench:{name}", sorted((data / name).iterdir()))

        def run(*names: str, **functions: Any) -> Any:
            inputs = [f"tag://bench:{name}" for name in names]
            job = Job("tables", peer=peers)
            job.run(input=inputs, map_reader=reader, partitions=PARTS, **functions)
            return job.result().to_arrow()

        yield run


def _works(peers: str, data: Path) -> Mapping[str, Work]:
    def run(*names: str, **settings: Any) -> Job:
        return Job("bench", peer=peers).run(input=[f"tag://bench:{n}" for n in names], **settings)

    def count(name: str, **settings: Any) -> dict[Any, Any]:
        return dict(run(name, **settings).result())

    def sort() -> Iterable[bytes]:
        limits = sample_boundaries(files(data, "lines"), PARTS)
        job = run(
            "lines",
            map=split_key,
            partition=find_range,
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
        job = run("products", "sales", map=key_by_product, reduce=_join, partitions=PARTS)
        return add_up(job.result())

    def pagerank() -> dict[int, float]:
        steps = [_first_round, *[_next_round] * (ROUNDS - 1), _last_ranks]
        rounds = [("group_label", Stage(process=step, combine=True)) for step in steps]
        job = run(
            "links", pipeline=[("split", Stage(process=_partition_links)), *rounds], temporary=True
        )
        ranks: dict[int, float] = {}
        for _, part_ranks in job.result():
            ranks.update(part_ranks)
        job.purge()
        return ranks

    plain: dict[str, Any] = {"reduce": _add_up, "partitions": PARTS}
    combining = {**plain, "combiner": sum_combiner}
    return {
        "wordcount": partial(count, "words", map=map, reduce=reduce, partitions="auto"),
        "wordcount_combiner": partial(count, "words", map=map, **combining),
        "groupby": partial(count, "hits", map=parse_hit, **plain),
        "groupby_combiner": partial(count, "hits", map=parse_hit, **combining),
        "small": partial(count, "few_hits", map=parse_hit, **combining),
        "sort": sort,
        "join": join,
        "pagerank": pagerank,
    }


def _add_up(records: Iterable[Any], params: Any) -> Iterable[Any]:
    return add_up(records).items()


def _join(records: Iterable[Any], params: Any) -> Iterable[Any]:
    return programs.join(records).items()


# PageRank as in examples/pagerank.py, with the functions and the parts of `task_graphs.py`.


def _partition_links(interface: Any, state: Any, label: int, lines: Iterable[str]) -> None:
    adds = [interface.output(part).add for part in range(PARTS)]
    for line in lines:
        for source, target in programs.parse_link(line):
            adds[source % PARTS](source, target)


def _first_round(interface: Any, state: Any, label: int, records: Iterable[Any]) -> None:
    links = programs.group_links(records)
    _spread(interface, label, links, dict.fromkeys(links, 1.0))


def _next_round(interface: Any, state: Any, label: int, records: Iterable[Any]) -> None:
    _spread(interface, label, *_compute_ranks(records))


def _last_ranks(interface: Any, state: Any, label: int, records: Iterable[Any]) -> None:
    interface.output(label).add("ranks", _compute_ranks(records)[1])


def _spread(interface: Any, label: int, links: Links, ranks: dict[int, float]) -> None:
    interface.output(label).add("links", links)
    parts = programs.partition_by_page(programs.divide_ranks(links, ranks), PARTS)
    for part, contributions in enumerate(parts):
        interface.output(part).add("given", contributions)


def _compute_ranks(records: Iterable[Any]) -> tuple[Links, dict[int, float]]:
    links: Links = {}
    contributions = []
    for kind, value in records:
        if kind == "links":
            links = value
        else:
            contributions.append(value.items())
    return links, programs.compute_ranks(links, add_up(chain.from_iterable(contributions)))
