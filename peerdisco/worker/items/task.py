"""The task that calls a map's function for each item of a batch, until its time is up.

Whatever goes wrong with an item is its result, from unpickling it to pickling its value. The task
fails only for a fault of the node, of the initializer, or in loading or building (`per_process`) a
map's function, and if calls change a shared value or leave files. See
 also `loading.py`, `results.py`.
"""

import math
import pickle
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import chain, islice
from types import CoroutineType
from typing import Any, BinaryIO, NamedTuple, cast

from peerdisco.dataflow.files import Files, SpooledFile
from peerdisco.dataflow.segments import Segment
from peerdisco.functions import task as current
from peerdisco.items.blocks import Entry
from peerdisco.items.kinds import SCALARS
from peerdisco.program import memmaps
from peerdisco.program.per_process import resolve_per_process
from peerdisco.spec.reports.error_groups import (
    BATCH_GROUPS_MAX,
    FAILED_COMMAND,
    Example,
    Failing,
    create_group,
    with_group,
)
from peerdisco.spec.reports.timing import Phase
from peerdisco.worker.failed_record import VALUE_CHARACTERS_MAX, record_text
from peerdisco.worker.failure import (
    add_note,
    is_transient,
    last_line,
    note_missing_module,
    retry_pause_s,
    traceback_of,
)
from peerdisco.worker.inputs.ranged_file import InputError
from peerdisco.worker.items.counts import roll_back
from peerdisco.worker.items.files import missing_note
from peerdisco.worker.items.loading import ItemLoader
from peerdisco.worker.items.results import ResultWriter
from peerdisco.worker.items.taking import KeptResult
from peerdisco.worker.loading import Function, Functions
from peerdisco.worker.messages import RunTask, escape_surrogates
from peerdisco.worker.tasks import Task

STEP_ITEMS_MAX = 1 << 15
STEP_S = 0.25
"""How long the task runs before it pauses, so that its progress can be reported."""

RESULTS_BYTES_MAX = 16 << 20
"""A task with more results begins no further item: clients read those of a batch at once."""

RETRIES = 5
"""How often an item is retried if the job has `retry_on` but no `retries`."""

NOT_AWAITED = (
    "cannot pickle 'coroutine' object: the function calls an `async def` without awaiting it. Pass "
    "concurrency= to peerdisco.map to have the coroutine awaited"
)


class TaskClock(NamedTuple):
    """The clock of a task: a function that returns monotonic seconds, and a sleep function."""

    now: Callable[[], float]
    sleep: Callable[[float], object]


