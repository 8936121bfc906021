"""Runs row functions in a call job, on behalf of another task.

`spreading.py` explains when this happens.

A process of the call job loads the query's own functions, and runs the code that the asking task
would run. It reports everything that a row has caused, so that the asking task can replay it.
"""

from __future__ import annotations

import enum
import pickle
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple, NoReturn

from peerdisco.dataset.execution.function_state import FunctionState
from peerdisco.dataset.execution.remote_errors import PackedError, pack_error
from peerdisco.dataset.plan.python_steps import Reject, RowFunction
from peerdisco.dataset.tables.traced_rows import apply_to_traced
from peerdisco.jobpack import Payload
from peerdisco.program import enums
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.failure import is_fault_of_record
from peerdisco.worker.loading import WorkerOptions
from peerdisco.worker.program.definitions import Definitions

OUTCOME_BYTES_MAX = 256 << 20
"""The limit for the results of one row. A `flat_map` that yields more must stream them."""


class Form(enum.Enum):
    """The kind of values that a chain of row functions receives and yields."""

    ROWS = "rows"
    TRACED = "rows with their original JSON"
    VERDICTS = "one boolean for each row, from a single filter"
    CALLS = "the argument and the value of each call, of a single function with call limits"


@dataclass(frozen=True)
class Chain:
    """A sequence of consecutive row functions.

    They always run in the same process, so the objects that pass between them need not be
    picklable.
    """

    steps: Sequence[RowFunction]
    form: Form

    def record_state(self) -> FunctionState:
        return FunctionState([step.function for step in self.steps])

    def apply(self, rows: Iterable[Any], reject: Reject) -> Iterator[Any]:
        """Return an iterator that applies the functions to the rows lazily.

        Any `per_process` functions are built immediately.
        """
        if self.form is Form.CALLS:
            from peerdisco.dataset.execution.calling import call_each  # Importing asyncio is slow.

            return call_each(self.steps[0], rows, reject)
        for step in self.steps:
            if self.form is Form.TRACED:
                rows = apply_to_traced(partial(step.apply_each, reject=reject), rows)
            else:
                rows = (step.judge if self.form is Form.VERDICTS else step.apply)(rows, reject)
        return iter(rows)


class Order(NamedTuple):
    """The instructions that tell a call job which functions to apply to each row.

    Attributes:
        operators: The numbers of the chain's operators in the query's `stage`.
        skips: Whether the query has `max_bad_records`.
    """

    stage: str
    operators: tuple[int, ...]
    form: Form
    skips: bool


class Rejection(NamedTuple):
    """An error that a function raised, together with the pickled row that caused it.

    `is_bad_record` is None unless the order skips bad records.
    """

    error: list[PackedError]
    row: bytes
    is_bad_record: bool | None


class Outcome(NamedTuple):
    """The results, errors, counters and timings from processing one row.

    `events` contains the rejections and the pickled results, in order.
    """

    events: list[bytes | Rejection]
    counts: dict[str, int]
    seconds: float
    cpu_s: float
    size: int


class NotMovable(BaseException):
    """Signals that a row must be processed by the task that read it, not by a call job.

    It is a BaseException, so that `except Exception` in a user's function does not catch it.
    """


class _Failed(BaseException):
    """Ends the work on a row after an error that will fail the query's task."""


@dataclass(frozen=True)
class Setup:
    """The state of a process of a call job."""

    order: Order
    chain: Chain
    retry_on: tuple[type[Exception], ...]
    state: FunctionState
    loaded: object = None
    """Everything in the query's pack, since nothing else may refer to a subclass."""


class _Watcher:
    """Stands in for the row watcher of the task that sent the rows.

    It tells the functions whether bad records are skipped.
    """

    unread = 0

    def __init__(self, skips: bool) -> None:
        self.skips = skips

    def set_aside(self, *_: object, **__: object) -> NoReturn:
        raise NotMovable

    def follow(self, *_: object) -> None:
        pass


def load_functions(payload: Payload, order: Order) -> None:
    """Load the user's functions from the query's job pack, in their initial state."""
    assert RUNNING.facts is not None
    own = RUNNING.facts.functions
    if isinstance(own.loader, Definitions):
        own.loader.add_packages(payload.packages)
    loaded = own.loader.load(payload.functions, payload.modules)
    own.kept[Setup] = replace(set_up(WorkerOptions.from_mapping(loaded), order), loaded=loaded)


def set_up(options: WorkerOptions, order: Order) -> Setup:
    """Look up the query's functions that an `Order` refers to, and prepare to call them."""
    process: Any = options.stage(order.stage).process
    steps = {node.number: node.step for node in process.program.operators}
    chain = Chain([steps[number] for number in order.operators], order.form)
    return Setup(order, chain, options.retry_on, chain.record_state())


def call_functions(row: bytes) -> Outcome | None:
    """Process a pickled row with the functions that `load_functions` has loaded."""
    assert RUNNING.facts is not None
    return process_row(RUNNING.facts.functions.kept[Setup], row)


def process_row(setup: Setup, row: bytes) -> Outcome | None:
    """Process a pickled row. Returns None if only the row's own task can do that."""
    outer = RUNNING.facts
    assert outer is not None
    if setup.state.has_changed():
        return None
    watcher = _Watcher(setup.order.skips)
    facts = replace(outer, counts={}, asked={}, side_results={}, watcher=watcher)
    try:
        with RUNNING.step(facts):
            outcome = _record(setup, pickle.loads(row))  # noqa: S301 - from the query's task
    except NotMovable:
        return None
    finally:
        RUNNING.enter(outer)
    # A function that asks about its task, or calls `put`, means the task of the query.
    if facts.asked or setup.state.has_changed():
        return None
    return outcome._replace(counts=facts.counts)


def _record(setup: Setup, row: Any) -> Outcome:
    events: list[bytes | Rejection] = []

    def reject(error: Exception, record: Any) -> None:
        is_bad_record = is_fault_of_record(error, setup.retry_on) if setup.order.skips else None
        events.append(Rejection(pack_error(error), _dumps(record), is_bad_record))
        if not is_bad_record:
            raise _Failed

    results = setup.chain.apply([row], reject)
    setup.state.add_built_objects()
    began, began_cpu = time.monotonic(), time.process_time()
    size = 0
    with suppress(_Failed):
        for result in results:
            events.append(data := _dumps(result))
            size += len(data)
            if size > OUTCOME_BYTES_MAX:
                raise NotMovable
    return Outcome(events, {}, time.monotonic() - began, time.process_time() - began_cpu, size)


def _dumps(value: object) -> bytes:
    try:
        return enums.dumps(value)
    except Exception:
        raise NotMovable from None
