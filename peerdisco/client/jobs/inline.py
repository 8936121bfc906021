"""Tasks in the client's process, for a debugger: `run(runner="inline")` and `Job.debug`.

This module decides which tasks there are and what they read; `worker/local.py` runs them. Their
files are in a temporary folder. Tags and stored files are read from the cluster, which is contacted
only if the job needs it.
"""

from __future__ import annotations

import math
import os
import shutil
import tempfile
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, JobError, NotFound
from peerdisco.client.jobs.output import check_output, store_parts
from peerdisco.client.jobs.packing import packed
from peerdisco.client.jobs.planning import planned
from peerdisco.client.opening import open_any
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.client.results import ResultUrls
from peerdisco.client.storage.chunks import size_for
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tagging.walking import expand
from peerdisco.client.transport.connection import Body
from peerdisco.client.warnings import warn
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.jobpack import Pack, parse, payload
from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.grouping import InputGroup, TaskOutput, group, group_inputs
from peerdisco.node.coordination.state.kept_outputs import node_of, output_address
from peerdisco.spec.bad_records import TooManyBadRecords
from peerdisco.spec.counters import sum_user_counters
from peerdisco.spec.file_groups import group_files
from peerdisco.spec.job_options import AUTO, is_total
from peerdisco.spec.sampling import STAGE_NAMES
from peerdisco.spec.splits import split_inputs
from peerdisco.spec.stage_inputs import decided, read_later, scanned_by
from peerdisco.spec.stage_messages import Grouping
from peerdisco.spec.task_messages import WHOLE
from peerdisco.spec.variables import MissingSecret, secrets_from
from peerdisco.spec.written_output import (
    MANIFEST,
    PATHS,
    commit_inputs,
    final_parts,
    is_commit,
    is_tag,
)
from peerdisco.worker.loading import PlainLoader
from peerdisco.worker.local import LocalRunner, Setting, live_functions
from peerdisco.worker.process.environment import temporary_variables
from peerdisco_common.plural import plural
from peerdisco_common.rest.bad_records import BadRecordList
from peerdisco_common.rest.file_names import file_name, readable
from peerdisco_common.rest.jobs import EventView, JobState, JobView, StageView
from peerdisco_common.rest.messages import BlobView

TASKS_MIN = 2
"""The fewest maps and reduces, so that code which works with only one task fails here too."""
OWN_LIBRARIES = "{} runs tasks with the libraries of this program, not with the job's packages"

Outputs = dict[tuple[int, int], list[Input]]
"""The outputs of a stage by their task and label."""


