"""Spreads the calls of slow row functions over the cluster's slots, from within one task.

The task still reads all its rows, and passes all results on in their order. Only the calls move, to
a call job (`call_jobs.py`). Other steps, part files and cache keys therefore never notice it.

    quick --a window of rows was slow--> trial --the functions are slow, and--> spread
      ^                                    |     there are slots and rows         |
      +------------- otherwise ------------+--------------------------------------+
                                             the rows became quick, or slots were added

While *quick*, the task only watches the clock. A *trial* times the functions apart from the other
steps, and after any setup in their first call. The calls of both phases are ordinary calls.
"""

from __future__ import annotations

import math
import pickle
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import BrokenExecutor, Future
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any

from peerdisco.dataset.execution.remote_calls import Chain, Form, Order, Outcome, Rejection
from peerdisco.dataset.execution.remote_errors import unpack_error
from peerdisco.dataset.plan.python_steps import Reject, RowFunction
from peerdisco.functions.bad_records import are_allowed
from peerdisco.functions.counters import increment_counter
from peerdisco.program import enums
from peerdisco.spec.counters import SPREAD
from peerdisco.spec.resources import resources_of
from peerdisco.spec.running_task import RUNNING, TaskFacts
from peerdisco.worker.failure import blame_record
from peerdisco.worker.inputs.position import Place
from peerdisco.worker.inputs.reduce_input import ReduceInput
from peerdisco.worker.program.definitions import Definitions

if TYPE_CHECKING:
    from peerdisco.dataset.execution.call_jobs import CallJob

WINDOW_S = 0.1
"""The time over which rows are measured."""
UNWATCHED_ROWS = 15
"""While rows are quick, this many pass between two looks at the clock, which costs time too."""
PAUSE_S_MAX = 15.0
"""After each trial that has led to nothing, the next window is twice as long, up to this."""
ROW_S_MIN = 0.001
BYTES_PER_S = 20e6
"""A row is slow if its calls take this long, plus the time to move it and its results."""
START_S = 0.5
"""What a call job costs, besides the functions' own setup. Twice as much work must remain."""
AHEAD_S = 10.0
AHEAD_ROWS_MAX = 10_000
AHEAD_BYTES_MAX = 64 << 20
"""The work for each slot that is read ahead, so that one long call stops no other; its limits."""
MEASURED_RESULTS_MAX = 16
"""A trial pickles this many results of each row, and assumes that the others are as large."""
RECENT_ROWS = 1000
"""The pace of spread calls follows about this many rows."""
RECOUNT_S = 5.0
"""How often a task whose calls are spread asks whether it may use more slots."""
NOT_MOVABLE = (
    "a function keeps state or uses `Task`, or its results are too large or cannot be pickled"
)

_END = object()


def may_spread(step: RowFunction) -> bool:
    """Return True if a function's calls may run on other worker slots.

    The user must allow it, and the running task must be able to start a call job.
    """
    return step.may_spread and can_start_call_jobs()


def can_start_call_jobs() -> bool:
    """Return True if the running task is in a cluster, and a call job could do its work."""
    assert RUNNING.facts is not None
    functions = RUNNING.facts.functions
    # Only the worker process of a node has this loader.
    if not isinstance(functions.loader, Definitions) or functions.options.profile:
        return False
    # A task cannot lend these to a nested job.
    need = resources_of(functions.spec, RUNNING.facts.stage_number)
    return not (need.gpus or need.memory_bytes)


def count_slots(facts: TaskFacts, chains: int) -> int:
    """Return how many calls the running task may make at once."""
    from peerdisco.dataset.execution import call_jobs  # Few tasks need the client.

    return call_jobs.count_slots(facts, chains)


def open_call_job(facts: TaskFacts, order: Order, slots: int, ending: ExitStack) -> CallJob:
    """Create a call job, which is stopped no later than when the running task ends."""
    from peerdisco.dataset.execution import call_jobs

    job = call_jobs.CallJob(facts, order, slots)
    ending.callback(job.kill)
    facts.counts[SPREAD] = 1
    return job


