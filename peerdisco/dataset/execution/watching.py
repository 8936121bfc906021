"""Watches the calls of a user's function, so that a crash or a timeout can be traced to its row.

If a call of a parallel step ends its process and the job may skip bad records, the node runs the
task again with a list of such calls (`node/runner/crashes.py`). The rows of a listed batch are then
called one by one. A row that ends the process a second time becomes a bad record in the next run.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import islice
from typing import Any, ClassVar

import pyarrow as pa

from peerdisco.dataset.execution.row_counts import add_to_counter
from peerdisco.dataset.execution.row_places import RowPlaces
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.functions.bad_records import are_allowed
from peerdisco.functions.task import Task
from peerdisco.program.per_process import resolve_per_process
from peerdisco.spec.calls.call_marks import ROW_NUMBER, TIMED_OUT, MarkedCall
from peerdisco.spec.calls.timed_calls import name_success_counter, name_timeout_counter
from peerdisco.spec.reports.masking import Mask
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
    assert Task.unasked is not None
    limits = Task.unasked.calls.get(getattr(step, "number", 0))
    is_bound = limits is not None and (limits.concurrency or limits.rate)
    return not (step.parallel or step.is_serial or is_bound or step.method == "map_groups")


class Watch:
    """Marks the calls of one step in one task."""

    _warm_steps: ClassVar[set[tuple[str, int]]] = set()
    """The job and operator of each step with a timeout that has succeeded in this process."""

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
        assert Task.unasked is not None
        self._identity = Task.unasked.jobname, node.number
        self._may_skip = step.parallel is not None and are_allowed()
        self._function: Callable[[Any], Any] | None = None
        self._rows = 0

    def count_rows(self, rows: Iterable[Any]) -> Iterator[Any]:
        """Mark only the number of each row, which is cheap enough for the fastest functions."""
        source = self._places.describe_input()
        self._describe(0, 1, f"at row {ROW_NUMBER} of those that it received from {source}")
        assert Task.unasked is not None
        return self._marks.count(self._block, rows, is_last_try=Task.unasked.retries == 0)

    def wait_for_calls(self, results: Iterable[Any]) -> Iterator[Any]:
        """Mark only the step while the task waits for calls that other threads make."""
        self._may_skip = False
        self._describe(0, 0, f"at one of the rows from {self._places.describe_input()}")
        return self._iterate(iter(results))

    def call_with_row(self, row: Any) -> Any:
        """Call a row function."""
        self._rows += 1
        result = self._call([row], self._rows - 1, 1, _summarize(row))
        is_lazy = self._step.method == "flat_map" and isinstance(result, Iterator)
        return self._finish(result, is_lazy=is_lazy)

    def call_with_values(self, values: dict[str, Any]) -> Any:
        """Call a column function with the values of its input columns."""
        self._rows += 1
        result = self._call(values.values(), self._rows - 1, 1, _summarize(values))
        return self._finish(result, is_lazy=False)

    def call_with_batch(self, argument: Any, batch: pa.Table, first: int) -> Any:
        """Call a batch function. `first` is the index of the batch's first row."""
        self._places.begin_batch(self._node, first)
        values = _summarize(_get_first_values(batch)) if self._step.parallel else ""
        result = self._call([argument], first, len(batch), values)
        is_lazy = isinstance(result, Iterator) and not hasattr(result, "__arrow_c_stream__")
        return self._finish(result, is_lazy=is_lazy)

    def _call(self, arguments: Iterable[Any], first: int, rows: int, values: str) -> Any:
        if self._function is None:  # No row is to blame for a model that fails or is slow to load.
            self._function = resolve_per_process(self._step.function)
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
        return self._run(self._function, *arguments)

    def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        is_first = self._identity not in self._warm_steps
        return self._marks.run(
            self._block, self._timeout_s, function, *arguments, is_first=is_first
        )

    def _finish(self, result: Any, *, is_lazy: bool) -> Any:
        """Pass a call's result on. A call that returns an iterator succeeds only at its end."""
        if is_lazy:
            return self._iterate(result)
        self._note_success()
        return result

    def _note_success(self) -> None:
        if self._timeout_s:
            self._warm_steps.add(self._identity)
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
