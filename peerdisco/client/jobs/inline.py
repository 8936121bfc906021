"""Runs tasks in the client's process for debugging: `run(runner="inline")` and `Job.debug`.

This module decides which tasks there are and what they read; `worker/local.py` runs them. Their
files are in a temporary folder. Tags and stored files are read from the cluster, which is contacted
only if the job needs it.
"""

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
from typing import Any, NamedTuple, override

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, JobError, NotFound
from peerdisco.client.jobs.future import JobHost
from peerdisco.client.jobs.output import check_output, store_parts
from peerdisco.client.jobs.packing import build_pack
from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.opening import open_any
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.client.results import ResultUrls
from peerdisco.client.storage.chunks import choose_chunk_size
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tagging.walking import expand
from peerdisco.client.tracebacks import running_task
from peerdisco.client.transport.connection import Body
from peerdisco.client.warnings import warn
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.jobpack import Extents, find_buffers, parse, payload
from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.grouping import (
    InputGroup,
    TaskOutput,
    gather_consecutive,
    group,
    group_inputs,
)
from peerdisco.node.coordination.state.kept_outputs import node_of, output_address
from peerdisco.spec.bad_records import TooManyBadRecords
from peerdisco.spec.inputs.file_groups import group_files
from peerdisco.spec.inputs.splits import split_inputs
from peerdisco.spec.inputs.stage_inputs import decided, read_later, scanned_by
from peerdisco.spec.job_options import AUTO, is_total
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.messages.task_messages import WHOLE
from peerdisco.spec.reports.counters import sum_user_counters
from peerdisco.spec.shuffle.sampling import STAGE_NAMES
from peerdisco.spec.shuffle.sides import Share
from peerdisco.spec.variables import MissingSecret, secrets_from
from peerdisco.spec.writing.written_output import (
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
"""The minimum number of map and reduce tasks, so that code that assumes one task fails here too."""
OWN_LIBRARIES = "{} runs tasks with the libraries of this program, not with the job's packages"

type Outputs = dict[tuple[int, int], list[Input]]
"""The outputs of a stage, by task number and label."""


class InlineJob(JobHost):
    """Runs a whole job in this process, one task at a time, and then acts as the job's `JobHost`.

    With `is_discreet`, tasks have no visible effect on the program: they do not change its working
    directory or builtins, and their warnings are collected instead of shown. Such tasks must not
    run user code.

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
        plan = plan_job(arguments)
        if plan.values.pop("packages", None) is not None:
            warn(OWN_LIBRARIES.format("runner='inline'"))
        self.cluster = _Workspace(peer)
        check_output(self.cluster, plan.values.get("output", ""))
        # Packing also refuses the jobs that could not be sent to a cluster.
        pack, _ = build_pack(_LocalUploads(self.cluster), name, plan)
        self._outputs: list[list[str]] = []
        self._bad_records = BadRecordList()
        try:
            spec = parse(pack).spec
            with _use_job_variables(spec), running_task():
                self._view = self._run(spec, plan.functions)
        except TooManyBadRecords as error:
            raise JobError(name, "\n".join([str(error), *error.__notes__])) from error.__cause__

    @override
    def job(
        self, name: str, *, since: int = 0, wait_s: float = 0.0, patience_s: float = math.inf
    ) -> JobView:
        return self._view

    @override
    def events(self, name: str, *, after: int = 0) -> tuple[EventView, ...]:
        """Return no events: the tasks print to this process's own streams."""
        return ()

    @override
    def bad_records(self, name: str) -> BadRecordList:
        return self._bad_records

    @override
    def stage_outputs(self, name: str, stage: int) -> tuple[str, ...]:
        return tuple(self._outputs[stage])

    ready_outputs = stage_outputs

    def kill(self, name: str) -> None:
        """Do nothing, because an inline job has already ended."""

    def purge(self, name: str) -> None:
        """Do nothing. An inline job's files are deleted when no object refers to them."""

    def _run(self, spec: JobSpec, functions: dict[str, Any]) -> JobView:
        started_at = time.time_ns() / 1e9
        on_warning = self.task_warnings.setdefault if self._is_discreet else None
        runner = self.cluster.runner(spec, functions, on_warning)
        inputs = list(split_inputs(_first_inputs(self.cluster, spec), spec))
        runner.sample(inputs)
        parts = _first_parts(spec, inputs)
        previous_task_count = 1
        outputs = {(number, 0): [entry] for number, entry in enumerate(inputs)}
        stages = []
        for stage, stage_spec in enumerate(spec.stages):
            if is_commit(spec, stage):
                self._commit(
                    runner, spec, [entry for labelled in outputs.values() for entry in labelled]
                )
                stages.append(StageView(name=stage_spec.name, done=1))
                break
            if stage_spec.gathered_bytes:
                sizes = ((source, output.size) for source, (output,) in outputs.items())
                groups = gather_consecutive(sizes, stage_spec.gathered_bytes)
            elif stage:
                groups = group(stage_spec.grouping, parts, predecessors=previous_task_count)
            else:
                groups = group_inputs(stage_spec.grouping, parts, inputs, spec.file_groups)
            tasks = [
                _LocalTask(input_group.label, _inputs_of_group(input_group, outputs))
                for input_group in groups
            ]
            scanned = scanned_by(spec.stages, stage, inputs, runner.contributions_before)
            tasks += _scan_tasks(spec, inputs, scanned)
            if len(tasks) == len(groups) == 1 and stage_spec.grouping is Grouping.GROUP_LABEL:
                tasks = [tasks[0]._replace(is_alone=True)]
            outputs = _run_stage(runner, stage, tasks)
            # A stage runs a second time if its tasks have reported schema updates.
            if runner.repeats():
                outputs = _run_stage(runner, stage, tasks)
            parts = [TaskOutput(*source) for source, labelled in outputs.items() for _ in labelled]
            previous_task_count = len(tasks)
            stages.append(_describe_stage(runner, spec, stage, tasks, outputs))
            self._outputs.append(
                [output.urls[0] for labelled in outputs.values() for output in labelled]
            )
        self._bad_records = runner.bad_records
        return JobView(
            name=spec.name,
            owner=spec.owner,
            state=JobState.READY,
            submitted_at=started_at,
            finished_at=time.time_ns() / 1e9,
            inputs=len(inputs),
            bad_records=self._bad_records.total,
            stages=tuple(stages),
            counters=sum_user_counters(pair for view in stages for pair in view.counters.items()),
            results=tuple((url,) for url in self._outputs[-1]),
            side_results=self._write_side_results(runner.side_results),
            findings=runner.findings,
            files=tuple(runner.files),
        )

    def _commit(self, runner: LocalRunner, spec: JobSpec, written: list[Input]) -> None:
        outputs = runner.run(len(spec.stages) - 1, 0, 0, commit_inputs(written))
        if is_tag(spec.output):
            paths = next((output for output in outputs if output.label == PATHS), None)
            store_parts(self.cluster, spec, final_parts(written, outputs), paths)
        self._outputs.append([output.urls[0] for output in outputs if output.label == MANIFEST])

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
    """The inputs of a task that runs in this process. The fields match those of `Assignment`."""

    label: int
    inputs: Sequence[Input]
    is_scan: bool = False
    share: tuple[int, int] = WHOLE
    is_alone: bool = False

    def run(self, runner: LocalRunner, stage: int, number: int, tasks: int = 1) -> list[Input]:
        return runner.run(
            stage,
            number,
            self.label,
            self.inputs,
            is_scan=self.is_scan,
            is_alone=self.is_alone,
            stage_tasks=tasks,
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
    return [TaskOutput(number, 0) for number, entry in enumerate(inputs) if entry.name not in later]


def _inputs_of_group(input_group: InputGroup, sources: Outputs) -> list[Input]:
    return [part for source in input_group.sources for part in sources[source]]


def _run_stage(runner: LocalRunner, stage: int, tasks: Sequence[_LocalTask]) -> Outputs:
    outputs: Outputs = {}
    for number, task in enumerate(tasks):
        for output in task.run(runner, stage, number, len(tasks)):
            outputs.setdefault((number, output.label), []).append(output)
        runner.check_bad_records(stage, is_complete=number == len(tasks) - 1)
    return outputs


def run_again(
    cluster: Cluster, view: JobView, task: str, arguments: dict[str, Any] | None, *, trusted: bool
) -> ResultUrls:
    """Run one task of a job again in this process, for debugging.

    The task uses the functions in `arguments` if given, and otherwise those in the job pack.
    """
    job = view.name
    if view.items:
        raise BadJob(
            f"job {job} calls a function for each item, so it has no task to debug. An item's "
            "exception reports the item's number, so you can call the function with that item "
            "yourself"
        )
    if not task and view.error is not None and view.error.stage:
        task = f"{view.error.stage}:{view.error.task}"
    stage, _, number = task.rpartition(":")
    names = [stage_view.name for stage_view in view.stages]
    if stage in STAGE_NAMES and (view.sampling or view.ranges):
        raise BadJob(
            f"the task {task} only samples the keys of job {job}. Use debug('map:0') to run a map "
            "task, or run the job with runner='inline' to sample in this process"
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
    functions = _load_functions(data) if arguments is None else plan_job(arguments).functions
    if is_commit(pack.spec, names.index(stage)):
        raise BadJob(f"the task {task} only commits the output, and runs no function of the job")
    functions.pop("output", None)  # the records are returned instead
    index = names.index(stage)
    workspace = _Workspace(cluster)
    local_task = _reconstruct_task(cluster, pack.spec, view, index, int(number))
    runner = workspace.runner(pack.spec, functions)
    runner.findings, runner.contributions = view.findings or (), list(view.contributions)
    runner.repeated = {
        position for position, stage_view in enumerate(view.stages) if stage_view.repeated
    }
    if view.ranges and not index:
        runner.use_ranges(view.ranges)
    with _use_job_variables(pack.spec), running_task():
        outputs = local_task.run(runner, index, int(number))
    return ResultUrls([output.urls for output in outputs], workspace)


@contextmanager
def _use_job_variables(spec: JobSpec) -> Iterator[None]:
    """Temporarily set a job's `env` and secrets as environment variables of this process."""
    try:
        variables = (*spec.options.env, *secrets_from(os.environ, spec.options.secrets))
    except MissingSecret as error:
        raise BadJob(str(error)) from None
    with temporary_variables(variables):
        yield


def _reconstruct_task(
    cluster: Cluster, spec: JobSpec, view: JobView, stage: int, number: int
) -> _LocalTask:
    """Determine which inputs a task read when it ran in the cluster. Raises NotFound or BadJob."""
    stage_spec = spec.stages[stage]
    task_view = None
    has_ranges = spec.auto_partitions and stage_spec.grouping is Grouping.GROUP_LABEL
    if stage and (has_ranges or stage_spec.inputs or stage_spec.overlaps):
        task_view = next(iter(cluster.tasks(spec.name, stage, first=number, limit=1).tasks), None)
        if task_view is None:
            raise NotFound(404, f"stage {stage_spec.name} of job {spec.name} has no task {number}")
    if not stage or (task_view is not None and task_view.scanned is not None):
        inputs = list(_first_inputs(cluster, spec))
        if len(inputs) != view.inputs:  # Some files were split.
            inputs = list(split_inputs(inputs, spec))
        if task_view is not None and task_view.scanned is not None:
            return next(_scan_tasks(spec, inputs, range(task_view.scanned, len(inputs))))
        parts = _first_parts(spec, inputs)
        groups = group_inputs(stage_spec.grouping, parts, inputs, spec.file_groups)
        inputs = [inputs[part.producer] for part in parts]
    else:
        addresses = [
            (output_address(url), url) for url in cluster.stage_outputs(spec.name, stage - 1)
        ]
        parts = [
            TaskOutput(address.task, address.label, node_of(url)) for address, url in addresses
        ]
        inputs = [Input((url,), address.label, producer=address.task) for address, url in addresses]
        if task_view is not None and has_ranges:
            first, last = task_view.labels or (0, -1)
            share = Share.of((first, last), task_view.share or WHOLE)
            low, high = share.labels if share else (first, last)
            inputs = [entry for entry in inputs if low <= entry.label <= high]
            if share:
                inputs = [entry for entry in inputs if share.includes(entry.producer, entry.label)]
            return _LocalTask(first, inputs, share=task_view.share or WHOLE)
        if task_view is not None and task_view.sources is not None:
            by_source = {(entry.producer, entry.label): entry for entry in inputs}
            return _LocalTask(0, [by_source[source] for source in task_view.sources])
        if stage_spec.gathered_bytes:
            raise BadJob(
                f"stage {stage_spec.name} gathers the outputs of other tasks, so its tasks cannot "
                "be repeated alone. To debug it, run the query with runner='inline'"
            )
        groups = group(stage_spec.grouping, parts, predecessors=1)
    if not 0 <= number < len(groups):
        raise NotFound(
            404,
            f"stage {stage_spec.name} of job {spec.name} has {plural(len(groups), 'task')}, "
            "numbered from 0",
        )
    if stage_spec.concurrent and len(groups) > 1:  # its tasks were numbered as their inputs arrived
        raise BadJob(
            f"cannot determine what task {number} of the concurrent stage {stage_spec.name} "
            "has read: debug a job in which that stage is not concurrent"
        )
    sources = {
        (part.producer, part.label): [entry] for part, entry in zip(parts, inputs, strict=True)
    }
    return _LocalTask(groups[number].label, _inputs_of_group(groups[number], sources))


def _first_inputs(cluster: Cluster, spec: JobSpec) -> Iterator[Input]:
    """Yield the inputs of the first stage, with tags expanded."""
    for entry in spec.listed_inputs():
        for replicas in expand(cluster, [entry.urls], token=default_token(write=False)):
            origin = entry.origin or str(file_name(replicas) or "")
            yield Input(readable(replicas), origin=origin, name=entry.name, slice=entry.slice)


def _load_functions(data: bytes) -> dict[str, Any]:
    """Unpickle the functions in a job pack, which the caller must trust."""
    pickled = payload(data)
    content = memoryview(bytearray(data))

    def load(pickle: bytes, extents: Extents) -> Any:
        return PlainLoader().load(pickle, pickled.modules, find_buffers(content, extents))

    functions: dict[str, Any] = load(pickled.functions, pickled.function_buffers)
    return functions | {"params": load(pickled.params, pickled.params_buffers)}


class _Workspace(LazyCluster):
    """A cluster client with a temporary folder for the files of inline jobs.

    The folder is deleted once no result URL refers to it.
    """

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
        """Return a runner for a job's tasks.

        With `on_warning`, they are discreet (see `InlineJob`).
        """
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
    """A fake cluster that is used while packing a job that will run in this process.

    Instead of uploading files, it copies them to a local folder.
    """

    def __init__(self, workspace: _Workspace) -> None:
        super().__init__(workspace)
        self._folder = workspace.folder
        self._numbers = count()

    def slots(self) -> int:
        return 1

    def chunk_bytes(self, total: int) -> int:
        return max(1, min(choose_chunk_size(total, 1), total // TASKS_MIN))

    def put_blob(self, body: Body, **_: Any) -> BlobView:
        path = self._folder / f"file-{next(self._numbers)}"
        if isinstance(body, bytes):
            path.write_bytes(body)
        else:
            with body() as source, path.open("wb") as target:
                shutil.copyfileobj(source, target)
        return _LocalBlob(id=path.as_uri(), size=path.stat().st_size)

    def put_blobs(self, contents: Sequence[bytes], **_: Any) -> list[BlobView]:
        return list(map(self.put_blob, contents))


class _LocalBlob(BlobView, frozen=True, kw_only=True):
    @property
    def url(self) -> str:
        return self.id