class TaskTies:
    """Detects whether row functions depend on the task in which they run.

    They do if they ask for information about the task, or leave files in its folder for later
    steps.
    """

    def __init__(self, facts: TaskFacts) -> None:
        self._facts = facts
        self._files = set(Path().iterdir())
        facts.asked.pop("side_results", None)  # Type inference has asked for them.

    def exist(self) -> bool:
        """Return True if a function has asked about its task or created a file in its folder.

        Only what has happened since this object was created counts.
        """
        is_asked = bool(self._facts.asked.keys() - {"input_name"})  # Readers ask at any time.
        return is_asked or not self._files.issuperset(Path().iterdir())


@dataclass
class Pace:
    """Measurements of recent calls: their duration, and the pickled size of rows and results.

    `state_size` is the size of the functions' state, which is compared again for each row.
    """

    rows: float = 0
    seconds: float = 0.0
    size: float = 0
    state_size: int = 0

    def add(self, seconds: float, size: float) -> None:
        kept = 1 if self.rows < RECENT_ROWS else 1 / 2
        self.rows = kept * self.rows + 1
        self.seconds = kept * self.seconds + seconds
        self.size = kept * self.size + size

    @property
    def is_slow(self) -> bool:
        pickled = self.size + self.rows * self.state_size
        return bool(self.rows) and self.seconds >= self.rows * ROW_S_MIN + pickled / BYTES_PER_S

    def count_rows(self, seconds: float) -> int:
        """Estimate how many rows can be processed in `seconds`, up to the read-ahead limit."""
        by_time = seconds * self.rows / self.seconds if self.seconds else math.inf
        by_size = AHEAD_BYTES_MAX * self.rows / max(1, self.size)
        return math.ceil(min(by_time, by_size, AHEAD_ROWS_MAX))


@dataclass(slots=True)
class _Ahead:
    """A row that was read before its turn.

    It is stored pickled in `data`, or in `row` if it cannot be pickled.
    """

    place: Place
    data: bytes
    row: Any = None
    future: Future[Outcome | None] | None = None


@dataclass(frozen=True)
class Surroundings:
    """The information about a task that its chain of row functions needs.

    Attributes:
        operators: The numbers of the chain's operators.
        chains: At least the number of chains in the task.
        wanted: The number of results that a following `limit` needs, or infinity.
        place: Returns the file position of the most recently read row.
        feeds_calls: Whether the next step asks for the file position of each result.
        ending: An exit stack that is closed when the task ends.
    """

    operators: tuple[int, ...]
    chains: int
    wanted: float
    place: Callable[[], Place]
    places: ReduceInput
    feeds_calls: bool
    ending: ExitStack


