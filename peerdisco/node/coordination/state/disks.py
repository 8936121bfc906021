"""`Disks`: tracks the free space on a job's nodes, and chooses outputs to delete if it is low.

The outputs of stages before the last complete stage are only needed if later outputs are lost. They
can be *released*: they are marked as lost, so that they are recomputed on demand, and their nodes
delete them once that is committed.

A stage that a reader outside the job has asked for is never released. Otherwise, its outputs might
be deleted again each time before they are read. `scheduling/core.py` uses this module, which is
pure.
"""

from __future__ import annotations

from collections.abc import Collection

from peerdisco.messages import Failed, Finished, Outcome
from peerdisco.node.coordination.state.forecasts import SizeConfig, bytes_to_come
from peerdisco.node.coordination.state.log_events import OutputsReleased
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.disk_space import says_no_space

RELEASED_TASKS_MAX = 2000
"""The maximum number of tasks whose outputs are released in one turn."""
DELETING_S = 10.0
"""The time that nodes are given to delete released outputs and measure their free space again."""


class Disks:
    """One coordinator's view of disk space. It is not replicated, so releases may be repeated."""

    def __init__(self, draft: JobState, config: SizeConfig) -> None:
        self._draft = draft
        self._config = config
        self._usable: dict[str, int] = {}
        self._wanted: dict[int, None] = {}
        self._begun: dict[int, OutputsReleased] = {}
        """The latest release of each stage, unless one of its tasks has finished since."""
        self._released_at = float("-inf")
        self._was_full = False
        """True if an attempt has failed for lack of space since the last success."""

    @property
    def may_matter(self) -> bool:
        """True if some stage is expected to write at least `disk_bytes_min` bytes."""
        draft, least = self._draft, self._config.disk_bytes_min
        return any(
            draft.totals(number).bytes_out * len(stage.tasks) >= least * max(1, stage.done)
            for number, stage in enumerate(draft.stages)
        )

    def reported(self, node: str, usable_bytes: int) -> None:
        """Record a node's free space. A negative value means that it is unknown, and is ignored."""
        if usable_bytes >= 0:
            self._usable[node] = usable_bytes

    def ended(self, stage: int, outcome: Outcome) -> None:
        if isinstance(outcome, Finished):
            self._begun.pop(stage, None)
            self._was_full = False
        elif isinstance(outcome, Failed):
            self._was_full |= says_no_space(outcome.error.message)

    def wanted(self, stage: int) -> None:
        """Protect a stage's outputs from release, since a reader outside the job wants them."""
        if 0 <= stage < len(self._draft.stages):
            self._wanted[stage] = None

    def usable_bytes(self, able: Collection[str], now: float) -> int | None:
        """Return the total free space of the `able` nodes, or None if it is unknown.

        Nodes that have not reported are assumed to have the average of the others. Reports are not
        trusted shortly after a release, because the nodes may still be deleting.
        """
        known = [self._usable[node] for node in able if node in self._usable]
        if not known or now < self._released_at + DELETING_S:
            return None
        return sum(known) * len(able) // len(known)

    def release(
        self, able: Collection[str], replicas: int, now: float, wall: float
    ) -> OutputsReleased | None:
        """Return an event that releases the next outputs, or None if none need to be released."""
        draft = self._draft
        # The first incomplete stage needs the outputs of the stage before it, even if it is only
        # recomputing lost outputs. Only stages before those two can be released.
        unfinished = (number for number, stage in enumerate(draft.stages) if not stage.complete)
        running = next(unfinished, len(draft.stages))
        stage = next(filter(self._has_outputs, range(running - 1)), None)
        if stage is None:
            return None
        begun = self._begun.get(stage)
        if begun is None and not self._is_short(running, able, replicas):
            return None
        start, attempts = (begun.stop, begun.attempts) if begun else (0, draft.attempts_given)
        self._begun[stage] = OutputsReleased(
            stage, start, start + RELEASED_TASKS_MAX, attempts, wall
        )
        self._released_at = now
        return self._begun[stage]

    def _has_outputs(self, stage: int) -> bool:
        """Return True if a stage has outputs that are worth releasing and that no reader wants."""
        begun, size = self._begun.get(stage), self._draft.totals(stage).bytes_out
        if begun is not None and begun.stop >= len(self._draft.stages[stage].tasks):
            return False
        return stage not in self._wanted and size >= max(1, self._config.disk_bytes_min)

    def _is_short(self, stage: int, able: Collection[str], replicas: int) -> bool:
        """Return True if a disk was full, or a node lacks room for its part of a stage's output."""
        draft, share = self._draft, 0
        if stage < len(draft.stages):
            known, copies = draft.stages[stage], replicas if draft.is_final(stage) else 1
            needed = bytes_to_come(draft, stage, replicas)
            if not known.done:  # Assume that the stage writes as much as it reads.
                needed = draft.totals(stage - 1).bytes_out * copies
            share = needed // max(1, min(len(able), (len(known.tasks) - known.done) * copies))
        return self._was_full or any(self._usable.get(node, share + 1) <= share for node in able)
