"""`Run`: the jobs of one action.

A query is one job, except that what is broadcast or fully sorted must be computed first. Such a
part of the graph is run by itself, and replaced by its stored result.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib import import_module
from itertools import zip_longest
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.client.errors import BadJob, PeerdiscoError
from peerdisco.client.job import Job
from peerdisco.client.jobs.inline import LazyCluster
from peerdisco.client.jobs.progress import show_warnings
from peerdisco.client.jobs.side_results import findings_of, values_of_job
from peerdisco.client.resolve import Peer
from peerdisco.client.results import ResultUrls
from peerdisco.client.submitting.stages import Stage
from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.execution.learning import Bindings
from peerdisco.dataset.execution.spool import serialized
from peerdisco.dataset.execution.tasks import (
    NO_ROWS,
    DatasetStage,
    Session,
    by_sort_key,
    without_sort_key,
)
from peerdisco.dataset.plan.nodes import Node, input_name, known_schema, walk
from peerdisco.dataset.plan.python_steps import Broadcast, Exchange, Read, Settle, Tabulate
from peerdisco.dataset.plan.sql_steps import KEY, Filter, Join, Sort
from peerdisco.dataset.plan.stages import StagePlan, copy_of, prune, stages_of
from peerdisco.dataset.results import stored_tables
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.json_lines import json_chunks
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import bounds
from peerdisco.dataset.tables.schemas import empty, lowered, narrowed
from peerdisco.functions.readers import arrow_reader, json_reader
from peerdisco.program.per_process import per_process

SMALL_BYTES = 16 << 20
"""A side of a join whose files are smaller is broadcast unasked."""
BROADCAST_BYTES_MAX, BROADCASTS_BYTES_MAX = 64 << 20, 120 << 20
"""A larger table, or one that makes all of a query larger, is shuffled after all."""
KEPT_BYTES_MAX = 64 << 20
"""An earlier job of a query with smaller results stays, for its page."""
LIBRARIES = ("duckdb", "numpy", "pyarrow")
OPTIONS = (
    *("name", "peer", "show", "runner", "owner", "partitions", "split_size", "profile"),
    *("cache", "cache_for", "resume", "recompute_from", "resumable_for"),
    *("packages", "wheels", "required_files", "required_modules", "isolated"),
    *("cpus", "gpus", "memory", "labels", "max_cores", "priority", "backups"),
    *("retries", "retry_on", "timeout", "max_bad_records", "max_failed_inputs"),
)
"""The options of actions; a job's others are the query's to set."""


class Result(NamedTuple):
    """What a job has stored. The schema is None for objects, and where nothing has run."""

    name: str
    urls: ResultUrls
    schema: pa.Schema | None

    def source(self, size: float, *, gives_rows: bool = False) -> Source:
        read = Read(decoding.objects if gives_rows else decoding.tables, gives_rows, self.schema)
        return Source(
            self.name, self.urls, read, arrow_reader, self.schema, is_files=False, size=size
        )


class Run:
    """Runs one query. Its methods raise what `Job.run` and `Job.result` raise, and BadQuery.

    Attributes:
        jobs: The jobs so far.
    """

    def __init__(self, peer: Peer, options: Mapping[str, Any]) -> None:
        for name in options.keys() - set(OPTIONS):
            raise TypeError(f"a dataset has no option {name!r}{did_you_mean(name, OPTIONS)}")
        self._options = {key: value for key, value in options.items() if value is not None}
        self._options["partitions"] = self._options.get("partitions", "auto") or 1
        self._name = self._options.pop("name", "dataset")
        self._show = self._options.pop("show", None)
        self._peer = self._options.pop("peer", peer)
        self.cluster = LazyCluster(self._peer)
        if isinstance(packages := self._options.get("packages"), list | tuple | set):
            self._options["packages"] = [*packages, *_lacking(packages)]
        self._room = BROADCASTS_BYTES_MAX
        self._count = 0
        self.jobs: list[Job] = []

    def result(self, query: Node, **output: str) -> Result:
        """Run a query, whose last job gets the options for an `output`."""
        # Each task has only the types that it has learnt itself, and a result is one table.
        root = copy_of(Node(Settle(), (query,)) if query.is_learning else query)
        prune(root)
        try:
            for node in walk(root):
                if isinstance(node.step, Join):
                    self._broadcast(root, node, node.step)
                elif isinstance(node.step, Sort) and node.step.count is None:
                    if node is root:
                        return self._sorted(root, node, node.step, output)
                    self._replace(node, self._sorted(root, node, node.step, None))
            return self._pipeline(root, output)
        except KeyboardInterrupt:
            self.jobs = []  # the last one goes on, and may need the others
            raise
        finally:
            self.jobs = [job for job in self.jobs if job is self.jobs[-1] or not _purged(job)]

    def _size(self, node: Node) -> float:
        sources = (one.source for one in walk(node) if isinstance(one.step, Read))
        return float(sum(source.measured(self.cluster) for source in sources))

    def _broadcast(self, root: Node, node: Node, join: Join) -> None:
        """Compute a small side of a join, and put it into the graph as a table."""
        if join.broadcast is False or join.how == "full":
            return
        side = 1
        if not join.broadcast:
            sides = (1, 0) if join.how == "inner" else (1,)
            sizes = {one: self._size(node.inputs[one]) for one in sides}
            if sizes[side := min(sides, key=sizes.__getitem__)] >= SMALL_BYTES:
                return
        given, wanted = node.inputs[side], join.needs(side, node.wanted)
        if isinstance(given.step, Read) and given.source.is_files:
            given = replace(given, wanted=None if wanted is None else sorted(wanted))
        result = self._store(root, given)
        if (table := self._fetched(result, wanted)) is not None:
            given, node.step = Node(table, source=result.name), replace(join, whole_side=side)
        node.inputs = (node.inputs[0], given) if side else (given, node.inputs[1])

    def _fetched(self, result: Result, wanted: Any) -> Broadcast | None:
        schema, size = narrowed(result.schema, wanted), 0
        tables = [empty(schema)]
        for table in stored_tables(result.urls, schema):
            tables.append(table)
            if (size := size + table.nbytes) > min(BROADCAST_BYTES_MAX, self._room):
                return None
        self._room -= size
        return Broadcast(schema, serialized(pa.concat_tables(tables).combine_chunks()))

    def _sorted(
        self, root: Node, node: Node, sort: Sort, output: Mapping[str, str] | None
    ) -> Result:
        wanted = None if node.wanted is None else [*node.wanted, KEY]
        node.inputs = (Node(sort.keyed(), node.inputs, wanted=wanted),)
        keyed = self._store(root, node.inputs[0])
        reduce = partial(without_sort_key, is_written=bool(output))
        functions = {"map_reader": arrow_reader, "map": by_sort_key, "reduce": reduce}
        arguments = {"input": keyed.urls, "sort": "total", "split_size": None, **functions}
        result = self._job({**arguments, "max_bad_records": None}, [f"  {sort}"], output)
        schema = keyed.schema and narrowed(
            pa.schema(f for f in keyed.schema if f.name != KEY), None
        )
        return result._replace(schema=schema)

    def _store(self, root: Node, node: Node) -> Result:
        """Replace a node by its result; first those within it that others need too."""
        if isinstance(node.step, Read) and node.source.reader is arrow_reader:
            return Result(node.source.name, node.source.inputs, node.source.schema)
        within = walk(node)
        needed = {one for other in walk(root) if other not in within for one in other.inputs}
        for shared in within[:-1]:
            if shared in needed and not all(_only_reads(one) for one in walk(shared)):
                self._store(root, shared)
        result = self._pipeline(node, None)
        self._replace(node, result)
        return result

    def _replace(self, node: Node, result: Result) -> None:
        node.source = result.source(self.stored_bytes(), gives_rows=node.gives_rows)
        node.step, node.inputs = node.source.read, ()

    def stored_bytes(self) -> float:
        """The size of the last job's results."""
        return self.jobs[-1].status().stages[-1].bytes_out

    def _pipeline(self, query: Node, output: Mapping[str, str] | None) -> Result:
        root = copy_of(query)
        prune(root)
        _tell_readers(root)
        stages = stages_of(root)
        names = [_stage_name(number, stage) for number, stage in enumerate(stages)]
        texts = ["\n".join(stage.lines()) for stage in stages]
        lines = [
            f"  stage {name}{''.join(f', {k}={v}' for k, v in (stage.resources or {}).items())}:"
            + f"\n{text}".replace("\n", "\n    ")
            for name, stage, text in zip(names, stages, texts, strict=True)
        ]
        reads = {input_name(node): node for node in walk(root) if isinstance(node.step, Read)}
        arguments, readers = self._inputs(reads)
        arguments["pipeline"] = [
            (
                "group_label" if stage.is_shuffled else "split",
                Stage(
                    name,
                    process=_process(stage, following, reads, root, output),
                    input_chain=readers if stage is stages[0] else (),
                    combine=True,
                    description=text,
                    **(stage.resources or {}),
                ),
            )
            for name, text, stage, following in zip_longest(names, texts, stages, stages[1:])
        ]
        for node in walk(root):
            node.source, node.resources = None, {}
        result = self._job(arguments, lines, output)
        return result._replace(schema=self._schema(root) if root.is_typed else None)

    def _inputs(self, reads: Mapping[str, Node]) -> tuple[dict[str, Any], dict[str, Any]]:
        """The options of a job that reads these sources, and the reader of each input."""
        inputs, readers = {}, {}
        for name, node in reads.items():
            wanted = node.wanted
            if wanted is not None and self._options.get("max_bad_records"):
                wanted = lowered([*wanted, *node.source.read.declared])
            if node.source.inputs:
                inputs[name], readers[name] = node.source.inputs, node.source.reader_for(wanted)
            if node.source.may_lack_tasks(self.cluster):
                inputs[name + NO_ROWS], readers[name + NO_ROWS] = ["raw://nothing"], None
        encodings = {node.source.encoding for node in reads.values()} - {None}
        if len(encodings) > 1:
            raise BadJob("one job reads texts of one encoding: persist() the others first")
        arguments = {"inputs": inputs, "encoding": "".join(encodings) or None}
        if all(node.source.stored is None for node in reads.values()):
            arguments["split_size"] = None
        return arguments, readers

    def _job(
        self, arguments: Mapping[str, Any], _lines: Sequence[str], output: Mapping[str, str] | None
    ) -> Result:
        """Run a job, which is the query's last unless `output` is None."""
        self._count += 1
        name = self._name if output is not None else f"{self._name}-part{self._count}"
        options = {**self._options, **arguments, **(output or {})}
        resumed = getattr(options.get("resume"), "name", options.get("resume")) or ""
        if _part(resumed) != _part(f"{name}@"):
            options |= {"resume": None, "recompute_from": None}
        if (allowed := options.get("max_bad_records") or 0) >= 1:  # it is for the whole query
            options["max_bad_records"] = allowed - sum(j.status().bad_records for j in self.jobs)
        job = Job(name, self._peer).run(**options)
        self.jobs.append(job)
        job.result(show=self._show)
        if "runner" not in options:
            show_warnings(job.cluster.events(job.name))
        return Result(f"the result of {name}", job.results()[1], None)

    def _schema(self, root: Node) -> pa.Schema | None:
        """The schema of the last job's result, with the types that its tasks have learnt."""
        notes, found = partial(values_of_job, self.jobs[-1]), partial(findings_of, self.jobs[-1])
        return Bindings(planning_engine(), [root], notes, found).schema(root)


