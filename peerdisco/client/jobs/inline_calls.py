"""Enforces call limits, such as rate limits, for tasks that run in the client's process."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from peerdisco.client.errors import BadJob
from peerdisco.messages import JobSpec
from peerdisco.node.coordination.limits.gate import Gate
from peerdisco.program.per_process import Objects
from peerdisco.spec.calls.call_limits import CallCounts, CallGrant, CallRequest
from peerdisco.spec.running_task import CallHost
from peerdisco.worker.process.event_loop import EventLoop


class InlineCalls:
    """Enforces call limits for tasks that run in the client's process, one at a time.

    On a cluster, the job's coordinator grants the calls instead.
    """

    def __init__(self, spec: JobSpec) -> None:
        self._gates = {
            step: Gate(limits, CallCounts(step), time.monotonic(), is_successor=False)
            for step, limits in spec.calls.items()
        }

    @contextmanager
    def task(self) -> Iterator[CallHost]:
        """Provide an event loop for one task, for the duration of a `with` block.

        Afterwards, the loop and the `per_process` objects are closed.
        """
        loop = EventLoop(self._ask)
        try:
            yield loop
        finally:
            loop.close(Objects.current.all() if Objects.current else ())
            for gate in self._gates.values():
                gate.accounts.clear()

    def _ask(self, request: CallRequest) -> CallGrant:
        gate = self._gates[request.step]
        if gate.limits.remember:
            raise BadJob(
                "remember= works only on a cluster, so an inline job would pay for all calls "
                "again. Run the query on a cluster, or remove remember="
            )
        grant = gate.grant(0, request, request.waiting, time.monotonic())
        if request.is_stuck and grant.is_spent and not request.in_flight:
            raise BadJob(f"{gate.limits.function} has reached max_calls={gate.limits.max_calls:,}")
        return grant