class InlineJob:
    """Runs a whole job, one task after the other, and is then its `JobHost`.

    With `is_discreet`, the program does not notice the tasks: they leave its working directory and
    its builtins alone, and their warnings are only collected. Such tasks must not run user code.

    Attributes:
        cluster: The cluster for reading the results; their files exist as long as this object does.
        task_warnings: The distinct warnings of a discreet job's tasks.
    """

    ends_with_us = True

    def __init__(
        self, peer: Peer, name: str, arguments: dict[str, Any], *, is_discreet: bool = False
    ) -> None:
        self._is_discreet = is_discreet
        self.task_warnings: dict[str, None] = {}
        has_reduce = arguments["reduce"] is not None or is_total(arguments["sort"])
        if arguments["partitions"] in (1, AUTO) and (has_reduce or arguments.get("pipeline")):
            arguments = arguments | {"partitions": TASKS_MIN}
        plan = planned(arguments)
        if plan.values.pop("packages", None) is not None:
            warn(OWN_LIBRARIES.format("runner='inline'"))
        self.cluster = _Workspace(peer)
        check_output(self.cluster, plan.values.get("output", ""))
        # Packing also refuses the jobs that could not be sent to a cluster.
        pack, _ = packed(_LocalUploads(self.cluster), name, plan)
        self._outputs: list[list[str]] = []
        self._bad_records = BadRecordList()
        try:
            spec = parse(pack).spec
            with _variables_of(spec):
                self._view = self._run(spec, plan.functions)
        except TooManyBadRecords as error:
            raise JobError(name, "\n".join([str(error), *error.__notes__])) from error.__cause__

    def job(
        self, name: str, *, since: int = 0, wait_s: float = 0.0, patience_s: float = math.inf
    ) -> JobView:
        del name, since, wait_s, patience_s
        return self._view

    def events(self, name: str, *, after: int = 0) -> tuple[EventView, ...]:
        """Return no events: the tasks print to this process's own streams."""
        del name, after
        return ()

    def bad_records(self, name: str) -> BadRecordList:
        del name
        return self._bad_records

    def stage_outputs(self, name: str, stage: int) -> tuple[str, ...]:
        del name
        return tuple(self._outputs[stage])

    ready_outputs = stage_outputs

    def kill(self, name: str) -> None:
        """Does nothing, since the job has ended."""

    def purge(self, name: str) -> None:
        """Does nothing; the files are deleted when nothing refers to them."""

    def _run(self, spec: JobSpec, functions: dict[str, Any]) -> JobView:
        began = time.time_ns() / 1e9
        on_warning = self.task_warnings.setdefault if self._is_discreet else None
        runner = self.cluster.runner(spec, functions, on_warning)
        inputs = list(split_inputs(_first_inputs(self.cluster, spec), spec))
        runner.sample(inputs)
        parts = _first_parts(spec, inputs)
        before, made = 1, {(number, 0): [one] for number, one in enumerate(inputs)}
        stages = []
        for stage, step in enumerate(spec.stages):
            if is_commit(spec, stage):
                self._commit(runner, spec, [one for some in made.values() for one in some])
                stages.append(StageView(name=step.name, done=1))
                break
            if stage:
                groups = group(step.grouping, parts, predecessors=before)
            else:
                groups = group_inputs(step.grouping, parts, inputs, spec.file_groups)
            tasks = [_LocalTask(one.label, _read_by(one, made)) for one in groups]
            scanned = scanned_by(spec.stages, stage, inputs, runner.contributions_before)
            tasks += _scan_tasks(spec, inputs, scanned)
            if len(tasks) == len(groups) == 1 and step.grouping is Grouping.GROUP_LABEL:
                tasks = [tasks[0]._replace(is_alone=True)]
            made = _run_stage(runner, stage, tasks)
            if runner.repeats():
                made = _run_stage(runner, stage, tasks)
            parts = [TaskOutput(*source) for source, some in made.items() for _ in some]
            before = len(tasks)
            stages.append(_describe_stage(runner, spec, stage, tasks, made))
            self._outputs.append([one.urls[0] for some in made.values() for one in some])
        self._bad_records = runner.bad_records
        return JobView(
            name=spec.name,
            owner=spec.owner,
            state=JobState.READY,
            submitted_at=began,
            finished_at=time.time_ns() / 1e9,
            inputs=len(inputs),
            bad_records=self._bad_records.total,
            stages=tuple(stages),
            counters=sum_user_counters(pair for one in stages for pair in one.counters.items()),
            results=tuple((url,) for url in self._outputs[-1]),
            side_results=self._write_side_results(runner.side_results),
            findings=runner.findings,
        )

    def _commit(self, runner: LocalRunner, spec: JobSpec, written: list[Input]) -> None:
        made = runner.run(len(spec.stages) - 1, 0, 0, commit_inputs(written))
        if is_tag(spec.output):
            paths = next((one for one in made if one.label == PATHS), None)
            store_parts(self.cluster, spec, final_parts(written, made), paths)
        self._outputs.append([one.urls[0] for one in made if one.label == MANIFEST])

    def _write_side_results(self, side_results: dict[str, bytes]) -> tuple[tuple[str, str], ...]:
        if not side_results:
            return ()
        path = self.cluster.folder / "side-results"
        with path.open("wb") as file:
            writer = RecordWriter(file)
            writer.write(Batch(list(side_results), list(side_results.values()), None))
            writer.close()
        return tuple((key, path.as_uri()) for key in side_results)


class _LocalTask(NamedTuple):
    """What a task reads; see `Assignment`."""

    label: int
    inputs: Sequence[Input]
    is_scan: bool = False
    share: tuple[int, int] = WHOLE
    is_alone: bool = False

    def run(self, runner: LocalRunner, stage: int, number: int) -> list[Input]:
        return runner.run(
            stage,
            number,
            self.label,
            self.inputs,
            is_scan=self.is_scan,
            is_alone=self.is_alone,
            share=self.share,
        )


def _describe_stage(
    runner: LocalRunner, spec: JobSpec, stage: int, tasks: Sequence[_LocalTask], outputs: Outputs
) -> StageView:
    step = spec.stages[stage]
    return StageView(
        name=step.name,
        done=len(tasks),
        records_in=runner.records_in.get(stage, 0),
        records_out=runner.records_out.get(stage, 0),
        bytes_in=runner.bytes_in.get(stage, 0),
        bytes_out=sum(output.size for labelled in outputs.values() for output in labelled),
        counters=sum_user_counters(runner.counters.get(stage, {}).items()),
        description=step.description,
        decided=decided(spec.stages, stage, runner.contributions_before),
        repeated=stage in runner.repeated,
    )