class Explanation(Run):
    """Describes the jobs of a query in `lines`, and runs none."""

    def __init__(self, peer: Peer) -> None:
        super().__init__(peer, {})
        self.lines: list[str] = []

    def _job(self, _arguments: object, lines: Sequence[str], _output: object) -> Result:
        self._count += 1
        self.lines += [f"job {self._count}", *lines]
        return Result(f"the result of job {self._count}", ResultUrls([], self.cluster), None)

    def _fetched(self, result: Result, _wanted: Any) -> Broadcast:
        return Broadcast(result.schema, b"")

    def _schema(self, root: Node) -> pa.Schema | None:
        return known_schema(root)

    def stored_bytes(self) -> float:
        return 0


def _only_reads(node: Node) -> bool:
    """Whether repeating a step costs less than storing its rows, and cannot give others."""
    return isinstance(node.step, Read | Tabulate | Settle)


def _part(job: str) -> list[str]:
    return re.findall(r"-part\d+@", job)


def _purged(job: Job) -> bool:
    """Purge a job whose large results have been used, unless it has counted or skipped any."""
    with suppress(PeerdiscoError):
        status = job.status()
        has_news = status.counters or status.bad_records or any(s.skipped for s in status.stages)
        if status.stages[-1].bytes_out > KEPT_BYTES_MAX and not has_news:
            job.purge()
            return True
    return False


