"""Runs a job's tasks in the calling process, with the same task code as a node's worker.

Inline jobs, `Job.debug` and the simulator's reference run use it. Unlike `Service`, it lets the
exceptions of the job's functions propagate, so that a debugger can catch them. The caller decides
which tasks there are.
"""

import builtins
import copy
import dataclasses
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractContextManager,
    ExitStack,
    chdir,
    closing,
    contextmanager,
    nullcontext,
    suppress,
)
from enum import Enum
from functools import cache
from hashlib import file_digest
from pathlib import Path
from typing import IO, Any

from msgspec.structs import replace

from peerdisco import functions as ready
from peerdisco.dataflow.records import read_records
from peerdisco.dataflow.segments import Segment
from peerdisco.functions.task import ANY
from peerdisco.jobpack import Payload
from peerdisco.messages import WIRE, Input, JobSpec
from peerdisco.program.generators import is_generator
from peerdisco.program.per_process import Objects
from peerdisco.spec.bad_records import (
    COUNTER,
    LISTED_MAX,
    Tally,
    TooManyBadRecords,
    add_to,
    bad_records_in,
    over_count,
    over_share,
)
from peerdisco.spec.calls.timed_calls import explain_lack_of_success
from peerdisco.spec.inputs.findings import BYTES_MAX, TOO_LARGE, Findings, merge_findings, size_of
from peerdisco.spec.messages.task_messages import WHOLE, Assignment, SideResults
from peerdisco.spec.reports.counters import sum_counters
from peerdisco.spec.running_task import RUNNING, CallHost
from peerdisco.spec.shuffle.contributions import (
    MARK,
    Gathered,
    Wanted,
    group_contributions,
    summarize_contributions,
)
from peerdisco.spec.shuffle.sampling import choose_sample_inputs, keys_per_task
from peerdisco.spec.writing.column_orders import order_warnings
from peerdisco.spec.writing.written_output import COMMIT, is_writing
from peerdisco.worker.bad_records import listing
from peerdisco.worker.context import TaskContext
from peerdisco.worker.loading import Functions, WorkerOptions
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import InputKind, LocalInput, RunTask
from peerdisco.worker.persistent import Persistent
from peerdisco.worker.process.subprocesses import pipe
from peerdisco.worker.stages import no_foreign_task, task_for
from peerdisco.worker.tasks import Task
from peerdisco_common.rest.bad_records import BadRecordList, BadRecordView
from peerdisco_common.urls import FILE, RAW, file_path, is_foreign, mask_web_logins, raw_text

MEMORY_BYTES_MAX = 256 << 20
"""Maximum size of the records that a task keeps in memory; the rest is spilled to files."""
HERE = "this process"


class Setting(Enum):
    """How much of a real worker's environment a locally running task gets."""

    WORKER = "its own working directory, the ready-made functions as builtins, and shell commands"
    DISCREET = "only the side results of other tasks, and a folder for temporary files"
    BARE = "nothing, as in the simulator"


