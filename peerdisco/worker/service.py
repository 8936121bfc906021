"""`Service`: the logic of a worker, independent of the process that it runs in.

It takes an encoded request (a frame), and yields encoded responses.

The real process (`__main__.py`) and the simulator use the same Service. `handle` runs a whole task,
and pauses only to yield a frame. Errors of a job are responses, never exceptions.
"""

import sys
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.segments import Segment, in_one_file
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, Finished, Output, TaskError
from peerdisco.spec.reports.timing import MICROSECONDS, Phase, Stopwatch, Timing
from peerdisco.spec.running_task import RUNNING
from peerdisco.spec.shuffle.output_index import INDEX, digest_of, encode_index, outputs_of
from peerdisco.worker.context import TaskContext
from peerdisco.worker.failure import explain, note_missing_module
from peerdisco.worker.inputs.input_streams import Ask, InputStreams
from peerdisco.worker.inputs.ranged_file import InputError
from peerdisco.worker.items.task import ItemsTask, TaskClock
from peerdisco.worker.loading import FunctionCache, Functions
from peerdisco.worker.messages import (
    BadMessage,
    Completed,
    Extent,
    InputsArrived,
    InputsWanted,
    Observed,
    Progress,
    Response,
    RunTask,
    decode_request,
    encode,
)
from peerdisco.worker.persistent import Persistent
from peerdisco.worker.stages import TaskKind, no_foreign_task, task_for
from peerdisco.worker.tasks import Task
from peerdisco_common.codec import decode

PROGRESS_SECONDS = 0.5
"""Progress is reported after this time or after `PROGRESS_STEPS` steps, whichever is first."""

PROGRESS_STEPS = 256


def _no_clock() -> float:
    return 0.0


