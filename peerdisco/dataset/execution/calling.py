"""Runs a `map`, `flat_map` or `filter` whose calls have limits; `worker/calls/` makes them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import chain, islice
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.snapshot_records import copied
from peerdisco.dataset.plan.python_steps import Reject, RowFunction, listed_rows
from peerdisco.dataset.sql.engine import BATCH_ROWS
from peerdisco.functions import bad_records
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.calls.call import BadBatch, Call, Callee
from peerdisco.worker.calls.caller import Caller
from peerdisco.worker.calls.retries import RetryPolicy
from peerdisco.worker.failure import RETRIED, add_note, blame_record, is_transient
from peerdisco.worker.inputs.position import Place

RETRIES = 5
"""How often a call is retried after a transient error, if the job's `retries` do not say."""
PAUSES_S = (1.0, 3.0, 9.0, 27.0, 81.0)
"""Before these retries, which take the place of the task's; the last one repeats."""
OUTAGE = (
    "Other calls fail too, so this looks like an outage, an expired key or a used-up quota, "
    "and max_bad_records does not skip the row. Fix the cause, and run the query again with "
    "resume=. If the row is at fault, use `raise ValueError(...) from error` in the function."
)


class LimitedCalls:
    """Stands for a `RowFunction` in one task.

    Args:
        wanted: How many rows a limit after it takes; 0 without one.
        place: Says where in its file the row is that was read last.
        pin: Has errors name that place, though later rows were read; None ends that.
        ending: Lasts as long as the task.
    """

    def __init__(
        self,
        step: RowFunction,
        wanted: int,
        place: Callable[[], Place | None],
        pin: Callable[[Place | None], None],
        ending: ExitStack,
    ) -> None:
        self._step, self._wanted = step, wanted
        self._place, self._pin, self._ending = place, pin, ending

    def apply(self, rows: Iterable[Any], reject: Reject) -> Iterator[Any]:
        for row, value, is_good in self._outcomes(rows, reject):
            if self._step.method == "filter":
                yield from [row] * (is_good and bool(value))
            elif is_good:
                yield from [value] if self._step.method == "map" else listed_rows(value)

    def of_tables(
        self, tables: Iterable[Any], rows_of: Callable[[Any], Iterator[Any]], reject: Reject
    ) -> Iterator[pa.Table]:
        """Filter tables. The calls for one overlap with those for the next."""
        read: deque[pa.Table] = deque()

        def rows() -> Iterator[Any]:
            for table in filter(len, tables):
                read.append(table)
                yield from rows_of(table)

        verdicts = (is_good and bool(value) for _, value, is_good in self._outcomes(rows(), reject))
        for first in verdicts:
            count = min(len(read[0]), 1 if self._wanted else BATCH_ROWS)
            yield read[0][:count].filter(list(chain([first], islice(verdicts, count - 1))))
            read[0] = read[0][count:]
            if not len(read[0]):
                read.popleft()

    def _outcomes(self, rows: Iterable[Any], reject: Reject) -> Iterator[tuple[Any, Any, bool]]:
        """Yield each row with its value, and whether it has one."""
        facts, step = RUNNING.facts, self._step
        assert facts is not None
        limits = facts.calls[step.number]
        callee = Callee(
            step.function,
            RUNNING.call_host(),
            remembers=bool(limits.remember),
            lists=step.method == "flat_map",
            takes_batches=bool(limits.batch_size),
        )
        policy = RetryPolicy(
            retries=RETRIES if facts.retries is None else facts.retries,
            retry_on=facts.retry_on,
            pauses_s=PAUSES_S,
            skips_bad_records=bad_records.are_allowed(),
        )
        caller = Caller(callee, limits, policy, wanted=self._wanted)
        self._ending.callback(lambda: deque(caller.closing(), 0))
        for call in filter(None, caller.results(self._calls(rows))):
            row, place = call.context
            self._pin(place)
            try:
                value = call.result()
            except BadBatch as error:  # no row is to blame
                raise ValueError(str(error)) from None
            except Exception as error:
                if call.is_bad_record is not None:
                    blame_record(error, call.is_bad_record)
                if call.is_bad_record is False:
                    add_note(error, OUTAGE)
                if is_transient(error, facts.retry_on):
                    add_note(error, RETRIED)
                reject(error, row)
                yield row, None, False
            else:
                yield row, value, True
            self._pin(None)

    def _calls(self, rows: Iterable[Any]) -> Iterator[Call]:
        for row in rows:
            own = copied(row)  # the step before may change it while later rows are read
            yield Call(partial(copied, (own,)), (own, self._place()))
