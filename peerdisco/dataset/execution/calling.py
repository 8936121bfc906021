"""Execution of `map`, `flat_map` and `filter` steps with call limits, such as a rate limit.

This module connects a dataset task to `worker/calls/`, which schedules the calls.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import chain, islice
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataflow.snapshot_records import deep_copy
from peerdisco.dataset.plan.python_steps import Reject, RowFunction, check_flat_map_result
from peerdisco.dataset.sql.engine import BATCH_ROWS
from peerdisco.functions import bad_records
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.calls.call import BadBatch, Call, Callee
from peerdisco.worker.calls.caller import Caller
from peerdisco.worker.calls.retries import RetryPolicy
from peerdisco.worker.failure import RETRIED, add_note, blame_record, is_transient
from peerdisco.worker.inputs.position import Place

RETRIES = 5
"""The number of retries after a transient error, unless the job sets `retries`."""
PAUSES_S = (1.0, 3.0, 9.0, 27.0, 81.0)
"""The delay before each retry of a call, in seconds. The last delay repeats."""
OUTAGE = (
    "Other calls fail too, so this looks like an outage, an expired key or a used-up quota, "
    "and max_bad_records does not skip the row. Fix the cause, and run the query again with "
    "resume=. If the row is at fault, use `raise ValueError(...) from error` in the function."
)


class LimitedCalls:
    """Applies a row function within one task, subject to the function's call limits.

    Like `RowFunction`, it offers `apply` and `apply_each`, so the evaluator can use either class.

    Args:
        wanted: The number of rows that a following `limit` needs, or 0 if there is none.
        place: Returns the file position of the most recently read row.
        pin: Sets the position that errors report, or resets it when called with None. This is
            needed because rows are read ahead.
        ending: An exit stack that is closed when the task ends.
        watch: Passes the finished calls on, and marks the step while the task waits for them.
    """

    def __init__(
        self,
        step: RowFunction,
        wanted: int,
        place: Callable[[], Place | None],
        pin: Callable[[Place | None], None],
        ending: ExitStack,
        watch: Callable[[Iterable[Any]], Iterable[Any]],
    ) -> None:
        self._step = step
        self._wanted = wanted
        self._place = place
        self._pin = pin
        self._ending = ending
        self._watch = watch

    def apply(self, rows: Iterable[Any], reject: Reject) -> Iterator[Any]:
        return chain.from_iterable(self.apply_each(rows, reject))

    def apply_each(self, rows: Iterable[Any], reject: Reject) -> Iterator[Iterable[Any]]:
        """Yield the output rows of each input row in turn."""
        for row, value, succeeded in self._outcomes(rows, reject):
            if not succeeded:
                yield ()
            elif self._step.method == "filter":
                yield [row] if value else ()
            else:
                yield [value] if self._step.method == "map" else check_flat_map_result(value)

    def of_tables(
        self, tables: Iterable[Any], rows_of: Callable[[Any], Iterator[Any]], reject: Reject
    ) -> Iterator[pa.Table]:
        """Yield tables with only the rows that pass the user's filter function.

        Calls for the next table may start before the calls for the current table have finished.
        """
        pending: deque[pa.Table] = deque()

        def rows() -> Iterator[Any]:
            for table in filter(len, tables):
                pending.append(table)
                yield from rows_of(table)

        verdicts = (
            succeeded and bool(value) for _, value, succeeded in self._outcomes(rows(), reject)
        )
        for first in verdicts:
            count = min(len(pending[0]), 1 if self._wanted else BATCH_ROWS)
            yield filter_rows(pending[0][:count], list(chain([first], islice(verdicts, count - 1))))
            pending[0] = pending[0][count:]
            if not len(pending[0]):
                pending.popleft()

    def _outcomes(self, rows: Iterable[Any], reject: Reject) -> Iterator[tuple[Any, Any, bool]]:
        """Call the function on each row, and yield `(row, result, succeeded)` tuples."""
        facts = RUNNING.facts
        step = self._step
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
        for call in filter(None, self._watch(caller.results(self._calls(rows)))):
            row, place = call.context
            self._pin(place)
            try:
                value = call.result()
            except BadBatch as error:  # This is a bug in the function, not a bad record.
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
            # The previous step may mutate the row while later rows are being read.
            snapshot = deep_copy(row)
            yield Call(partial(deep_copy, (snapshot,)), (snapshot, self._place()))
