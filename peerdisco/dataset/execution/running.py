"""Client-side execution of a dataset action: plan the query and submit it as one job.

`tasks.py` contains the code that the job's tasks run.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import cached_property, partial
from importlib import import_module
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.client.call_limits import files_sent, spent_by
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.job import Job
from peerdisco.client.jobs.planning import collect_arguments
from peerdisco.client.jobs.progress import show_warnings, write_warnings
from peerdisco.client.jobs.prompt import choose_display
from peerdisco.client.jobs.side_results import findings_of, values_of_job
from peerdisco.client.jobs.traits import recorded_query_times
from peerdisco.client.local_jobs import LOCAL_JOBS
from peerdisco.client.names import unique_job_name
from peerdisco.client.resolve import EMBEDDED, LazyCluster, Peer
from peerdisco.client.results import ResultUrls
from peerdisco.client.reused_answers import reused_answers
from peerdisco.client.runs.current import current_run
from peerdisco.client.submitting import stages as pipelines
from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.in_process import fits_process, may_run_here, run_here
from peerdisco.dataset.execution.inference import Bindings
from peerdisco.dataset.execution.limits import assign_call_limits
from peerdisco.dataset.execution.planning import (
    Choices,
    allows_one_task,
    choose,
    find_sql_inputs,
    map_sources,
    optimize_query,
    plan_query,
    plan_stages,
)
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.tasks import Process
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.describing import Description, shorten
from peerdisco.dataset.plan.exchanges import Exchange, Sharing
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.order import push_limit_before_calls
from peerdisco.dataset.plan.programs import NO_ROWS
from peerdisco.dataset.plan.python_steps import Read, RowFunction
from peerdisco.dataset.plan.query_root import list_query_texts
from peerdisco.dataset.plan.query_times import find_times, restore_times
from peerdisco.dataset.plan.sql_steps import Group
from peerdisco.dataset.plan.stages import PhysicalPlan, Stage
from peerdisco.dataset.results import KEPT_BYTES_MAX, Rows, StoredTables
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.listing import Lister, Listing, table_id
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sources.statistics import statistics_from_size
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.functions.readers import arrow_reader
from peerdisco.messages import JobSpec, StageInput
from peerdisco.program.per_process import per_process
from peerdisco.spec.call_limits import CallLimits
from peerdisco.spec.stage_inputs import NO_INPUT
from peerdisco.spec.written_output import shown
from peerdisco_common.rest.jobs import JobView

LIBRARIES = ("duckdb", "numpy", "pyarrow")
OPTIONS = (
    *("name", "peer", "show", "runner", "owner", "partitions", "split_size", "profile"),
    "single_task",
    *("cache", "cache_for", "resume", "recompute_from", "resumable_for"),
    *("packages", "wheels", "required_files", "required_modules", "isolated", "secrets", "env"),
    *("cpus", "gpus", "memory", "labels", "max_cores", "priority", "backups"),
    *("retries", "retry_on", "timeout", "max_bad_records", "max_failed_inputs"),
)
"""The job options that a user may pass to an action. The planner sets all other options."""
GROUP_TASKS_PER_SLOT = 2
"""The number of `map_groups` tasks per worker slot. Extra tasks balance uneven groups."""
SUBJECT_CHARACTERS_MAX = 60


class Result(NamedTuple):
    """A finished query: its job, the URLs of its stored rows, and their schema.

    `status` is the job's final status. `row_count` is the number of stored rows, or None if the
    status does not prove it.
    """

    job: Job
    status: JobView
    urls: ResultUrls
    schema: pa.Schema
    row_count: int | None = None

    def rows(self) -> Rows:
        """Return the stored rows, for the user to read."""
        last = self.status.stages[-1]
        is_small = 0 < last.bytes_out <= KEPT_BYTES_MAX and not last.reused
        return Rows(StoredTables(self.urls, self.schema, is_small), self.job, self.row_count)

    def source(self) -> Source:
        """Return a source from which another query can read the stored rows."""
        last = self.status.stages[-1]
        return Source(
            f"the result of {self.job.name}",
            self.urls,
            Read(decoding.tables, False, self.schema),
            arrow_reader,
            self.schema,
            is_files=False,
            statistics=statistics_from_size(last.bytes_out, last.records_out),
        )


def pin_listings(query: Node, cluster: Cluster, target: str | None) -> tuple[Node, list[Listing]]:
    """Freeze the list of files that a query reads from the table `target`.

    If `target` is None, this applies to all tables. Returns the new query and the file listings.
    """
    lister = Lister(cluster, target)
    query = map_sources(query, lambda source: source.with_fixed_files(cluster, lister))
    listings = dict.fromkeys(
        listing for node in walk(query) if node.source for listing in node.source.listings
    )
    return query, [
        listing for listing in listings if target is None or listing.table == table_id(target)
    ]


class Run:
    """Submits the jobs of one dataset action, using the options that the user passed.

    The constructor raises TypeError for an unknown option. `query_times` are those of an earlier
    job of the same action, which this action's jobs record too.
    """

    def __init__(
        self, peer: Peer, options: Mapping[str, Any], query_times: tuple[str, ...] = ()
    ) -> None:
        for name in options.keys() - set(OPTIONS):
            raise TypeError(f"a dataset has no option {name!r}{did_you_mean(name, OPTIONS)}")
        self._options = {key: value for key, value in options.items() if value is not None}
        self._options["partitions"] = self._options.get("partitions", "auto") or 1
        if not isinstance(self._options.get("single_task", True), bool):
            raise TypeError(f"single_task is True or False; got {options['single_task']!r}")
        self._name = self._options.pop("name", "dataset")
        self._show = self._options.pop("show", None)
        self._peer = self._options.pop("peer", peer)
        self._is_inline = "runner" in self._options
        self.cluster = LazyCluster(self._peer)
        self._query_times = query_times
        self._limits: dict[int, CallLimits] = {}
        self._sql = ""
        self._full_name = ""
        """The exact name of the job, if it must not receive a new name."""
        self._subject = ""
        """The label of the job in listings, once it is known."""
        self._previous_job: Any = self._options.get("resume")
        """The previous job, whose calls count towards the `max_calls` limit of the next job."""
        packages = self._options.get("packages")
        if isinstance(packages, list | tuple | set):
            self._options["packages"] = [*packages, *_missing_libraries(packages)]

    def result(
        self, query: Node, layout: Layout | None = None, *, is_reused: bool = False, **output: Any
    ) -> Result:
        """Run a query and wait for its result.

        `output` contains the job's output options, if the rows are written to a target. Set
        `is_reused` if the user will run further queries on the result. Raises BadQuery, or any
        exception that `Job.result` raises.
        """
        self._sql = "\n\n".join(reversed(list_query_texts(query)))
        target = output.get("output", "")
        is_stored = is_reused or "output" in output
        may_stay_here = not (is_stored or self._show) and may_run_here(self._peer, self._options)
        # The inline runner calls the user's functions in this block. A run records its requests.
        with nullcontext() if self._is_inline or current_run() else reused_answers():
            query = self._with_limits(self._prepare(query), target)
            choices = replace(self._choices(), keeps_parts=is_stored)
            # An embedded node that has not started yet would allow a single task.
            if not (self._is_inline or may_stay_here):
                choices = replace(choices, allows_one_task=partial(allows_one_task, self.cluster))
            optimized = optimize_query(query, self.cluster, choices)
            plan = plan_stages(optimized, self.cluster, choices)
            if not self._full_name:
                self._subject = _subject(plan, target)
            job = Job(self._name, self._peer)
            arguments = self._arguments(plan, target, layout) | output
            arguments["query_times"] = find_times(query) or self._query_times or None
            arguments = collect_arguments(job, arguments)
            if may_stay_here and fits_process(optimized, plan, self.cluster):
                result = self._compute_here(plan, arguments)
                if result is not None:
                    return result
            name = self._full_name or unique_job_name(self._name.partition("@")[0])
            job._submit_as(name, arguments)  # noqa: SLF001 - for internal options
        self._previous_job = None if self._is_inline else job
        return _build_result(job, job.cluster, self._wait(job), plan, target)

    def _wait(self, job: Job) -> JobView:
        """Wait until a job has succeeded, show its warnings, and return its status."""
        show = self._show if self._is_inline else choose_display(self._show, job.cluster, job.name)
        job.result(show=show)
        status = job._final_status  # noqa: SLF001 - This saves a request.
        assert status is not None
        if status.task_warnings is not None:
            write_warnings(status.task_warnings)
        elif not self._is_inline:
            show_warnings(job.cluster.events(job.name))
        return status

    def _compute_here(self, plan: PhysicalPlan, arguments: dict[str, Any]) -> Result | None:
        """Run a job in this process. Returns None if the embedded node must run it instead."""
        name = unique_job_name(self._name.partition("@")[0])
        inline_job = run_here(name, arguments)
        if inline_job is None:
            return None
        status = inline_job.job(name)
        result = _build_result(Job(name, EMBEDDED), inline_job.cluster, status, plan, "")
        LOCAL_JOBS.add(status, partial(self._publish, result))
        return result

    def _publish(self, result: Result) -> None:
        """Copy rows that this process has computed to the embedded node, in a job of their name."""
        with suppress(NotFound):  # An interrupted call may have submitted the job.
            result.job.wait(show=False)
            return
        run = Run(EMBEDDED, {"owner": result.status.owner, "show": False})
        run._full_name = result.job.name
        run._subject = self._subject
        run._sql = self._sql
        source = result.source()
        run.result(build_node(source.read, source=source))

    def explain(self, query: Node) -> str:
        """Plan a query as `result` would, and return a readable description of its stages."""
        return str(Description(plan_query(self._prepare(query), self.cluster, self._choices())))

    def _prepare(self, query: Node) -> Node:
        if self._resumed is not None:
            query = restore_times(query, recorded_query_times(self._resumed))
        query = map_sources(query, lambda source: source.with_fixed_files(self.cluster))
        has_limits = any(node.limits for node in walk(query))
        # With `max_bad_records`, extra rows may be needed to replace bad records.
        if has_limits and not self._options.get("max_bad_records"):
            return push_limit_before_calls(query)
        return query

    def _choices(self) -> Choices:
        return choose(self._options, self._resumed)

    @cached_property
    def _resumed(self) -> JobSpec | None:
        resumed = self._options.get("resume")
        name = getattr(resumed, "name", resumed)
        if self._is_inline or not isinstance(name, str):
            return None
        from peerdisco.client.jobs.resumed_job import ended_job_spec  # Few actions need it.

        return ended_job_spec(self.cluster, name)

    def _with_limits(self, query: Node, target: str) -> Node:
        if not any(node.limits for node in walk(query)):
            return query
        before = getattr(self._previous_job, "name", self._previous_job)
        spent = spent_by(self.cluster, before) if isinstance(before, str) else {}
        files = files_sent(self._options.get("required_files"), self._options.get("env"))
        query, self._limits = assign_call_limits(
            query, self._peer, self.cluster, spent, files, target
        )
        return query

    def _arguments(self, plan: PhysicalPlan, target: str, layout: Layout | None) -> dict[str, Any]:
        inputs = dict(self._inputs(plan))
        arguments = {
            **self._options,
            "pipeline": list(self._pipeline(plan, inputs, target, layout)),
            "inputs": {name: source.inputs for name, source in inputs.items()},
            "encoding": {name: source.encoding or None for name, source in inputs.items()},
            "sql_inputs": find_sql_inputs(plan),
        }
        arguments.pop("single_task", None)
        if all(source.stored is None for source in inputs.values()):
            arguments["split_size"] = None
        return arguments

    def _pipeline(
        self, plan: PhysicalPlan, inputs: Mapping[str, Source], target: str, layout: Layout | None
    ) -> Iterator[tuple[str, pipelines.Stage]]:
        description = Description(plan)
        session = per_process(Session)
        read_options = tuple((key, source.options) for key, source in inputs.items())
        for name, stage in zip(description.names, plan.stages, strict=True):
            is_first = stage is plan.stages[0]
            is_last = stage is plan.stages[-1]
            spec = {
                "inputs": tuple(_stage_inputs(stage, inputs)),
                "decisions": tuple(description.decisions(stage)),
                "prunings": tuple(stage.prunings),
                "tasks_min": max(self._tasks_min(stage), stage.tasks_asked_for),
                "beside": tuple(sorted(stage.beside)),
                "divides": _may_divide(stage),
                "subject": self._subject if is_first else "",
                "plan": description.steps(self._sql) if is_first else (),
                "calls": tuple(self._limits[number] for number in _limited_steps(stage)),
            }
            job_stage = pipelines.Stage(
                name,
                process=Process(
                    stage.program,
                    is_last,
                    bool(target),
                    session,
                    layout if is_last else None,
                    read_options if is_first else (),
                ),
                input_chain={key: source.reader for key, source in inputs.items()}
                if is_first
                else (),
                combine=True,
                description="\n".join(description.lines(stage)),
                **(stage.resources or {}),
                _spec=spec,
            )
            grouping = "split" if is_first or stage.is_shuffled is False else "group_label"
            yield "group_all" if plan.is_single_task else grouping, job_stage

    def _inputs(self, plan: PhysicalPlan) -> Iterator[tuple[str, Source]]:
        """Yield the name and source of each job input, set to read only the required columns."""
        nothing = Source("nothing", NO_INPUT, Read(decoding.as_read, True))
        for name in dict.fromkeys(entry.name for stage in plan.stages for entry in stage.inputs):
            node = plan.reads.get(name)
            if node is None or node.source is None:
                yield name, nothing
                continue
            source = node.source
            wanted = node.wanted
            if wanted is not None and self._options.get("max_bad_records"):
                wanted = lowercase_names([*wanted, *source.read.declared])
            if source.inputs:
                yield name, replace(source, reader=source.reader_for(wanted))
            if source.may_lack_tasks(self.cluster):
                yield name + NO_ROWS, nothing

    def _tasks_min(self, stage: Stage) -> int:
        has_groups = any(isinstance(node.step, Group) and node.step.keys for node in stage.nodes)
        if self._is_inline or self._options["partitions"] != "auto" or not has_groups:
            return 0
        return GROUP_TASKS_PER_SLOT * self.cluster.slots()


class _EndedJob(NamedTuple):
    """Answers questions about a job from its final status, without further requests."""

    cluster: Cluster
    final_status: JobView

    def status(self) -> JobView:
        return self.final_status


def _build_result(
    job: Job, cluster: Cluster, status: JobView, plan: PhysicalPlan, target: str
) -> Result:
    ended = _EndedJob(cluster, status)
    notes = partial(values_of_job, ended)
    schema_updates = partial(findings_of, ended)
    schema = Bindings(planning_engine(), [plan.root], notes, schema_updates).schema(plan.root)
    urls = ResultUrls(status.results, cluster, shown(target))
    last = status.stages[-1]
    # A task whose output was taken from another job may not report its number of rows.
    is_counted = last.records_out and not (last.reused or target)
    return Result(job, status, urls, schema, last.records_out if is_counted else None)


def _subject(plan: PhysicalPlan, target: str) -> str:
    """Return a short label for job listings that names the query's target or sources."""
    names = (node.source.name for node in plan.reads.values() if node.source)
    # The last part of a path, with its folder if that part is a pattern.
    paths = (name.rstrip("/").split("/") for name in names)
    short = dict.fromkeys("/".join(parts[-2 if "*" in parts[-1] else -1 :]) for parts in paths)
    text = f"to {shown(target).partition('?')[0]}" if target else f"of {', '.join(short)}"
    return shorten(text, SUBJECT_CHARACTERS_MAX)


def _stage_inputs(stage: Stage, inputs: Mapping[str, Source]) -> Iterator[StageInput]:
    for entry in stage.inputs:
        for name in filter(inputs.__contains__, (entry.name, entry.name + NO_ROWS)):
            yield StageInput(name, entry.within, entry.beyond, entry.pool, entry.team)


def _limited_steps(stage: Stage) -> Iterable[int]:
    steps = (node.step for node in stage.program.operators)
    return dict.fromkeys(
        step.number for step in steps if isinstance(step, RowFunction) and step.number
    )


def _may_divide(stage: Stage) -> bool:
    """Return True if a skewed partition of this stage can be split among several tasks."""
    steps = (node.step for node in stage.program.inputs.values())
    return any(
        isinstance(step, Exchange)
        and (step.arrival, step.sharing) == (stage.program.number, Sharing.PART)
        for step in steps
    )


def _missing_libraries(packages: Iterable[object]) -> Iterator[str]:
    named = {re.split(r"[^\w-]", str(package).strip().lower())[0] for package in packages}
    for name in LIBRARIES:
        # Pin DuckDB, because workers must parse the SQL that the client's version generates.
        if name not in named:
            yield f"{name}=={import_module(name).__version__}" if name == "duckdb" else name