class SpreadCalls:
    """Applies a chain of functions to the rows of one task, on other slots if that is faster."""

    def __init__(self, functions: Chain, task: Surroundings, reject: Reject) -> None:
        assert RUNNING.facts is not None
        self._facts = RUNNING.facts
        self._chain = functions
        self._state = functions.record_state()
        self._task = task
        self._reject = reject
        self._wanted = task.wanted
        self._is_read = False
        self._is_movable = True
        self._window_s = WINDOW_S
        self._first_window: tuple[int, float] | None = None
        """The rows and the seconds of the first window, which includes the functions' setup."""
        self._ahead: deque[_Ahead] = deque()
        self._ahead_bytes = 0

    def apply(self, rows: Iterable[Any]) -> Iterator[Any]:
        results = chain.from_iterable(self._run_phases(iter(rows)))
        return results if self._wanted == math.inf else map(self._count_result, results)

    def _count_result(self, result: Any) -> Any:
        self._wanted -= result if self._chain.form is Form.VERDICTS else 1
        return result

    def _run_phases(self, rows: Iterator[Any]) -> Iterator[Iterable[Any]]:
        first = list(islice(rows, 1))  # A sort may take long for its first row.
        # A `per_process` step is built before its first row, and any other object during a call.
        rows = chain(self._note_built_objects(), first, self._note_built_objects(), rows)
        while self._is_movable and not self._is_read:
            quick = chain.from_iterable(self._read_while_quick(rows, monotonic()))
            yield self._chain.apply(quick, self._reject)
            if self._is_read:
                return
            pace = Pace(state_size=self._state.size)
            yield self._run_trial(rows, pace)
            self._window_s = min(2 * self._window_s, PAUSE_S_MAX)
            if pace.is_slow and self._is_movable:
                slots = count_slots(self._facts, self._task.chains)
                yield self._spread(rows, pace, slots) if slots > 1 else ()
        yield self._chain.apply(rows, self._reject)

    def _note_built_objects(self) -> Iterator[Any]:
        """Add newly built `per_process` objects to the recorded state of the functions.

        This is an empty generator, so that it runs when the functions ask for their next row.
        """
        self._state.add_built_objects()
        yield from ()

    def _read_while_quick(self, rows: Iterator[Any], began: float) -> Iterator[Iterable[Any]]:
        """Yield groups of rows for as long as the functions process them quickly.

        This stops after a time window in which the rows were slow on average.
        """
        count = unwatched = 0
        now = began
        for row in rows:
            yield (row,)
            yield islice(rows, unwatched)
            count += 1 + unwatched
            before, now = now, monotonic()
            unwatched = UNWATCHED_ROWS if now - before < ROW_S_MIN else 0
            if now - began >= self._window_s:
                self._first_window = self._first_window or (count, now - began)
                if now - began >= count * ROW_S_MIN:
                    return
                began, count = now, 0
        self._is_read = True

    def _run_trial(self, rows: Iterator[Any], pace: Pace) -> Iterator[Any]:
        ties = TaskTies(self._facts)
        due = monotonic() + WINDOW_S
        for row in rows:
            size = measure(row)
            seconds = result_size = 0.0
            results = self._chain.apply([row], self._reject)
            count = 0
            while True:
                began = monotonic()
                result = next(results, _END)
                seconds += monotonic() - began
                if result is _END:
                    break
                count += 1
                result_size = measure(result) if count <= MEASURED_RESULTS_MAX else result_size
                size += result_size
                yield result
            pace.add(seconds, size)
            if monotonic() >= due:
                break
        self._is_movable = not (ties.exist() or self._state.has_changed())

    def _spread(self, rows: Iterator[Any], pace: Pace, slots: int) -> Iterator[Any]:
        first_rows, first_s = self._first_window or (0, 0.0)
        setup_s = max(0.0, first_s - first_rows * pace.seconds / pace.rows)
        enough = max(2, pace.count_rows(2 * (START_S + setup_s)))
        self._read_ahead(rows, enough)
        if len(self._ahead) >= enough or self._ahead_bytes >= AHEAD_BYTES_MAX:
            order = Order(self._facts.stage, self._task.operators, self._chain.form, are_allowed())
            job = open_call_job(self._facts, order, slots, self._task.ending)
            yield from self._use_job(job, rows, pace, slots)
            job.finish()
        while self._ahead:
            yield from self._take_next(pace)

    def _use_job(self, job: CallJob, rows: Iterator[Any], pace: Pace, slots: int) -> Iterator[Any]:
        """Send rows to a call job, and yield their results.

        This stops when the rows end, when the calls become fast or must stay in this task, or when
        a much larger call job becomes possible.
        """
        recount_at = monotonic() + RECOUNT_S
        unsent = list(self._ahead)
        while self._ahead and self._is_movable:
            with suppress(BrokenExecutor):  # A row without a future is processed here.
                for ahead in unsent:
                    ahead.future = job.submit(ahead.data) if ahead.data else None
            yield from self._take_next(pace)
            if not pace.is_slow:
                return
            if monotonic() >= recount_at and not self._is_read:
                recount_at = monotonic() + RECOUNT_S
                if count_slots(self._facts, self._task.chains) >= 2 * slots:
                    self._window_s = WINDOW_S
                    return
            unsent = self._read_ahead(rows, max(2 * slots, pace.count_rows(AHEAD_S * slots)))

    def _read_ahead(self, rows: Iterator[Any], count: int) -> list[_Ahead]:
        """Read until `count` rows are waiting, and return the new ones."""
        new = []
        while len(self._ahead) < min(count, self._wanted) and self._is_movable:
            if self._is_read or self._ahead_bytes >= AHEAD_BYTES_MAX:
                break
            row = next(rows, _END)
            if row is _END:
                self._is_read = True
                break
            try:  # The previous step may change the object to produce its next row.
                ahead = _Ahead(self._task.place(), enums.dumps(row))
            except Exception:
                ahead = _Ahead(self._task.place(), b"", row)
                self._is_movable = False
            self._ahead.append(ahead)
            self._ahead_bytes += len(ahead.data)
            new.append(ahead)
        return new

    def _take_next(self, pace: Pace) -> Iterator[Any]:
        """Yield the results of the oldest row that was read ahead."""
        ahead = self._ahead.popleft()
        self._ahead_bytes -= len(ahead.data)
        places = self._task.places
        outer = places.source_files.pinned

        def reject(error: Exception, record: Any) -> None:
            pinned = places.source_files.pinned
            places.pin(ahead.place)
            self._reject(error, record)
            places.pin(pinned)

        results = self._receive(ahead, pace, reject)
        if results is None:
            row = _load(ahead.data) if ahead.data else ahead.row
            results = self._chain.apply([row], reject)
        places.pin(ahead.place if self._task.feeds_calls else outer)
        yield from results
        places.pin(outer)

    def _receive(self, ahead: _Ahead, pace: Pace, reject: Reject) -> Iterator[Any] | None:
        """Wait for a row's results. Returns None if this task has to make the calls itself."""
        if ahead.future is None or ahead.future.cancelled():
            return None
        if self._state.has_changed():  # The other processes have used the earlier state.
            ahead.future.cancel()
            self._is_movable = False
            return None
        events = receive_events(ahead.future, self._facts)
        outcome = None if events is None else ahead.future.result()
        if events is None or outcome is None:
            self._is_movable = False
            return None
        pace.add(outcome.seconds, len(ahead.data) + outcome.size)
        return _replay(outcome, events, reject)