class ItemsTask(Task):
    """Calls a function for each item of a batch, until the batch or the time slice ends."""

    def __init__(
        self,
        request: RunTask,
        functions: Functions,
        files: Files,
        clock: TaskClock,
    ) -> None:
        super().__init__(request, functions, files)
        assert request.assignment.batch is not None
        self._job_functions = functions
        self._batch = request.assignment.batch
        self._clock = clock
        if ItemLoader not in functions.kept:
            functions.kept[ItemLoader] = ItemLoader(functions, clock.now)
        self._loader: ItemLoader = functions.kept[ItemLoader]
        retries = self._loader.setup.retries
        self._retries = (RETRIES if self._options.retry_on else 0) if retries is None else retries
        self._function: Any = None
        self._has_failed: Callable[[Any], bool] | None = None
        self._done = 0
        self._arguments: tuple[Any, ...] = ()
        """The arguments of the item whose outcome is added next, for the report of an error."""

    @property
    def records_in(self) -> int:
        return self._done

    @property
    def sources(self) -> Iterable[bytes]:
        """The source lines of recently used functions, for tracebacks."""
        return self._loader.sources.values()

    def run(self) -> Generator[None, None, list[Segment]]:
        """Call the function for as many items of the batch as time allows, and at least one."""
        batch = self._batch
        loader = self._loader
        path = f"{self._request.output_directory}/0"
        try:
            with Phase.LOADING:
                entries = loader.begin(self._request, batch, self._files)
            try:
                # If all items reuse earlier results, an expensive setup would be wasted.
                if batch.block.taken < batch.block.count:
                    with Phase.LOADING:
                        self._function = self._prepare()
            except FileNotFoundError as error:
                add_note(error, missing_note(self._request.node))
                raise
            self._has_failed = getattr(type(self._function), "is_failed_outcome", None)
            with SpooledFile(self._files, path, self._request.inline_bytes_max) as file:
                results = ResultWriter(cast("BinaryIO", file), batch.first, current.Task.counts)
                yield from self._work(entries, results)
                loader.check_shared_values(self.work_s)
                if loader.warning:
                    self.entries.warnings[loader.warning], loader.warning = None, ""
                self.failed_items = results.failed()
                size = results.finish()
            return [Segment(0, path, size, self._done, data=bytes(file.data))]
        finally:
            self._function = None
            loader.end()

    def _prepare(self) -> Any:
        return self._loader.prepare()

    def _work(self, entries: Iterator[Any], results: ResultWriter) -> Generator[None]:
        batch = self._batch
        loader = self._loader
        now = self._clock.now
        # Exclude the batch's fixed costs from the timing, or one quick item would seem slow.
        entries = chain([next(entries)], entries)
        loader.loading_s, began = 0.0, now()
        while True:
            until = min(began + batch.slice_s, now() + STEP_S)
            self._call_some(islice(entries, STEP_ITEMS_MAX), results, until)
            self.work_s = max(0.0, now() - began - loader.loading_s)
            with Phase.STORING:
                results.flush()
            self._done, self.records_out = results.count, results.count - results.failures
            is_over = now() >= began + batch.slice_s or results.size >= RESULTS_BYTES_MAX
            if is_over or self._done == batch.count:
                return
            yield

    def _call_some(self, entries: Iterator[Any], results: ResultWriter, until: float) -> None:
        """Call the function for items until the time `until`, or until a result frame is full."""
        function: Function = self._function
        append = results.values.append
        now = self._clock.now
        counts = results.counts
        saved = self._loader.saved
        for entry in entries:
            try:
                value = function(*entry) if type(entry) is tuple else self._call(entry)
            except BaseException as error:
                value = Raised(error)
            if type(value) in SCALARS:
                append(value)
            elif self._add(entry, value, results):
                until = -math.inf
            if counts:
                results.counted.append(tuple(counts.values()))
            if saved:
                self._loader.restore_arguments()
            value = None  # the next item may need its memory
            if now() >= until:
                return

    def _call(self, entry: Entry | KeptResult) -> Any:
        self._arguments = ()
        if isinstance(entry, tuple | bytearray):
            self._arguments = entry if isinstance(entry, tuple) else pickle.loads(entry)  # noqa: S301 - it runs the job's code anyway
            return self._function(*self._arguments)
        if isinstance(entry, KeptResult):
            for name, count in entry.counters:
                current.Task.counts[name] = current.Task.counts.get(name, 0) + count
            return entry.value if entry.pickled is None else entry
        try:
            function, self._arguments, keywords = self._loader.call_in(entry)
        except InputError as error:
            return Raised(error, fails_task=True)
        except BaseException as error:
            self._loader.restore()
            add_note(error, "The item cannot be unpickled on the node.")
            raise
        began = self._clock.now()
        function = resolve_per_process(function)
        self._loader.loading_s += self._clock.now() - began
        try:
            return function(*self._arguments, **keywords or {})
        finally:
            self._loader.restore()

    def _add(self, entry: Entry, value: Any, results: ResultWriter) -> bool:
        """Add a call's value or error to the results, and return whether their frame is full."""
        self._arguments = entry if type(entry) is tuple else self._arguments
        if type(value) is Raised:
            value = self._retry(entry, value, results)
        return self._add_outcome(value, results)

    def _add_outcome(self, value: Any, results: ResultWriter) -> bool:
        if type(value) is Raised:
            if isinstance(value.error, FileNotFoundError):
                add_note(value.error, missing_note(self._request.node))
            if memmaps.is_refused_write(value.error):
                add_note(value.error, memmaps.NOTE)
            note_missing_module(value.error, self._job_functions, self._request)
            if value.fails_task:
                raise value.error
            return self._add_failure(value.error, results)
        if type(value) is KeptResult and value.pickled is not None:
            return results.add_pickled(value.pickled, value.classes)
        try:
            is_full = results.add(value)
        except BaseException as error:
            add_note(error, f"The result, a {type(value).__qualname__}, cannot be pickled.")
            if isinstance(value, CoroutineType):
                value.close()
                return self._add_failure(TypeError(NOT_AWAITED), results)
            return self._add_failure(error, results)
        if self._has_failed is not None and self._has_failed(value):
            results.mark_failed()
            self._note_error(self._batch.first + results.count - 1, FAILED_COMMAND)
        return is_full

    def _retry(self, entry: Entry, value: Any, results: ResultWriter) -> Any:
        for retry in range(self._retries):
            is_own = type(value) is Raised and not value.fails_task  # else the task is retried
            if not is_own or not is_transient(value.error, self._options.retry_on):
                break
            self._clock.sleep(retry_pause_s(retry))
            roll_back(results.counts, results.counted[-1])
            try:
                value = self._call(entry)
            except BaseException as error:
                value = Raised(error)
        return value

    def _add_failure(self, error: BaseException, results: ResultWriter) -> bool:
        trace = traceback_of(error, self.sources) or escape_surrogates(f"{last_line(error)}\n")
        where = f"item {self._batch.first + results.count} of job {self._assignment.job}"
        self._note_error(self._batch.first + results.count, last_line(error), trace)
        is_full = results.add_failure(error, f"{trace}  ({where}, on node {self._request.node})\n")
        BaseException.with_traceback(error, None)  # the traceback holds the item in a cycle
        return is_full

    def _note_error(self, item: int, message: str, trace: str = "") -> None:
        shown = ", ".join(record_text(part, VALUE_CHARACTERS_MAX) for part in self._arguments)
        new = create_group(
            Failing.ITEM,
            Example(
                item,
                escape_surrogates(message),
                value=escape_surrogates(shown[:VALUE_CHARACTERS_MAX]),
            ),
            trace,
        )
        self.item_errors = with_group(self.item_errors, new, BATCH_GROUPS_MAX)


class Raised:
    """Wraps the exception of a failed call, so that it can be handled in place of a value."""

    def __init__(self, error: BaseException, *, fails_task: bool = False) -> None:
        self.error = error
        self.fails_task = fails_task
