"""`ThrottledTasks`: tracks the tasks that are idle because of their job's call limits.

Pure: it does no I/O and reads no clock.

A dataset's task may wait for hours under a rate limit, and cannot return its rows to the job as a
map's task can. While it waits, other jobs may use its slots. It keeps its memory and GPUs.
"""

from __future__ import annotations

from peerdisco.spec.calls.call_limits import CallGrant, CallRequest
from peerdisco.spec.messages.task_messages import Assignment

THROTTLED_PER_SLOT = 3
"""How many throttled tasks may give up each slot. This bounds the number of processes."""
THROTTLED_S = 2.0
"""How long a task counts as throttled after the limits have last held it back."""


def is_held_back(request: CallRequest, grant: CallGrant) -> bool:
    """Return True if a task would start more calls, but the job's limits do not allow them."""
    if not request.waiting or request.in_flight >= max(1, grant.share):
        return False
    return grant.is_paused or grant.interval_s > 0 or not grant.share


class ThrottledTasks:
    """Tracks the attempts on one node that have freed their slots to wait for a rate limit.

    Attributes:
        slots: The total number of slots that these attempts have freed.
    """

    def __init__(self) -> None:
        self.slots = 0
        self._held_back_at: dict[tuple[str, int], float] = {}

    def add(self, task: Assignment, node_slots: int, now: float) -> bool:
        """Record that call limits are delaying an attempt.

        Returns True if the attempt gives up its slots as a result.
        """
        key = task.job, task.attempt
        is_new = key not in self._held_back_at
        if is_new:
            if self.slots + task.resources.slots > THROTTLED_PER_SLOT * node_slots:
                return False
            self.slots += task.resources.slots
        self._held_back_at[key] = now
        return is_new

    def has_recovered(self, task: Assignment, now: float) -> bool:
        """Return True if an attempt that freed its slots is no longer delayed by a rate limit."""
        return now - self._held_back_at.get((task.job, task.attempt), now) > THROTTLED_S

    def remove(self, task: Assignment) -> bool:
        """Let an attempt use its slots again, and return True if it was throttled."""
        if self._held_back_at.pop((task.job, task.attempt), None) is None:
            return False
        self.slots -= task.resources.slots
        return True
