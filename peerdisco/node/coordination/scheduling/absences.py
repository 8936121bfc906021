"""`Absences`: waits for the nodes that hold a job's temporary results to return.

This matters when no other node can recompute the results, as when the last node of the job's
release is being upgraded. Restarting the job would invalidate the URLs of its results, although
that node will return with the files.

A job's log may already record the loss of such a node, for example if all nodes were stopped for an
upgrade. The coordinator therefore restores the tasks that were *left behind*: it records a new
attempt that succeeds with the earlier outputs.

This module is pure.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from peerdisco.node.coordination.scheduling.commit_batcher import CommitBatcher
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.log_events import Assigned, AttemptEnded, LogEvent
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import JobTask, TaskKey
from peerdisco.spec.messages.task_messages import Finished


class Absences:
    """Tracks how long each node that holds a job's outputs has been absent."""

    def __init__(self, draft: JobState, batcher: CommitBatcher, config: CoordinationConfig) -> None:
        self._draft = draft
        self._batcher = batcher
        self._config = config
        self._absent_since: dict[str, float] = {}

    def update(self, alive: Collection[str], now: float) -> None:
        """Start timing newly absent nodes that store outputs, and forget those that returned."""
        if not self._draft.keeps_results:
            self._absent_since = {}
            return
        lost_holders = (task.holder for task in self._find_left_behind().values())
        absent = (node for node in (*self._draft.holders(), *lost_holders) if node not in alive)
        self._absent_since = {node: self._absent_since.get(node, now) for node in absent}

    def should_wait(self, now: float) -> bool:
        """Return True if waiting for the absent nodes would make the results complete again.

        Returns False once any of them has been absent for `holder_missing_s`.
        """
        if not self._absent_since or not self._draft.keeps_results:
            return False
        if now >= min(self._absent_since.values()) + self._config.holder_missing_s:
            return False
        last_stage = len(self._draft.stages) - 1
        left_behind = self._find_left_behind()
        tasks = enumerate(self._draft.stages[last_stage].tasks)
        return all(task.done or (last_stage, number) in left_behind for number, task in tasks)

    def restore_tasks(self, alive: Collection[str], wall: float) -> Iterator[LogEvent]:
        """Yield events that mark tasks as finished again, because their node has returned.

        The caller must record each event before taking the next, because each event uses the next
        attempt number. The tasks' output files are not checked here. If a file is gone, the first
        task that reads it reports the loss.
        """
        for (stage, number), task in sorted(self._find_left_behind().items()):
            if task.holder in alive:
                attempt = self._batcher.next_attempt
                yield Assigned(stage=stage, task=number, attempt=attempt, node=task.holder, at=wall)
                yield AttemptEnded(attempt=attempt, outcome=_rebuild_outcome(task), at=wall)

    def _find_left_behind(self) -> dict[TaskKey, JobTask]:
        """Find the tasks that must rerun only because their node was lost.

        Returns the state that each task had before the loss.
        """
        draft = self._draft
        if not draft.keeps_results or draft.wire >= self._config.wire:
            return {}
        left_behind = {}
        for key, earlier in draft.temporary.left_behind.items():
            task = draft.task(key)
            if not task.done and task.finished_version == earlier.finished_version:
                left_behind[key] = earlier
        return left_behind


def _rebuild_outcome(task: JobTask) -> Finished:
    return Finished(
        outputs=task.outputs,
        records_in=task.records_in,
        records_out=task.records_out,
        cpu_s=task.cpu_s,
        side_results=task.side_results,
        bytes_in=task.bytes_in,
    )