class Service:
    """Runs tasks, one after another.

    Args:
        name: The name of this worker in tracebacks.
        clock: Monotonic seconds, to limit progress reports and batches; without it, only steps and
            items count.
        sleep: Waits before an item is retried.
        cpu_clock: CPU seconds that the process has used.
        usage: The process's CPU seconds and peak memory, with those of its programs.
        warnings: Warnings about this worker, which are reported with every task.
        foreign: Makes the tasks of workers in other languages.
        ask: Lets a task wait for its streams as it reads them; without it, it waits at the start.
        root: The real folder of `files`, in which to look for the files that functions leave.

    Attributes:
        persistent: What a persistent process keeps for its next task.
        progress: Says how far the running task is; any thread may call it.
    """

    def __init__(
        self,
        files: Files,
        functions: FunctionCache | None = None,
        *,
        name: str = "worker",
        clock: Callable[[], float] = _no_clock,
        sleep: Callable[[float], object] = lambda _: None,
        cpu_clock: Callable[[], float] = _no_clock,
        usage: Callable[[], tuple[float, int]] | None = None,
        warnings: tuple[str, ...] = (),
        foreign: TaskKind = no_foreign_task,
        ask: Ask | None = None,
        root: Path | None = None,
    ) -> None:
        self._files = files
        self._functions = functions or FunctionCache(files)
        self._name = name
        self._clock = clock
        self._sleep = sleep
        self._cpu_clock = cpu_clock
        self._usage = usage
        self._warnings = warnings
        self._foreign = foreign
        self._ask = ask
        self._root = root
        self._ended_at = 0.0
        self.persistent: Persistent | None = None
        self.progress: Callable[[], Progress] | None = None

    def handle(self, frame: bytes) -> Generator[bytes, bytes | None]:
        """Run the task in an encoded request, and yield the encoded responses.

        The last response is `Completed`.

        The first one is yielded before any work, so a node that gets none knows that the process
        had exited while it was idle. The node's responses (`waits_for_node`) must be sent into the
        generator.
        """
        try:
            request = decode_request(frame)
        except BadMessage as error:
            yield encode(Completed(Failed(TaskError(ErrorKind.NODE, str(error)))))
            return
        responses = self.run(request)
        response = next(responses, None)
        while response is not None:
            sent = yield encode(response)
            if sent is None:
                response = next(responses, None)
            else:
                response = responses.send(
                    decode(sent, InputsArrived if isinstance(response, InputsWanted) else Extent)
                )

    def run(self, request: RunTask, warnings: tuple[str, ...] = ()) -> Generator[Response, Any]:
        """Run a task like `handle`, but take and yield decoded messages.

        The task's outcome includes the given `warnings`.
        """
        warnings = (*self._warnings, *warnings)
        yield Progress(0, 0)
        timing = self._start_timing(request)
        files = InputStreams(self._files, self._ask)
        request = replace(request, inputs=files.add(request.streams, request.inputs))
        kept = None
        if self.persistent is not None:
            assert self.persistent.serves(request.assignment.job, request.assignment.stage)
            kept = self.persistent.functions
            request = replace(request, work_directory=self.persistent.work_directory)
        attempt = _Attempt(request, self._functions, files, self._task_for, kept, self._root)
        self.progress = lambda: attempt.progress(timing())
        cpu_start = self._cpu_clock()
        steps = 0
        reported = self._clock()
        try:
            _check_bundles(request, files)
            yield from files.wait_for_all()
            while (segments := attempt.step()) is None:
                if attempt.task.is_waiting:
                    with Phase.FETCHING:
                        arrived = yield InputsWanted()
                    assert arrived is not None
                    files.add(arrived.streams, arrived.inputs)
                    yield from files.wait_for_all()
                    attempt.add_inputs(arrived)
                steps += 1
                if steps >= PROGRESS_STEPS or self._clock() - reported >= PROGRESS_SECONDS:
                    yield attempt.progress(timing())
                    steps, reported = 0, self._clock()
            if files.damaged:
                raise InputError(str(files.damaged[1]))  # noqa: TRY301 - it fails like any other
            with Phase.WRITING:
                outputs, digest = attempt.write_index(segments)
            observed = attempt.observed()
        except GeneratorExit:
            raise
        except BaseException as error:  # also SystemExit: a user's function may not end a worker
            damaged = files.damaged[0] if files.damaged else 0
            failed = replace(attempt.failed(error, self._name, warnings), timing=timing())
            yield Completed(failed, damaged=damaged, lasts=attempt.persistent is not None)
            return
        finally:
            try:
                attempt.close()
            except Exception as error:  # a reader may still hold a view of its input
                sys.stderr.write(f"cannot close an input: {type(error).__name__}: {error}\n")
        cpu_s = self._cpu_clock() - cpu_start
        finished = attempt.finished(outputs, digest, cpu_s, warnings)
        finished = replace(finished, timing=timing())
        opaque = tuple(part.path for part in segments if part.opaque and not digest)
        self.persistent = attempt.persistent
        lasts = self.persistent is not None
        again = lasts or not attempt.is_isolated
        spans = self.persistent is not None and self.persistent.stage is None
        inline = {segment.path: segment.data for segment in segments if segment.data}
        yield Completed(
            finished,
            again,
            opaque,
            lasts=lasts,
            observed=observed,
            spans_stages=spans,
            inline=inline,
            has_files=files.has_written or len(inline) < len(segments),
        )

    def _start_timing(self, request: RunTask) -> Callable[[], Timing | None]:
        """Start timing a task, and return a function that reports its timing so far, or None."""
        if (usage := self._usage) is None:
            return lambda: None
        stopwatch = RUNNING.stopwatch = Stopwatch(self._clock, Phase.FUNCTIONS)
        before_s, _ = usage()
        holds_gpu = self.persistent is not None and request.assignment.resources.gpus
        gpu_idle = int((self._clock() - self._ended_at) * MICROSECONDS) if holds_gpu else 0

        def timing() -> Timing:
            self._ended_at = self._clock()  # The last report of a task marks its end.
            cpu_s, peak_bytes = usage()
            spent = stopwatch.timing(
                cpu_s - before_s, peak_bytes, is_final=request.assignment.final
            )
            return replace(spent, gpu_idle=gpu_idle)

        return timing

    def _task_for(self, request: RunTask, functions: Functions, files: Files) -> Task:
        if request.assignment.batch is not None:
            kind = ItemsTask
            if functions.spec is not None and functions.spec.calls:
                from peerdisco.worker.items.calls_task import CallsTask  # it needs asyncio

                kind = CallsTask
            return kind(request, functions, files, TaskClock(self._clock, self._sleep))
        return task_for(request, functions, files, self._foreign)


def _check_bundles(request: RunTask, files: InputStreams) -> None:
    """Raise OSError unless the task has received as many records as the coordinator expects."""
    bundled = request.assignment.bundled
    if bundled is not None and not bundled.share and files.bundled_records != bundled.records:
        raise OSError(f"the task got {files.bundled_records} records instead of {bundled.records}")