def _scan_tasks(
    spec: JobSpec, inputs: Sequence[Input], numbers: Iterable[int]
) -> Iterator[_LocalTask]:
    for part in group_files(numbers, inputs, spec.file_groups):
        yield _LocalTask(0, inputs[part.start : part.stop], is_scan=True)


def _first_parts(spec: JobSpec, inputs: Sequence[Input]) -> list[TaskOutput]:
    later = read_later(spec.stages)
    return [TaskOutput(number, 0) for number, one in enumerate(inputs) if one.name not in later]


def _read_by(found: InputGroup, sources: Outputs) -> list[Input]:
    return [part for source in found.sources for part in sources[source]]


def _run_stage(runner: LocalRunner, stage: int, tasks: Sequence[_LocalTask]) -> Outputs:
    made: Outputs = {}
    for number, task in enumerate(tasks):
        for output in task.run(runner, stage, number):
            made.setdefault((number, output.label), []).append(output)
        runner.check_bad_records(stage, is_complete=number == len(tasks) - 1)
    return made


def run_again(
    cluster: Cluster, view: JobView, task: str, arguments: dict[str, Any] | None, *, trusted: bool
) -> ResultUrls:
    """Run one task of a job, with the functions in `arguments` or else those in its pack."""
    job = view.name
    if view.items:
        raise BadJob(
            f"job {job} calls a function for each item, so it has no task to debug: an item's "
            "exception names its number, and you can call the function with that item yourself"
        )
    if not task and view.error is not None and view.error.stage:
        task = f"{view.error.stage}:{view.error.task}"
    stage, _, number = task.rpartition(":")
    names = [one.name for one in view.stages]
    if stage in STAGE_NAMES and (view.sampling or view.ranges):
        raise BadJob(
            f"the task {task} only samples the keys of job {job}: debug('map:0') runs its map, and "
            "a job with runner='inline' samples in this process"
        )
    if stage not in names or not number.isdecimal():
        reason = f"has no task {task!r}" if task else "has no failed task"
        first = names[0] if names else "map"
        raise BadJob(f"job {job} {reason}: name one, as in debug('{first}:0')")
    if arguments is None and not trusted:
        raise BadJob(
            f"this program has not submitted {job}: pass trusted=True to load and run the "
            "functions in its job pack"
        )
    try:
        data = cluster.job_pack(job)
    except NotFound as error:
        raise BadJob(
            f"cannot read the functions of {job}, perhaps from a node of an older version: {error}"
        ) from error
    pack = parse(data)
    if len(pack.spec.stages) < len(names):
        raise BadJob(
            f"job {job} ran in this process, so it has no task to debug. To run the query on the "
            "embedded node, pass peer=':embedded:'"
        )
    if pack.spec.environment is not None:
        warn(OWN_LIBRARIES.format("debug"))
    functions = _loaded(data, pack) if arguments is None else planned(arguments).functions
    if is_commit(pack.spec, names.index(stage)):
        raise BadJob(f"the task {task} only commits the output, and runs no function of the job")
    functions.pop("output", None)  # the records are returned instead
    index, workspace = names.index(stage), _Workspace(cluster)
    local = _task_of(cluster, pack.spec, view, index, int(number))
    runner = workspace.runner(pack.spec, functions)
    runner.findings, runner.contributions = view.findings or (), list(view.contributions)
    runner.repeated = {place for place, one in enumerate(view.stages) if one.repeated}
    if view.ranges and not index:
        runner.use_ranges(view.ranges)
    with _variables_of(pack.spec):
        outputs = local.run(runner, index, int(number))
    return ResultUrls([one.urls for one in outputs], workspace)


@contextmanager
def _variables_of(spec: JobSpec) -> Iterator[None]:
    """Give this process a job's `env`, and its secrets from this program's environment."""
    try:
        variables = (*spec.options.env, *secrets_from(os.environ, spec.options.secrets))
    except MissingSecret as error:
        raise BadJob(str(error)) from None
    with temporary_variables(variables):
        yield


