"""`Absences`: waits for the nodes that hold a job's temporary results to return.

This matters when no other node can recompute the results, as when the last node of the job's
release is being upgraded. Restarting the job would invalidate the URLs of its results, although
that node will return with the files.

A coordinator of release 0.2.0 records the loss of a node immediately, even the loss of its own node
as it shuts down. A later coordinator therefore restores the tasks that were *left behind*. It uses
only events that every release understands: it records a new attempt that succeeds with the earlier
outputs.

This module is pure.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from peerdisco.messages import Finished
from peerdisco.node.coordination.scheduling.batching import CommitBatcher
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.log_events import Assigned, AttemptEnded, LogEvent
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import JobTask, TaskKey


class Absences:
    """Tracks how long each node that holds a job's outputs has been absent."""

    def __init__(self, draft: JobState, batcher: CommitBatcher, config: CoordinationConfig) -> None:
        self._draft, self._batcher, self._config = draft, batcher, config
        self._since: dict[str, float] = {}

    def note(self, present: Collection[str], now: float) -> None:
        """Start timing the holders that are newly absent, and forget those that are back."""
        draft = self._draft
        holders = (*draft.holders(), *(task.holder for task in self._left_behind().values()))
        absent = (node for node in holders if node not in present and draft.keeps_results)
        self._since = {node: self._since.get(node, now) for node in absent}

    def may_return(self, now: float) -> bool:
        """Return True if waiting for the absent nodes would make the results complete again.

        Returns False once any of them has been absent for `holder_missing_s`.
        """
        is_late = any(now >= at + self._config.holder_missing_s for at in self._since.values())
        if is_late or not (self._since and self._draft.keeps_results):
            return False
        last, left = len(self._draft.stages) - 1, self._left_behind()
        tasks = self._draft.stages[last].tasks
        return all(task.done or (last, number) in left for number, task in enumerate(tasks))

    def take_back(self, present: Collection[str], wall: float) -> Iterator[LogEvent]:
        """Yield the events that restore the finished tasks of nodes that have returned.

        The caller must record each event before taking the next, so that every attempt receives a
        new number. The files are not checked here. If they are gone, their first reader reports it.
        """
        for key, task in sorted(self._left_behind().items()):
            if task.holder in present:
                attempt = self._batcher.next_attempt
                yield Assigned(*key, attempt, task.holder, wall)
                yield AttemptEnded(attempt, _outcome_of(task), wall)

    def _left_behind(self) -> dict[TaskKey, JobTask]:
        """Return the earlier state of tasks that must rerun only because their node was lost."""
        draft = self._draft
        if not draft.keeps_results or draft.wire >= self._config.wire:
            return {}
        return {
            key: before
            for key, before in draft.temporary.left_behind.items()
            if not (task := draft.task(key)).done
            and task.finished_version == before.finished_version
        }


def _outcome_of(task: JobTask) -> Finished:
    return Finished(
        task.outputs,
        task.records_in,
        task.records_out,
        task.cpu_s,
        side_results=task.side_results,
        bytes_in=task.bytes_in,
    )