class _Attempt:
    """Runs a task step by step. The first step creates the task, since loading runs user code.

    `kept` are the functions of an earlier task, in a persistent process.
    """

    def __init__(
        self,
        request: RunTask,
        functions: FunctionCache,
        files: Files,
        kind: TaskKind,
        kept: Functions | None,
        root: Path | None,
    ) -> None:
        self._request = request
        self._kind = kind
        self._root = root
        self._functions = functions
        self._files = files
        self._loaded = kept
        self._task: Task | None = None
        self._records = 0, 0
        """Those read and written until the last pause."""
        self._context: TaskContext | None = None
        self._steps: Generator[None, None, list[Segment]] | None = None

    def step(self) -> list[Segment] | None:
        """Run the task until its next pause.

        Returns the task's output files (segments) once it is done, and None before that.
        """
        if self._steps is None:
            request = self._request
            has_files = self._loaded is not None
            with Phase.LOADING:
                if self._loaded is None:
                    self._loaded = self._functions.load(
                        request.assignment.pack, request.pack_path, request.assignment.stage
                    )
                self._task = self._kind(request, self._loaded, self._files)
            self._context = TaskContext(
                request, self._loaded, self._files, self._root, has_files=has_files
            )
            self._steps = self._context.steps(self._task)
        try:
            next(self._steps)
        except StopIteration as end:
            segments: list[Segment] = end.value
            return segments
        self._records = self.task.records_in, self.task.records_out
        return None

    def close(self) -> None:
        """Release the files that a failed task still holds."""
        if self._steps is not None:
            self._steps.close()
        if self._task is not None:
            self._task.entries.close()

    @property
    def is_isolated(self) -> bool:
        """Whether no other task may run in this process."""
        return self._loaded is None or bool(self._loaded.options.isolated)

    @property
    def persistent(self) -> Persistent | None:
        """The state that the process may keep from this attempt for its next task, or None."""
        return Persistent.after(self._request, self._loaded) if self._loaded else None

    @property
    def task(self) -> Task:
        assert self._task is not None
        return self._task

    def add_inputs(self, arrived: InputsArrived) -> None:
        assert self._context is not None
        self._context.add_inputs(arrived.inputs)
        self.task.add_inputs(arrived)

    def progress(self, timing: Timing | None) -> Progress:
        return Progress(*self._records, self._context.counted() if self._context else (), timing)

    def write_index(self, segments: list[Segment]) -> tuple[tuple[Output, ...], str]:
        """Write the index of the task's outputs, if the job needs one.

        Returns the outputs and the hash of the index. The hash is "" if no index was written.
        """
        assignment = self._request.assignment
        if not assignment.indexed:
            outputs = (
                Output(output.label, output.path, output.size, output.records, output.by_url)
                for output in segments
            )
            return tuple(outputs), ""
        directory = self._request.output_directory
        segments = in_one_file(self._files, directory, segments)
        index = encode_index(
            (
                segment.label,
                segment.offset,
                segment.size,
                segment.records,
                segment.checksum,
                segment.by_url,
            )
            for segment in segments
        )
        if index:
            with self._files.open_write(f"{directory}/{INDEX}") as file:
                file.write(index)
        return outputs_of(index, directory, assignment.outputs_listed_max), digest_of(index)

    def observed(self) -> Observed:
        assert self._context is not None
        return self._context.observed(self.task)

    def finished(
        self, outputs: tuple[Output, ...], digest: str, cpu_s: float, warnings: tuple[str, ...]
    ) -> Finished:
        assert self._context is not None
        return Finished(
            outputs,
            self.task.records_in,
            self.task.records_out,
            cpu_s,
            warnings=(*warnings, *self.task.entries.warnings),
            side_results=self._context.side_results,
            bytes_in=self.task.entries.bytes_in,
            digest=digest,
            column_orders=self.task.column_orders,
            heavy_keys=self.task.heavy_keys,
            work_s=self.task.work_s,
            failed_items=self.task.failed_items,
            item_errors=self.task.item_errors,
            counters=self._context.counters,
            findings=self._context.findings,
            operators=self._context.operators,
            used=self._context.used,
        )

    def failed(self, error: BaseException, worker: str, warnings: tuple[str, ...]) -> Failed:
        entries = self._task.entries if self._task is not None else None
        task = self._request.assignment
        note_missing_module(error, self._loaded, self._request)
        explained = explain(
            error,
            url=entries.url if entries is not None else "",
            record=entries.position if entries is not None else -1,
            place=f"{worker}: {task.stage_name} task {task.task}",
            functions=self._loaded,
            sources=self._task.sources if self._task is not None else (),
        )
        if entries is not None and (origin := entries.rows or entries.origin):
            explained = replace(explained, origin=origin)
        if self._task is not None and explained.kind is ErrorKind.USER:
            explained = replace(explained, place=self._task.place_of(error))
        input_warnings = entries.warnings if entries is not None else ()
        return Failed(explained, warnings=(*warnings, *input_warnings))