class LocalRunner:
    """Runs tasks of one job, one at a time.

    Args:
        load: Returns the job's functions; it is called for each task that would load them.
        folder: The absolute path of the folder for all files.
        fetch: Opens an input that is not on this machine, given the URLs of its replicas.
        warn: Gets each warning of a task.
        setting: How much of a worker process the tasks find.
        calls: Opens the event loop of a task, if the job has calls with limits.

    Attributes:
        side_results: What the tasks have `put`.
        counters: The sums of each stage, by its number.
        records_in, records_out, bytes_in: The same for records, and for the sizes of inputs.
        findings: Those of the stages that were repeated.
        repeated: The numbers of these stages.
        contributions: The stage, name, size and URL of each contribution so far.
    """

    def __init__(
        self,
        spec: JobSpec,
        load: Callable[[], Functions],
        folder: Path,
        *,
        fetch: Callable[[Sequence[str]], IO[bytes]] | None = None,
        warn: Callable[[str], None] = lambda _: None,
        setting: Setting = Setting.WORKER,
        calls: Callable[[], AbstractContextManager[CallHost]] | None = None,
    ) -> None:
        self._calls = calls
        self._spec = spec
        self._load = load
        self._folder = folder
        self._fetch = fetch
        self._warn = warn
        self._setting = setting
        self._files = LocalFiles(folder)
        self._attempts = 0
        self._persistent: Persistent | None = None
        self._shared_copies: dict[str, Path] = {}
        """The local copy of each split file or combined blob, which several inputs share."""
        self._sample_keys = 0
        self._ranges = ""
        self._column_orders: dict[str, int] = {}
        self.side_results: dict[str, bytes] = {}
        self.files: list[tuple[str, str]] = []
        self.counters: dict[int, dict[str, int]] = {}
        self.records_in: dict[int, int] = {}
        self.records_out: dict[int, int] = {}
        self.bytes_in: dict[int, int] = {}
        self._bad_records: list[BadRecordView] = []
        self._tallies: dict[int, Tally] = {}
        self.findings: Findings = ()
        self.repeated: set[int] = set()
        self.contributions: list[tuple[int, str, int, str]] = []
        self._marks: dict[tuple[str, str], bytes] = {}
        self._files_of: dict[str, str] = {}
        """The files with contributions, by the hashes that stand for their URLs."""
        self._reported: dict[tuple[str, bytes], None] = {}
        self._stage = 0
        self._put_before: dict[str, bytes] = {}
        """The side results of the stages before `_stage`."""

    def sample(self, inputs: Sequence[Input]) -> None:
        """Sample the inputs to find the key ranges for a total sort, if the job needs them.

        Call this before running the job's map tasks.
        """
        if not self._spec.by_ranges:
            return
        chosen = choose_sample_inputs(inputs)
        self._sample_keys = keys_per_task(self._spec.partitions, len(chosen))
        samples = [
            output
            for number, sample_input in enumerate(chosen)
            for output in self.run(0, number, 0, [sample_input])
        ]
        self.run(1, 0, 0, samples)
        self._sample_keys = 0
        self.counters.clear()
        self.records_in.clear()
        self.records_out.clear()
        self.bytes_in.clear()
        self._tallies.clear()

    def repeats(self) -> bool:
        """Return True if the stage that has just run must be repeated.

        In that case, the results of its first round are discarded.
        """
        if not self._reported:
            return False
        self.findings = merge_findings([self.findings, self._reported])
        self._reported = {}
        if size_of(self.findings) > BYTES_MAX:
            raise ValueError(TOO_LARGE)
        stage = self._stage
        name = self._spec.stages[self._stage].name
        self.repeated.add(stage)
        self._bad_records = [entry for entry in self._bad_records if entry.stage != name]
        self.contributions = [entry for entry in self.contributions if entry[0] != stage]
        self.side_results = dict(self._put_before)
        for sums in (
            self.counters,
            self.records_in,
            self.records_out,
            self.bytes_in,
            self._tallies,
        ):
            del sums[stage]
        return True

    def contributions_before(self, stage: int) -> dict[str, Gathered]:
        return group_contributions(
            (entry[1:] for entry in self.contributions if entry[0] < stage), self._marks
        )

    def use_ranges(self, url: str) -> None:
        """Use the key ranges that a cluster has already computed, instead of calling `sample`."""
        self._ranges = self._stage_input(Input((url,)), self._folder / "ranges").path

    def run(
        self,
        stage: int,
        number: int,
        label: int,
        inputs: Sequence[Input],
        *,
        is_scan: bool = False,
        is_alone: bool = False,
        stage_tasks: int = 1,
        share: tuple[int, int] = WHOLE,
    ) -> list[Input]:
        """Run a task, and return its outputs as inputs of the next stage. Its errors propagate."""
        self._attempts += 1
        if stage != self._stage:
            self._stage, self._put_before = stage, dict(self.side_results)
        own = group_contributions(entry[1:] for entry in self.contributions if entry[0] == stage)
        totals = {name: group.total for name, group in own.items()}
        spec = self._spec
        home = f"task-{self._attempts}"
        assignment = Assignment(
            job=spec.name,
            pack="",
            stage=stage,
            stage_name=spec.stages[stage].name,
            task=number,
            attempt=self._attempts,
            label=label,
            inputs=tuple(inputs),
            partitions=spec.partitions,
            final=stage == len(spec.stages) - 1 or is_writing(spec, stage),
            wire=WIRE,
            sample_keys=self._sample_keys,
            findings=self.findings,
            put_version=len(self._put_before) or None,
            is_scan=is_scan,
            is_alone=is_alone,
            stage_tasks=stage_tasks,
            share=share,
            is_repeated=stage in self.repeated,
            contributed=summarize_contributions(self.contributions_before(stage), totals),
        )
        staged = self._stage_inputs(inputs, home)
        if self._persistent is not None and not self._persistent.serves(spec.name, stage):
            self._persistent = None
        work_directory = self._persistent.work_directory if self._persistent else f"{home}/work"
        work = self._folder / work_directory
        work.mkdir(parents=True, exist_ok=True)
        request = RunTask(
            assignment,
            "",
            staged,
            f"{home}/out",
            MEMORY_BYTES_MAX,
            work_directory,
            HERE,
            ranges_path=self._ranges,
        )
        ending = ExitStack()
        with self._set_up(work, ending), Objects.restored(), ending:
            segments = self._run(request)
        if spec.stages[stage].calls:  # its objects were closed
            self._persistent = None
        return [self._as_input(segment, number) for segment in segments]

    def _stage_inputs(self, inputs: Sequence[Input], home: str) -> tuple[LocalInput, ...]:
        staged = []
        for number, task_input in enumerate(inputs):
            local = self._stage_input(task_input, self._folder / f"{home}-input-{number}")
            staged.append(replace(local, name=task_input.name))
        return tuple(staged)

    def _as_input(self, segment: Segment, producer: int) -> Input:
        url = (self._folder / segment.path).as_uri()
        return Input((url,), segment.label, segment.size, producer, segment.records)

    @property
    def bad_records(self) -> BadRecordList:
        total = sum(counts.get(COUNTER, 0) for counts in self.counters.values())
        return BadRecordList(records=tuple(self._bad_records), total=total)

    def check_bad_records(self, stage: int, *, is_complete: bool) -> None:
        """Raise TooManyBadRecords in the cases where a coordinator would fail the job."""
        if self._reported:  # this round does not count
            return
        problem = over_count(self._spec.options.max_bad_records, self.bad_records.total)
        if is_complete and not problem:
            problem = over_share(self._spec, [self._tallies.get(n, {}) for n in range(stage + 1)])
        if is_complete and not problem and self._is_last_chance(stage):
            counters = (pair for counts in self.counters.values() for pair in counts.items())
            problem = explain_lack_of_success(counters)
        if problem:
            too_many = TooManyBadRecords(problem)
            too_many.add_note(listing(self._bad_records))
            raise too_many

    def _is_last_chance(self, stage: int) -> bool:
        """Return True if no later stage calls the job's functions."""
        return all(later.name == COMMIT for later in self._spec.stages[stage + 1 :])

    def _run(self, request: RunTask) -> list[Segment]:
        kept = self._persistent
        functions = (
            kept.functions
            if kept
            else dataclasses.replace(self._load(), objects=Objects(), spec=self._spec)
        )
        task = task_for(request, functions, self._files, no_foreign_task)
        context = TaskContext(
            request,
            functions,
            self._files,
            self._folder,
            has_files=kept is not None,
            job_folder=self._folder,
        )
        with closing(context.steps(task)) as steps:
            try:
                while True:
                    next(steps)
            except StopIteration as end:
                segments: list[Segment] = end.value
            except Exception as error:
                error.add_note(mask_web_logins(_position(request, task, error)))
                raise
            finally:
                task.entries.close()
        self._persistent = Persistent.after(request, functions)
        reordered = order_warnings(self._column_orders, task.column_orders)
        for warning in (*task.entries.warnings, *reordered):
            self._warn(warning)
        stage = request.assignment.stage
        self._reported.update(dict.fromkeys(context.findings))
        self.counters[stage] = sum_counters(
            [*self.counters.get(stage, {}).items(), *context.counters]
        )
        self.records_in[stage] = self.records_in.get(stage, 0) + task.records_in
        self.records_out[stage] = self.records_out.get(stage, 0) + task.records_out
        self.bytes_in[stage] = self.bytes_in.get(stage, 0) + sum(
            local.size for local in request.inputs
        )
        given = request.assignment.inputs if request.assignment.is_scan or not stage else ()
        tally = self._tallies.setdefault(stage, {})
        source = given[0].name if given else None
        add_to(tally, source, bad_records_in(context.counters), task.records_in)
        listed = task.bad_records.listed[: LISTED_MAX - len(self._bad_records)]
        name = request.assignment.stage_name
        number = request.assignment.task
        self._bad_records += (record.view(name, number) for record in listed)
        if self._sample_keys:
            self._ranges = context.side_results.url if context.side_results else ""
        elif context.side_results is not None:
            self._keep(stage, context.side_results)
        return segments

    def _keep(self, stage: int, put: SideResults) -> None:
        with self._files.open_read(put.url) as file:
            records = read_records(file, trusted=True)
            self.side_results.update(pair for pair in records if not pair[0].startswith(MARK))
        if put.files:
            self.files.append((put.files.origin, (self._folder / put.files.url).as_uri()))
        if put.contributed:  # versions are hashes of URLs, which must follow from the contents
            with (self._folder / put.url).open("rb") as file:
                url = file_digest(file, "sha256").hexdigest()
            self._files_of[url] = put.url
            self.contributions += ((stage, name, size, url) for name, size in put.contributed)
            self._marks.update(((name, url), marks) for name, marks in put.marks)

    def _set_up(self, work: Path, ending: ExitStack) -> AbstractContextManager[None]:
        if self._setting is Setting.WORKER:
            return self._as_in_a_worker(work, ending)
        if self._setting is Setting.DISCREET:
            return RUNNING.lent(self._ask, RUNNING.pipe, RUNNING.call_host, str(work))
        return nullcontext()

    @contextmanager
    def _as_in_a_worker(self, work: Path, ending: ExitStack) -> Iterator[None]:
        @cache
        def call_host() -> CallHost:
            assert self._calls is not None
            return ending.enter_context(self._calls())

        known = vars(builtins)
        added = {name: getattr(ready, name) for name in ready.__all__ if name not in known}
        known.update(added)
        try:
            with chdir(work), RUNNING.lent(self._ask, pipe, call_host):
                yield
        finally:
            for name in added:
                del known[name]

    def _ask(self, key: str) -> Mapping[str, bytes]:
        if key.startswith(MARK):
            return self._contribution(Wanted.of(key))
        return self._put_before if key.endswith(ANY) else self.side_results

    def _contribution(self, wanted: Wanted) -> dict[str, bytes]:
        url = self.contributions_before(self._stage)[wanted.name].urls[wanted.place]
        if url not in self._files_of:  # a task in the cluster has made it
            copy_path = self._folder / f"contributions-{len(self._files_of)}"
            self._files_of[url] = self._stage_input(Input((url,)), copy_path).path
        with (self._folder / self._files_of[url]).open("rb") as file:
            return dict(read_records(file))

    def _stage_input(self, task_input: Input, copy_path: Path) -> LocalInput:
        """Make an input readable for the task, as `runner/staging.py` does on a node."""
        url = task_input.urls[0]
        if url.startswith(RAW):
            return LocalInput(url, InputKind.TEXT, text=raw_text(url), origin=task_input.origin)
        if is_foreign(url):
            return LocalInput(
                url, InputKind.LINES, origin=task_input.origin, split=task_input.split
            )
        kind = InputKind.RECORDS if task_input.producer >= 0 else InputKind.LINES
        if not (url.startswith(FILE) and (path := Path(file_path(url))).exists()):
            assert self._fetch is not None
            urls = task_input.stored_urls
            is_shared = task_input.split or task_input.slice
            path = self._shared_copies.setdefault(urls[0], copy_path) if is_shared else copy_path
            if path == copy_path:
                with self._fetch(urls) as source, path.open("wb") as target:
                    shutil.copyfileobj(source, target)
        size = task_input.slice.size if task_input.slice else path.stat().st_size
        local = LocalInput(url, kind, str(path), size=size, origin=task_input.origin)
        return replace(local, split=task_input.split, slice=task_input.slice)