def _task_of(cluster: Cluster, spec: JobSpec, view: JobView, stage: int, number: int) -> _LocalTask:
    """Find what a task has read in the cluster. Raises NotFound and BadJob."""
    step, known = spec.stages[stage], None
    has_ranges = spec.auto_partitions and step.grouping is Grouping.GROUP_LABEL
    if stage and (has_ranges or step.inputs):
        known = next(iter(cluster.tasks(spec.name, stage, first=number, limit=1).tasks), None)
        if known is None:
            raise NotFound(404, f"stage {step.name} of job {spec.name} has no task {number}")
    if not stage or (known is not None and known.scanned is not None):
        read = list(_first_inputs(cluster, spec))
        if len(read) != view.inputs:  # nodes of earlier releases do not split
            read = list(split_inputs(read, spec))
        if known is not None and known.scanned is not None:
            return next(_scan_tasks(spec, read, range(known.scanned, len(read))))
        parts = _first_parts(spec, read)
        groups = group_inputs(step.grouping, parts, read, spec.file_groups)
        read = [read[part.producer] for part in parts]
    else:
        places = [(output_address(url), url) for url in cluster.stage_outputs(spec.name, stage - 1)]
        parts = [TaskOutput(one.task, one.label, node_of(url)) for one, url in places]
        read = [Input((url,), one.label, producer=one.task) for one, url in places]
        if known is not None and has_ranges:
            first, last = known.labels or (0, -1)
            read = [one for one in read if first <= one.label <= last]
            return _LocalTask(first, read, share=known.share or WHOLE)
        groups = group(step.grouping, parts, predecessors=1)
    if not 0 <= number < len(groups):
        raise NotFound(
            404, f"stage {step.name} of job {spec.name} has {plural(len(groups), 'task')}, from 0"
        )
    if step.concurrent and len(groups) > 1:  # its tasks were numbered as their inputs arrived
        raise BadJob(
            f"cannot determine what task {number} of the concurrent stage {step.name} "
            "has read: debug a job in which that stage is not concurrent"
        )
    sources = {(part.producer, part.label): [one] for part, one in zip(parts, read, strict=True)}
    return _LocalTask(groups[number].label, _read_by(groups[number], sources))


def _first_inputs(cluster: Cluster, spec: JobSpec) -> Iterator[Input]:
    """Yield the inputs of the first stage, with tags expanded."""
    for one in spec.listed_inputs():
        for replicas in expand(cluster, [one.urls], token=default_token(write=False)):
            origin = one.origin or str(file_name(replicas) or "")
            yield Input(readable(replicas), origin=origin, name=one.name)


def _loaded(data: bytes, pack: Pack) -> dict[str, Any]:
    """Unpickle the functions in a job pack, which the caller must trust."""
    pickled, loader = payload(data, pack), PlainLoader()
    functions: dict[str, Any] = loader.load(pickled.functions, pickled.modules)
    return functions | {"params": loader.load(pickled.params, pickled.modules)}


class _Workspace(LazyCluster):
    """A cluster with a temporary folder, which is deleted once no result URL refers to it."""

    def __init__(self, peer: Peer) -> None:
        super().__init__(peer)
        self.folder = Path(tempfile.mkdtemp(prefix="peerdisco-"))
        weakref.finalize(self, _remove_own_folder, self.folder, os.getpid())

    def runner(
        self,
        spec: JobSpec,
        functions: dict[str, Any],
        on_warning: Callable[[str], None] | None = None,
    ) -> LocalRunner:
        """Return a runner for a job's tasks, which are discreet if `on_warning` is given."""
        loaded = live_functions(functions)
        fetch = partial(open_any, self)
        calls = None
        if spec.calls:
            from peerdisco.client.jobs.inline_calls import InlineCalls  # it needs asyncio

            calls = InlineCalls(spec).task
        return LocalRunner(
            spec,
            lambda: loaded,
            self.folder,
            fetch=fetch,
            warn=on_warning or warn,
            calls=calls,
            setting=Setting.DISCREET if on_warning else Setting.WORKER,
        )


def _remove_own_folder(folder: Path, owner_process: int) -> None:
    if os.getpid() == owner_process:  # A forked child that exits must leave its parent's results.
        shutil.rmtree(folder, ignore_errors=True)


class _LocalUploads(LazyCluster):
    """A cluster for packing an inline job: it stores input files in the workspace's folder."""

    def __init__(self, workspace: _Workspace) -> None:
        super().__init__(workspace)
        self._folder = workspace.folder
        self._numbers = count()

    def slots(self) -> int:
        return 1

    def chunk_bytes(self, total: int) -> int:
        return max(1, min(size_for(total, 1), total // TASKS_MIN))

    def put_blob(self, body: Body, **_: Any) -> BlobView:
        path = self._folder / f"file-{next(self._numbers)}"
        if isinstance(body, bytes):
            path.write_bytes(body)
        else:
            with body() as source, path.open("wb") as target:
                shutil.copyfileobj(source, target)
        return _LocalBlob(id=path.as_uri(), size=path.stat().st_size)


class _LocalBlob(BlobView, frozen=True, kw_only=True):
    @property
    def url(self) -> str:
        return self.id
