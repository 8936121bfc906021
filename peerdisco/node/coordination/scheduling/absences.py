"""`Absences`: a job with temporary results waits for their nodes, if no other can recompute. Pure.

That is so when the last node of the job's release is being upgraded. Starting the job again would
end the URLs of its results, although that node returns with them. Coordinators of 0.2.0 record the
loss of a node at once, even of their own as it stops. So a later one takes back what was *left
behind*, by events that all releases know: an attempt that succeeds with the earlier outputs.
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
    """Tracks since when the nodes that hold a job's outputs are absent, for one coordinator."""

    def __init__(self, draft: JobState, batcher: CommitBatcher, config: CoordinationConfig) -> None:
        self._draft, self._batcher, self._config = draft, batcher, config
        self._since: dict[str, float] = {}

    def note(self, present: Collection[str], now: float) -> None:
        draft = self._draft
        holders = (*draft.holders(), *(task.holder for task in self._left_behind().values()))
        absent = (node for node in holders if node not in present and draft.keeps_results)
        self._since = {node: self._since.get(node, now) for node in absent}

    def may_return(self, now: float) -> bool:
        """Whether the results are whole if absent nodes return, and none is overdue."""
        is_late = any(now >= at + self._config.holder_missing_s for at in self._since.values())
        if is_late or not (self._since and self._draft.keeps_results):
            return False
        last, left = len(self._draft.stages) - 1, self._left_behind()
        tasks = self._draft.stages[last].tasks
        return all(task.done or (last, number) in left for number, task in enumerate(tasks))

    def take_back(self, present: Collection[str], wall: float) -> Iterator[LogEvent]:
        """Yield events that restore the tasks of returned nodes; record each before the next.

        If the files are gone after all, their first reader reports that.
        """
        for key, task in sorted(self._left_behind().items()):
            if task.holder in present:
                attempt = self._batcher.next_attempt
                yield Assigned(*key, attempt, task.holder, wall)
                yield AttemptEnded(attempt, _outcome_of(task), wall)

    def _left_behind(self) -> dict[TaskKey, JobTask]:
        """The tasks that are to run again only because their node was lost, as they were before."""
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
