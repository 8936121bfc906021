"""`Run`: plans the query of an action, and runs its stages as one job. Next: `tasks.py`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from importlib import import_module
from numbers import Real
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.client.call_limits import files_sent, spent_by
from peerdisco.client.cluster import Cluster
from peerdisco.client.job import Job
from peerdisco.client.jobs.inline import LazyCluster
from peerdisco.client.jobs.planning import collect_arguments
from peerdisco.client.jobs.progress import show_warnings
from peerdisco.client.jobs.side_results import findings_of, values_of_job
from peerdisco.client.resolve import Peer
from peerdisco.client.results import ResultUrls
from peerdisco.client.submitting import stages as pipelines
from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.learning import Bindings
from peerdisco.dataset.execution.limits import with_limits
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.tasks import Process
from peerdisco.dataset.plan.describing import Description
from peerdisco.dataset.plan.exchanges import Exchange, Sharing
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, rewritten, walk
from peerdisco.dataset.plan.order import limited_early
from peerdisco.dataset.plan.partitions import skip_folders
from peerdisco.dataset.plan.programs import NO_ROWS
from peerdisco.dataset.plan.python_steps import Read, RowFunction
from peerdisco.dataset.plan.rules import optimized
from peerdisco.dataset.plan.sql_steps import Group
from peerdisco.dataset.plan.stages import PhysicalPlan, Stage, lower
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.files import files_of
from peerdisco.dataset.sources.listing import Lister, Listing, table_id
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sources.statistics import of_size
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.tables.schemas import lowered
from peerdisco.functions.readers import arrow_reader
from peerdisco.messages import StageInput
from peerdisco.program.per_process import per_process
from peerdisco.spec.call_limits import CallLimits
from peerdisco.spec.written_output import shown

LIBRARIES = ("duckdb", "numpy", "pyarrow")
OPTIONS = (
    *("name", "peer", "show", "runner", "owner", "partitions", "split_size", "profile"),
    *("cache", "cache_for", "resume", "recompute_from", "resumable_for"),
    *("packages", "wheels", "required_files", "required_modules", "isolated", "secrets", "env"),
    *("cpus", "gpus", "memory", "labels", "max_cores", "priority", "backups"),
    *("retries", "retry_on", "timeout", "max_bad_records", "max_failed_inputs"),
)
"""The options of actions; a job's others are the query's to set."""
GROUP_TASKS_PER_SLOT = 2
"""The tasks of a stage that calls a function for each group, so that uneven ones even out."""
SUBJECT_CHARACTERS_MAX = 60
NO_INPUT = ("raw://nothing",)
"""Gives a stage a task that reads no file."""


class Result(NamedTuple):
    """What the job of a query has stored."""

    job: Job
    urls: ResultUrls
    schema: pa.Schema

    def source(self) -> Source:
        """The source that reads these rows again."""
        last = self.job.status().stages[-1]
        return Source(
            f"the result of {self.job.name}",
            self.urls,
            Read(decoding.tables, False, self.schema),
            arrow_reader,
            self.schema,
            is_files=False,
            statistics=of_size(last.bytes_out, last.records_out),
        )


def planned(query: Node, cluster: Cluster, *, allows_shares: bool = False) -> PhysicalPlan:
    """Rewrite a query and lower it. Raises BadQuery.

    If it `allows_shares` of its inputs or records to fail, reading fewer would allow fewer.
    """
    rewritten_plan = optimized(_with_statistics(query, cluster), keeps_reading=allows_shares)
    if not allows_shares:
        rewritten_plan = skip_folders(rewritten_plan, lambda one: files_of(cluster, one.inputs))
    return lower(rewritten_plan, may_thin=not allows_shares)


def explained(query: Node, cluster: Cluster) -> str:
    """Describe the stages of a query. Raises BadQuery."""
    return str(Description(planned(limited_early(query), cluster)))


def _with_statistics(query: Node, cluster: Cluster) -> Node:
    """Look at the sources of a query with joins, and at the columns that its steps read."""
    nodes = walk(query)
    if not any(isinstance(node.step, Join) for node in nodes):
        return query
    sides = ((node.step, side) for node in nodes for side in range(len(node.inputs)))
    compared = lowered(name for step, side in sides for name in step.reads(side))
    return with_sources(query, lambda source: source.measured(cluster, compared))


def with_sources(query: Node, change: Callable[[Source], Source]) -> Node:
    """Replace each source of a query."""

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        if node.source is None:
            return node.over(*inputs)
        return replace(node, source=change(node.source))

    return rewritten(query, rewrite)


def with_listings(query: Node, cluster: Cluster, target: str | None) -> tuple[Node, list[Listing]]:
    """Fix the parts that a query reads of one table, or of all tables; also return their lists."""
    lister = Lister(cluster, target)
    query = with_sources(query, lambda source: source.listed(cluster, lister))
    listings = dict.fromkeys(
        listing for node in walk(query) if node.source for listing in node.source.listings
    )
    return query, [one for one in listings if target is None or one.table == table_id(target)]


class Run:
    """The options of one action. Raises TypeError for an unknown one."""

    def __init__(self, peer: Peer, options: Mapping[str, Any]) -> None:
        for name in options.keys() - set(OPTIONS):
            raise TypeError(f"a dataset has no option {name!r}{did_you_mean(name, OPTIONS)}")
        self._options = {key: value for key, value in options.items() if value is not None}
        self._options["partitions"] = self._options.get("partitions", "auto") or 1
        self._name = self._options.pop("name", "dataset")
        self._show = self._options.pop("show", None)
        self._peer = self._options.pop("peer", peer)
        self._is_inline = "runner" in self._options
        self.cluster = LazyCluster(self._peer)
        self._limits: dict[int, CallLimits] = {}
        self._before: Any = self._options.get("resume")
        """The job whose calls count against the `max_calls` of the next one."""
        if isinstance(packages := self._options.get("packages"), list | tuple | set):
            self._options["packages"] = [*packages, *_lacking(packages)]

    def result(self, query: Node, layout: Layout | None = None, **output: Any) -> Result:
        """Run a query, perhaps to an `output`. Raises as `Job.result` does, and BadQuery."""
        limits = (self._options.get(name) for name in ("max_bad_records", "max_failed_inputs"))
        allows_shares = any(isinstance(one, Real) and 0 < float(one) < 1 for one in limits)
        query = with_sources(query, lambda source: source.listed(self.cluster))
        query = self._with_limits(query, output.get("output", ""))
        plan = planned(query, self.cluster, allows_shares=allows_shares)
        job = Job(self._name, self._peer)
        arguments = self._arguments(plan, output.get("output", ""), layout) | output
        job._submit_job(collect_arguments(job, arguments))  # noqa: SLF001 - for internal options
        self._before = None if self._is_inline else job
        job.result(show=self._show)
        if not self._is_inline:
            show_warnings(job.cluster.events(job.name))
        notes, found = partial(values_of_job, job), partial(findings_of, job)
        schema = Bindings(planning_engine(), [plan.root], notes, found).schema(plan.root)
        return Result(job, job.results()[1], schema)

    def _with_limits(self, query: Node, target: str) -> Node:
        if not any(node.limits for node in walk(query)):
            return query
        if not self._options.get("max_bad_records"):  # else later rows stand in for bad ones
            query = limited_early(query)
        before = getattr(self._before, "name", self._before)
        spent = spent_by(self.cluster, before) if isinstance(before, str) else {}
        files = files_sent(self._options.get("required_files"), self._options.get("env"))
        query, self._limits = with_limits(query, self._peer, self.cluster, spent, files, target)
        return query

    def _arguments(self, plan: PhysicalPlan, target: str, layout: Layout | None) -> dict[str, Any]:
        inputs = dict(self._inputs(plan))
        arguments = {
            **self._options,
            "pipeline": list(self._pipeline(plan, inputs, target, layout)),
            "inputs": {name: one.inputs for name, one in inputs.items()},
            "encoding": {name: one.encoding or None for name, one in inputs.items()},
        }
        if all(one.stored is None for one in inputs.values()):
            arguments["split_size"] = None
        return arguments

    def _pipeline(
        self, plan: PhysicalPlan, inputs: Mapping[str, Source], target: str, layout: Layout | None
    ) -> Iterator[tuple[str, pipelines.Stage]]:
        description, session = Description(plan), per_process(Session)
        for name, stage in zip(description.names, plan.stages, strict=True):
            is_first, is_last = stage is plan.stages[0], stage is plan.stages[-1]
            spec = {
                "inputs": tuple(_listed(stage, inputs)),
                "decisions": tuple(description.decisions(stage)),
                "tasks_min": self._tasks_min(stage),
                "beside": tuple(sorted(stage.beside)),
                "divides": _may_divide(stage),
                "subject": _subject(plan, target) if is_first else "",
                "calls": tuple(self._limits[one] for one in _limited_steps(stage)),
            }
            made = pipelines.Stage(
                name,
                process=Process(
                    stage.program, is_last, bool(target), session, layout if is_last else None
                ),
                input_chain={key: one.reader for key, one in inputs.items()} if is_first else (),
                combine=True,
                description="\n".join(description.lines(stage)),
                **(stage.resources or {}),
                _spec=spec,
            )
            yield "split" if is_first or stage.is_shuffled is False else "group_label", made

    def _inputs(self, plan: PhysicalPlan) -> Iterator[tuple[str, Source]]:
        """The named inputs of the job, each with the reader for its wanted columns."""
        nothing = Source("nothing", NO_INPUT, Read(decoding.as_read, True))
        for name in dict.fromkeys(one.name for stage in plan.stages for one in stage.inputs):
            if (node := plan.reads.get(name)) is None or (source := node.source) is None:
                yield name, nothing
                continue
            wanted = node.wanted
            if wanted is not None and self._options.get("max_bad_records"):
                wanted = lowered([*wanted, *source.read.declared])
            if source.inputs:
                yield name, replace(source, reader=source.reader_for(wanted))
            if source.may_lack_tasks(self.cluster):
                yield name + NO_ROWS, nothing

    def _tasks_min(self, stage: Stage) -> int:
        has_groups = any(isinstance(node.step, Group) and node.step.keys for node in stage.nodes)
        if self._is_inline or self._options["partitions"] != "auto" or not has_groups:
            return 0
        return GROUP_TASKS_PER_SLOT * self.cluster.slots()


def _subject(plan: PhysicalPlan, target: str) -> str:
    """What tells a query from others of the same name in a list of jobs."""
    names = (node.source.name for node in plan.reads.values() if node.source)
    # The last part of a path, with its folder if that part is a pattern.
    paths = (name.rstrip("/").split("/") for name in names)
    short = dict.fromkeys("/".join(parts[-2 if "*" in parts[-1] else -1 :]) for parts in paths)
    text = f"to {shown(target).partition('?')[0]}" if target else f"of {', '.join(short)}"
    text = text.encode(errors="backslashreplace").decode()
    return (
        text if len(text) <= SUBJECT_CHARACTERS_MAX else f"{text[: SUBJECT_CHARACTERS_MAX - 3]}..."
    )


def _listed(stage: Stage, inputs: Mapping[str, Source]) -> Iterator[StageInput]:
    for one in stage.inputs:
        for name in filter(inputs.__contains__, (one.name, one.name + NO_ROWS)):
            yield StageInput(name, one.within, one.beyond, one.pool)


def _limited_steps(stage: Stage) -> Iterable[int]:
    steps = (node.step for node in stage.program.operators)
    return dict.fromkeys(one.number for one in steps if isinstance(one, RowFunction) and one.number)


def _may_divide(stage: Stage) -> bool:
    """Whether several tasks can share a heavy partition of a stage."""
    steps = (node.step for node in stage.program.inputs.values())
    return any(
        isinstance(step, Exchange)
        and (step.arrival, step.sharing) == (stage.program.number, Sharing.PART)
        for step in steps
    )


def _lacking(packages: Iterable[object]) -> Iterator[str]:
    named = {re.split(r"[^\w-]", str(one).strip().lower())[0] for one in packages}
    for name in LIBRARIES:
        if name not in named:  # DuckDB must read the SQL that this one has printed
            yield f"{name}=={import_module(name).__version__}" if name == "duckdb" else name