def receive_events(
    future: Future[Outcome | None], facts: TaskFacts
) -> list[tuple[Any, Any]] | None:
    """Wait for the results and errors that a call job has produced for one row.

    If this task must process the row itself, issue a warning and return None.

    If a process has crashed, or the call job was killed, the task meets any lasting cause itself.
    """
    try:
        outcome = future.result()
        if outcome is not None:
            return [_unpack(event) for event in outcome.events]
        reason = NOT_MOVABLE
    except Exception as error:
        reason = type(error).__name__
    facts.warn(f"a task has stopped using other slots, and may repeat some calls: {reason}")
    return None


def _unpack(event: bytes | Rejection) -> tuple[Any, Any]:
    """Decode one event from a call job as `(None, result)` or `(error, offending row)`."""
    if isinstance(event, bytes):
        return None, _load(event)
    error = unpack_error(event.error)
    if event.is_bad_record is not None and isinstance(error, Exception):
        blame_record(error, event.is_bad_record)
    return error, _load(event.row)


def _replay(outcome: Outcome, events: list[tuple[Any, Any]], reject: Reject) -> Iterator[Any]:
    for name, count in outcome.counts.items():
        increment_counter(name, count)
    for error, value in events:
        if error is None:
            yield value
        else:
            reject(error, value)


def _load(data: bytes) -> Any:
    return pickle.loads(data)  # noqa: S301 - of the user's own functions


def measure(value: object) -> float:
    """Return the pickled size of a value, or infinity if it cannot leave its process."""
    try:
        data = enums.dumps(value)
        _load(data)
    except Exception:
        return math.inf
    return len(data)
