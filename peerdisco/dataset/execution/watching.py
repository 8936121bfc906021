"""Watches the calls of a user's function, so that a crash or a timeout can be traced to its row.

If a call of a parallel step ends its process and the job may skip bad records, the node runs the
task again with a list of such calls (`node/runner/crashes.py`). The rows of a listed batch are then
called one by one. A row that ends the process a second time becomes a bad record in the next run.

Whether an exception may skip its row is decided in `worker/evidence.py` and `repeats.py`.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import islice
from typing import Any, ClassVar

import pyarrow as pa

from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.values.tensors import wait_for_gpu
from peerdisco.dataset.execution.repeats import Repeats
from peerdisco.dataset.execution.row_counts import add_to_counter
from peerdisco.dataset.execution.row_places import RowPlaces
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    ColumnFunction,
    Function,
    RowFunction,
    complete_result,
)
from peerdisco.functions.bad_records import are_allowed
from peerdisco.functions.task import task_facts
from peerdisco.program.per_process import resolve_per_process
from peerdisco.spec.calls.call_marks import ROW_NUMBER, TIMED_OUT, MarkedCall
from peerdisco.spec.calls.timed_calls import name_success_counter, name_timeout_counter
from peerdisco.spec.reports.masking import Mask
from peerdisco.worker.evidence import Evidence
from peerdisco.worker.failure import blame_record
from peerdisco.worker.process.call_marks import CallMarks
from peerdisco.worker.stored_errors import MASK, is_sensitive_name
from peerdisco_common.places import file_place

FIELDS_MAX = 3
FIELD_CHARACTERS_MAX = 80
"""A row is described by the beginnings of its first few strings and integers."""

_END = object()
_CUT_URL = re.compile(r"(?<=://)[^/?#\s]*$")


class CrashedCall(Exception):
    """Raised instead of making a call that has already ended its process."""


def watch_functions(
    running: Sequence[Operator], places: RowPlaces, ending: ExitStack
) -> dict[Operator, Watch]:
    """Return a `Watch` for each of a task's operators that calls a user's function."""
    steps = {node: node.step for node in running if isinstance(node.step, Function)}
    if not steps:
        return {}
    marks = CallMarks.open(len(steps))
    ending.callback(marks.close)
    numbered = enumerate(steps.values(), 1)
    marks.sampled = {block: str(step) for block, step in numbered if _could_be_parallel(step)}
    return {node: Watch(marks, block, node, places) for block, node in enumerate(steps, 1)}


def _could_be_parallel(step: Function) -> bool:
    """Return True if the user has not decided about a step, and more tasks would speed it up."""
    limits = task_facts().calls.get(getattr(step, "number", 0))
    is_bound = limits is not None and (limits.concurrency or limits.rate)
    return not (step.parallel or step.is_serial or is_bound or step.method == "map_groups")


class Watch:
    """Marks the calls of one step in one task."""

    _warm_steps: ClassVar[set[tuple[str, int]]] = set()
    """The job and operator of each parallel step that has succeeded in this process."""

    def __init__(self, marks: CallMarks, block: int, node: Operator, places: RowPlaces) -> None:
        step = node.step
        assert isinstance(step, Function)
        self._marks = marks
        self._block = block
        self._step = step
        self._name = f"the step '{step}'"
        self._node = node
        self._places = places
        self._timeout_s = step.parallel.call_timeout_s if step.parallel else 0.0
        self._identity = task_facts().jobname, node.number
        self._may_skip = step.parallel is not None and are_allowed()
        self._function: Callable[[Any], Any] | None = None
        self._rows = 0
        self._evidence = self._choose_evidence()

    def _choose_evidence(self) -> Evidence | None:
        is_limited = isinstance(self._step, RowFunction) and self._step.number
        if is_limited or not are_allowed():  # `worker/calls/suspects.py` judges limited calls.
            return None
        number, name = self._node.number, str(self._step)
        if self._step.parallel is None:
            return Evidence(number, name)
        is_warm = self._identity in self._warm_steps
        return Repeats(number, name, self._marks, self._block, is_warm=is_warm)

    def count_rows(self, rows: Iterable[Any]) -> Iterator[Any]:
        """Mark only the number of each row, which is cheap enough for the fastest functions."""
        source = self._places.describe_input()
        self._describe(0, 1, f"at row {ROW_NUMBER} of those that it received from {source}")
        return self._marks.count(self._block, rows, is_last_try=task_facts().retries == 0)

    def wait_for_calls(self, results: Iterable[Any]) -> Iterator[Any]:
        """Mark only the step while the task waits for calls that other threads make."""
        self._may_skip = False
        self._describe(0, 0, f"at one of the rows from {self._places.describe_input()}")
        return self._iterate(iter(results))

    def wrap(self) -> Callable[..., Any]:
        """Return what the step calls with each row, or with the values of its input columns."""
        if self._places.is_parallel:
            return self._call_with_row
        if self._evidence is None:
            return self._step.function
        return partial(self._evidence.call, partial(self._complete, self._resolve()))

    def follow(self, outputs: Iterable[Any]) -> Iterable[Any]:
        """Pass the step's outputs on, and fail at their end if a skipped row lacks evidence."""
        return outputs if self._evidence is None else self._evidence.follow(outputs)

    def call_with_batch(self, batch: pa.Table, first: int) -> Iterable[pa.Table]:
        """Apply a batch function. `first` is the index of the batch's first row."""
        step = self._step
        assert isinstance(step, BatchFunction)
        self._places.begin_batch(self._node, first)
        values = _summarize(_get_first_values(batch)) if step.parallel else ""
        compute = partial(step.compute, self._call)
        complete = lambda table: list(compute(table))  # noqa: E731 - too short for a def
        self._announce(complete, first, len(batch), values)
        if self._evidence is None:
            return compute(batch)
        is_split = step.rows is not None and len(batch) > 1
        return self._evidence.call(complete, batch, rows=0 if is_split else len(batch))

    def _call_with_row(self, *arguments: Any) -> Any:
        row = arguments[0]
        if isinstance(self._step, ColumnFunction):
            row = dict(zip(self._step.columns, arguments, strict=True))
        complete = partial(self._complete, self._call)
        self._rows += 1
        self._announce(complete, self._rows - 1, 1, _summarize(row))
        if self._evidence is None:
            return self._call(*arguments)
        return self._evidence.call(complete, *arguments)

    def _complete(self, function: Callable[..., Any], *arguments: Any) -> Any:
        result = complete_result(self._step.method, function(*arguments))
        if self._step.parallel:
            wait_for_gpu()
        return result

    def _resolve(self) -> Callable[..., Any]:
        if self._function is None:  # No row is to blame for a model that fails or is slow to load.
            self._function = resolve_per_process(self._step.function)
        return self._function

    def _call(self, *arguments: Any) -> Any:
        """Call the function. A call that returns an iterator succeeds only at its end."""
        result = self._run(self._resolve(), *arguments)
        may_be_lazy = self._step.method == "flat_map" or isinstance(self._step, BatchFunction)
        if may_be_lazy and isinstance(result, Iterator) and not is_table(result):
            return self._iterate(result)
        self._note_success()
        return result

    def _announce(self, complete: Callable[..., Any], first: int, rows: int, values: str) -> None:
        """Mark the next call, which `complete` makes. Raises CrashedCall if it must not be made."""
        is_first = self._function is None
        self._resolve()
        is_repeated = self._marks.crashes or self._marks.is_retry
        if is_first and is_repeated and isinstance(self._evidence, Repeats):
            self._marks.describe(self._block, -1, 0, b"a call was repeated", may_skip=False)
            self._evidence.warm_up(complete)
        place = self._places.of_input(self._node)
        where = file_place(*place)
        if not (place.line or place.row):
            where = (
                f"row {first + 1:,} of those that it received from {self._places.describe_input()}"
            )
        where += f" ({values})" if values else ""
        text = f"at {where}" if rows == 1 else f"at a batch of {rows:,} rows that begins at {where}"
        described = self._describe(first, rows, text)
        if self._marks.crashes:
            self._check_crashes(first, rows, described)

    def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        is_first = self._identity not in self._warm_steps
        return self._marks.run(
            self._block, self._timeout_s, function, *arguments, is_first=is_first
        )

    def _note_success(self) -> None:
        if self._step.parallel:
            self._warm_steps.add(self._identity)
        if self._timeout_s and self._evidence is None:  # A job that resumes this one may skip rows.
            add_to_counter(name_success_counter(self._node.number), 1)

    def _describe(self, first: int, rows: int, where: str) -> bytes:
        text = f"{self._name} was {where}".encode(errors="backslashreplace")
        self._marks.describe(self._block, first, rows, text, may_skip=self._may_skip)
        return text

    def _check_crashes(self, first: int, rows: int, text: bytes) -> None:
        """Raise CrashedCall for a batch that must be split, or for a row that must be skipped."""
        crashes = [
            crash
            for crash in self._marks.crashes
            if crash.block == self._block and -rows < first - crash.first < crash.rows
        ]
        # If an earlier step is not deterministic, another row may have this index by now.
        own = [crash for crash in crashes if crash.rows > 1 or text.startswith(crash.text.encode())]
        is_confirmed = len(own) > 1 and own[-1].rows == 1
        if is_confirmed and rows == 1 and any(crash.reason == TIMED_OUT for crash in own):
            add_to_counter(name_timeout_counter(self._node.number, str(self._step)), 1)
        if is_confirmed and rows == 1 and self._evidence is not None:
            self._evidence.count_skipped(1)
        if is_confirmed or (rows > 1 and not all(map(self._is_explained, crashes))):
            error = CrashedCall(f"{crashes[-1].reason} in {self._name}")
            blame_record(error, is_bad_record=True)
            raise error

    def _is_explained(self, batch: MarkedCall) -> bool:
        """Return True if a batch's crash was traced to a row, so its other rows can share calls."""
        return batch.rows > 1 and any(
            (crash.block, crash.rows) == (batch.block, 1)
            and batch.first <= crash.first < batch.first + batch.rows
            for crash in self._marks.crashes
        )

    def _iterate(self, results: Iterator[Any]) -> Iterator[Any]:
        while (result := self._run(next, results, _END)) is not _END:
            yield result
        self._note_success()


def _get_first_values(batch: pa.Table) -> dict[str, Any]:
    names = (
        field.name
        for field in batch.schema
        if pa.types.is_string(field.type) or pa.types.is_integer(field.type)
    )
    return {name: batch[name][0].as_py() for name in islice(names, FIELDS_MAX)}


def _summarize(row: Any) -> str:
    fields = row.items() if type(row) is dict else [("value", row)]
    shown = (
        f"{name}={_shorten(str(name), value)!r}" if type(value) is str else f"{name}={value}"
        for name, value in fields
        if type(value) is str or (type(value) is int and value.bit_length() <= 64)
    )
    return ", ".join(islice(shown, FIELDS_MAX))


def _shorten(name: str, value: str) -> str:
    """Return the start of a value, without any credential that the node could not mask later."""
    if is_sensitive_name(name):
        return MASK
    value = Mask.current.apply(value)
    if len(value) <= FIELD_CHARACTERS_MAX:
        return value
    return _CUT_URL.sub(MASK, value[:FIELD_CHARACTERS_MAX])
