"""`CommitBatcher`: the events that a coordinator has decided, and when it commits them. Pure.

Most events are committed at once. Two kinds wait a moment, to share a commit with later ones:

- A success that nothing depends on yet. Its node keeps the report meanwhile.
- All of a new job, while its first coordinator runs it alone: that node *runs ahead* of the log,
  and a trivial job is committed once, together with its end. Nothing is acknowledged before that.

Part of `core.py`.
"""

from __future__ import annotations

from peerdisco.messages import Finished
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    CoordinatorElected,
    InputsListed,
    JobSubmitted,
    LinesPrinted,
    LogEvent,
    NodeChecked,
    StageOpened,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.wire_versions import Feature, supports

AHEAD_MAX = 16
"""Only attempts up to this number run ahead. They may never be committed, so later coordinators
skip these numbers: otherwise the report of one could be mistaken for that of another task."""
GATHERED_MAX = 128
"""This many events wait for no more, since voters apply a commit without a pause."""


class CommitBatcher:
    """The uncommitted events of a draft.

    Attributes:
        due_at: The latest time at which the events are committed; None without events.
        is_first: Whether the events are the first of the job's log.
    """

    def __init__(self, draft: JobState, config: CoordinationConfig) -> None:
        self._draft = draft
        self._config = config
        self._is_successor = bool(draft.coordinator)
        self._since: float | None = None
        self.events: list[LogEvent] = []
        self.due_at: float | None = None
        self.is_first = False

    @property
    def next_attempt(self) -> int:
        """A number that no attempt of the job has had."""
        skips = self._is_successor and supports(self._draft.wire, Feature.SMALL_JOBS)
        return max(self._draft.attempts_given, AHEAD_MAX if skips else 0) + 1

    def take_due(self, now: float) -> tuple[LogEvent, ...]:
        """Take the events to commit now; none while all of them may wait for more."""
        if not self.events:
            return ()
        self._since = now if self._since is None else self._since
        self.due_at = self._since + self._wait_s()
        if now < self.due_at:
            return ()
        events, self.events = tuple(self.events), []
        self._since, self.due_at, self.is_first = None, None, False
        return events

    def _wait_s(self) -> float:
        if self._draft.complete or len(self.events) >= GATHERED_MAX:
            return 0.0
        if self.is_first and self._runs_ahead():
            return self._config.run_ahead_s
        if self._draft.items is not None and not self.is_first:  # a client waits for each batch
            return 0.0
        return self._config.gather_s if all(map(_may_wait, reversed(self.events))) else 0.0

    def _runs_ahead(self) -> bool:
        """Whether only the coordinator's node has had attempts, and none has failed."""
        draft = self._draft
        if draft.spec is None or not supports(draft.wire, Feature.SMALL_JOBS) or not draft.attempts:
            return False
        if any(stage.concurrent for stage in draft.spec.stages):  # these read committed state
            return False
        if draft.with_side_results:  # side results are read from committed state, too
            return False
        return all(
            event.node == draft.coordinator and event.attempt <= AHEAD_MAX
            if isinstance(event, Assigned)
            else isinstance(event, JobSubmitted | InputsListed | StageOpened) or _may_wait(event)
            for event in self.events
        )


def _may_wait(event: LogEvent) -> bool:
    """Whether no work is lost if this event is never committed."""
    if isinstance(event, AttemptEnded):
        return isinstance(event.outcome, Finished)
    return isinstance(event, CoordinatorElected | LinesPrinted | NodeChecked)
