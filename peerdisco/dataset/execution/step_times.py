"""Measures the time of each step in a task, and notes which step has raised an exception.

A step pulls rows from its inputs, so their time is subtracted from its own. SQL steps that share a
statement cannot be told apart, and the last of them receives the time of all.
"""

from collections.abc import Callable, Container, Iterable, Iterator
from itertools import islice
from time import perf_counter
from typing import Any

from peerdisco.dataset.execution.row_counts import count_fact
from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import Tabulate
from peerdisco.spec.reports.counters import TIME
from peerdisco.spec.reports.timing import MICROSECONDS
from peerdisco.worker.failure import blame_steps

BLOCK_ROWS = 32_768
QUICK_ROW_S = 20e-6
PACE_FACTOR = 2
"""Reading the clock would slow down quick rows. After one timed block of such rows, a step's time
is extrapolated until the duration of a block differs by this factor.
"""
_END = object()


class StepTimes:
    """Divides the elapsed time of one task among its `running` operators."""

    def __init__(self, running: Container[Operator]) -> None:
        self._running = running
        self._spent_s: dict[Operator, list[float]] = {}
        """Each operator's time is in a list of one item, which is cheap to update for each row."""
        self._total_s = 0.0

    def measure(self, node: Operator, compute: Callable[[], Iterable[Any]]) -> Iterator[Any]:
        """Call `compute` and pass its items through. The time of both counts for `node`."""
        self._spent_s.setdefault(node, [0.0])
        if isinstance(node.step, Tabulate):  # It only converts the rows of the step before it.
            node = node.inputs[0]
            self._spent_s.setdefault(node, [0.0])
        [items] = self._pull(node, (compute() for _ in range(1)))
        return self._pull(node, items)

    def report(self) -> None:
        """Add the times to the task's counters."""
        for node, (seconds,) in self._spent_s.items():
            count_fact(node, TIME, max(1, int(seconds * MICROSECONDS)))

    def _pull(self, node: Operator, items: Iterable[Any]) -> Iterator[Any]:
        spent_s = self._spent_s[node]
        remaining = iter(items)
        count = BLOCK_ROWS
        row_s = timed_s = 0.0
        is_quick = False
        try:
            while count == BLOCK_ROWS:
                began, before_s, count = perf_counter(), spent_s[0], 0
                block = islice(remaining, BLOCK_ROWS)
                for item in block if is_quick else self._time_each(block, spent_s):
                    count += 1
                    yield item
                block_s = perf_counter() - began
                if is_quick:
                    spent_s[0] += count * row_s
                    self._total_s += count * row_s
                else:
                    row_s = (spent_s[0] - before_s) / BLOCK_ROWS
                    timed_s = block_s
                has_same_pace = timed_s / PACE_FACTOR <= block_s <= timed_s * PACE_FACTOR
                is_quick = has_same_pace and block_s < BLOCK_ROWS * QUICK_ROW_S
        except Exception as error:
            blame_steps(error, tuple(self._list_fused(node)))
            raise

    def _time_each(self, items: Iterator[Any], spent_s: list[float]) -> Iterator[Any]:
        while True:
            # This difference stands still while other operators run, as they add to the total.
            began = perf_counter() - self._total_s
            item = next(items, _END)
            total_s = perf_counter() - began
            spent_s[0] += total_s - self._total_s
            self._total_s = total_s
            if item is _END:
                return
            yield item

    def _list_fused(self, node: Operator) -> Iterator[int]:
        """Yield the numbers of an operator and of the operators that it computes itself."""
        if not isinstance(node.step, Exchange):
            yield node.number
        for child in node.inputs:
            if child in self._running and child not in self._spent_s:
                yield from self._list_fused(child)