def _lacking(packages: Iterable[object]) -> Iterator[str]:
    named = {re.split(r"[^\w-]", str(one).strip().lower())[0] for one in packages}
    for name in LIBRARIES:
        if name not in named:  # DuckDB must read the SQL that this one has printed
            yield f"{name}=={import_module(name).__version__}" if name == "duckdb" else name


def _tell_readers(root: Node) -> None:
    """Let Parquet skip what the filters after it exclude, and JSON what no function gets."""
    readers: dict[Node, list[Node]] = {node: [] for node in walk(root)}
    for node in readers:
        for one in node.inputs:
            readers[one].append(node)
    for node, following in readers.items():
        if isinstance(node.step, Read) and node.source.stored is not None:
            found: list[tuple[str, str, Any]] = []
            while len(following) == 1 and isinstance(step := following[0].step, Filter):
                found += bounds(step.condition, node.source.stored)
                following = readers[following[0]]
            node.source = replace(node.source, bounds=found)
        is_unread = len(following) == 1 and getattr(following[0].step, "is_irregular", False)
        if is_unread and isinstance(node.step, Read) and node.source.reader is json_reader:
            node.step = replace(node.step, gives_rows=False)
            node.source = replace(node.source, reader=partial(json_chunks, wanted=node.wanted))


def _stage_name(number: int, stage: StagePlan) -> str:
    if not number:
        return "read"
    steps = (node.step for node in stage.nodes if not isinstance(node.step, Exchange | Settle))
    step = next(filter(str, steps), "write")
    words = ["join"] if isinstance(step, Join) else str(step).split()
    return f"{words[0]}{number}"


def _process(
    stage: StagePlan,
    following: StagePlan | None,
    reads: Mapping[str, Node],
    root: Node,
    output: Mapping[str, str] | None,
) -> DatasetStage:
    arriving = [*stage.nodes, *stage.carried]
    exchanges = {node.step.name: node for node in arriving if isinstance(node.step, Exchange)}
    shuffled = None
    if following is not None and following.is_shuffled:
        shuffled = [node for node in following.nodes if isinstance(node.step, Exchange)]
    return DatasetStage(
        walk(*arriving, *stage.sent),
        stage.nodes,
        exchanges or reads,
        stage.sent if following else [root],
        shuffled,
        bool(output) and not following,
        per_process(Session),
        is_final=output is not None and not following,
    )