def live_functions(functions: Mapping[str, Any]) -> Functions:
    """Wrap the program's own function objects and options as `Functions`, without pickling."""
    options = WorkerOptions.from_mapping(functions)
    return Functions(options, Payload(b"", b""), _ParamsCopier(functions.get("params")))


def _position(request: RunTask, task: Task, error: Exception) -> str:
    """Describe the task and the record that it is reading, for a note on an exception."""
    assignment = request.assignment
    entries = task.entries
    place = f"in {assignment.stage_name} task {assignment.task}"
    if not entries.url:
        return place
    if line := task.place_of(error):
        return f"{place}, at {line}"
    names = {
        local.url: given.described or local.origin or local.url
        for given, local in zip(assignment.inputs, request.inputs, strict=True)
        if entries.origin in ("", local.origin)
    }
    where = ", ".join(filter(None, [names[entries.url], entries.rows]))
    at = f"at record {entries.position + 1} of" if entries.position >= 0 else "reading"
    return f"{place}, {at} {where}"


class _ParamsCopier:
    """Gives each task a copy of the job's parameters."""

    def __init__(self, params: Any) -> None:
        self._params = params

    def load(self, *_pickled: object) -> Any:
        with suppress(TypeError):  # what cannot be copied, such as a lock, is shared
            copies: dict[int, Any] = {}
            params = copy.deepcopy(self._params, copies)
            # The tasks share each generator, because copies would all draw the same numbers.
            shared = {id(part): part for part in copies.get(id(copies), ()) if is_generator(part)}
            return copy.deepcopy(self._params, shared) if shared else params
        return self._params
