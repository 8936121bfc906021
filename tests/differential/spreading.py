"""Makes inline tasks spread their calls at once, through a call job that runs in this process."""

import math
from concurrent.futures import Future
from contextlib import contextmanager
from unittest.mock import patch

from peerdisco.dataset.execution import remote_calls, spread_callee, spreading


class InlineCallJob:
    """Processes each row when it is submitted, and adds it to `sent`."""

    def __init__(self, sent, facts, order):
        self._sent = sent
        self._setup = remote_calls.set_up(facts.functions.options, order)

    def submit(self, row):
        self._sent.append(row)
        future = Future()
        future.set_result(remote_calls.process_row(self._setup, row))
        return future

    def finish(self):
        pass


@contextmanager
def eager_spreading(**limits):
    """Count every function without call limits as slow. Yields the rows that tasks have sent."""
    sent = []
    changes = {
        "WINDOW_S": 0,
        "ROW_S_MIN": 0,
        "START_S": -1e6,  # No setup is too long.
        "BYTES_PER_S": math.inf,
        "can_start_call_jobs": lambda: True,
        "count_slots": lambda *_: 2,
        "open_call_job": lambda facts, order, *_: InlineCallJob(sent, facts, order),
    }
    with (
        patch.multiple(spreading, **changes | limits),
        patch.object(spread_callee, "allow_spreading", lambda *arguments: arguments[-2]),
    ):
        yield sent
