"""`Absences`: waits for the nodes that hold a job's temporary results to return.

This matters when no other node can recompute the results, as when the last node of the job's
release is being upgraded. Restarting the job would invalidate the URLs of its results, although
that node will return with the files.

This module is pure.
"""

from collections.abc import Collection

from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.state import JobState


class Absences:
    """Tracks how long each node that holds a job's outputs has been absent."""

    def __init__(self, draft: JobState, config: CoordinationConfig) -> None:
        self._draft = draft
        self._config = config
        self._absent_since: dict[str, float] = {}

    def update(self, alive: Collection[str], now: float) -> None:
        """Start timing newly absent nodes that store outputs, and forget those that returned."""
        if not self._draft.keeps_results:
            self._absent_since = {}
            return
        absent = (node for node in self._draft.holders() if node not in alive)
        self._absent_since = {node: self._absent_since.get(node, now) for node in absent}

    def should_wait(self, now: float) -> bool:
        """Return True if waiting for the absent nodes would make the results complete again.

        Returns False once any of them has been absent for `holder_missing_s`.
        """
        if not self._absent_since or not self._draft.keeps_results:
            return False
        if now >= min(self._absent_since.values()) + self._config.holder_missing_s:
            return False
        return all(task.done for task in self._draft.stages[-1].tasks)
