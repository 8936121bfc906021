"""`DiskSpace`: tracks the free space on a job's nodes, and chooses outputs to delete if it is low.

The outputs of stages before the last complete stage are only needed if later outputs are lost. They
can be *released*: they are marked as lost, so that they are recomputed on demand, and their nodes
delete them once that is committed.

Overlapping stages do not wait until they are complete. While a disk is short, the outputs that the
next stage has read are released, and `scheduling/pacing.py` holds back the tasks that write more.

A stage that a reader outside the job has asked for is never released. Otherwise, its outputs might
be deleted again each time before they are read. The coordinator uses this module, which is pure.
"""

import enum
import math
from collections import Counter
from collections.abc import Collection

from peerdisco.node.coordination.state.forecasts import SizeConfig, estimate_remaining_bytes
from peerdisco.node.coordination.state.log_events import ConsumedReleased, OutputsReleased
from peerdisco.node.coordination.state.overlap import is_costly, is_suspended
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.disk_space import says_no_space
from peerdisco.spec.messages.task_messages import Failed, Finished, Outcome

RELEASED_TASKS_MAX = 2000
"""The maximum number of tasks whose outputs are released in one turn."""
DELETING_S = 10.0
"""The time that nodes are given to delete released outputs and measure their free space again."""
ROOM_FACTOR = 2
"""A disk is short unless it has this many times as much room as overlapping stages use there.

Other jobs need room too, and the node's report may be some seconds old.
"""
RELEASE_DIVISOR = 8
"""A release must examine every task, so it waits until it frees this part of the stored outputs."""


class Room(enum.Enum):
    """How much space a node has for the outputs of overlapping stages."""

    AMPLE = "any task may start"
    SHORT = "tasks that read outputs go first"
    PROMISED = "the tasks that are running there need the rest"


class DiskSpace:
    """Tracks free disk space on a job's nodes, and chooses intermediate outputs to delete.

    This state is not replicated, so a new coordinator may order the same deletion again.
    """

    def __init__(self, draft: JobState, config: SizeConfig) -> None:
        self._draft = draft
        self._config = config
        self._usable_bytes: dict[str, int] = {}
        self._protected_stages: dict[int, None] = {}
        self._releases: dict[int, OutputsReleased] = {}
        """The latest release of each stage, unless one of its tasks has finished since."""
        self._released_at = float("-inf")
        self._was_full = False
        """True if an attempt has failed for lack of space since the last success."""
        self._stored: Counter[str] | None = None
        """For each node, the size of the outputs that could be released once they are read."""
        self._consumed = Counter[int]()
        """For each stage, how many bytes of those outputs were read since its last release."""

    @property
    def has_large_stage(self) -> bool:
        """True if some stage is expected to write at least `disk_bytes_min` bytes."""
        draft = self._draft
        bytes_min = self._config.disk_bytes_min
        return any(
            draft.totals(number).bytes_out * len(stage.tasks) >= bytes_min * max(1, stage.done)
            for number, stage in enumerate(draft.stages)
        )

    def on_heartbeat(self, node: str, usable_bytes: int) -> None:
        """Record a node's free space. A negative value means that it is unknown, and is ignored."""
        if usable_bytes >= 0:
            self._usable_bytes[node] = usable_bytes

    def on_attempt_ended(self, stage: int, outcome: Outcome, node: str = "") -> None:
        if isinstance(outcome, Finished):
            self._releases.pop(stage, None)
            self._was_full = False
            if self._is_transient(stage):
                size = sum(output.size for output in outcome.outputs)
                if self._stored is not None:
                    self._stored[node] += size
                if is_suspended(self._draft, stage + 1):
                    self._consumed[stage] += size
            if stage and self._is_transient(stage - 1):
                self._consumed[stage - 1] += outcome.bytes_in
        elif isinstance(outcome, Failed):
            self._was_full |= says_no_space(outcome.error.message)

    def measure_room(self, node: str) -> Room:
        """Compare a node's free space with what the job's overlapping stages write there."""
        draft = self._draft
        stages = (draft.attempts[number].stage for number in draft.attempts_on.get(node, ()))
        writing = map(draft.totals, filter(self._is_transient, stages))
        expected = sum(totals.bytes_out // max(1, totals.tasks) for totals in writing)
        room = self._usable_bytes.get(node, math.inf) / ROOM_FACTOR
        if expected > room > 0:
            return Room.PROMISED
        is_short = self._was_full or expected + self._measure_stored()[node] > room
        return Room.SHORT if is_short else Room.AMPLE

    def plan_consumed_releases(self, nodes: Collection[str], wall: float) -> list[ConsumedReleased]:
        """Return the events that delete the outputs that overlapping stages have read."""
        if not self._consumed or self._draft.has_final_totals:
            return []
        is_worthwhile = self._consumed.total() * RELEASE_DIVISOR >= self._measure_stored().total()
        if not is_worthwhile or all(self.measure_room(node) is Room.AMPLE for node in nodes):
            return []
        events = [ConsumedReleased(stage, wall) for stage in self._consumed]
        self._consumed.clear()
        self._stored = None
        return events

    def _measure_stored(self) -> Counter[str]:
        if self._stored is None:
            self._stored = Counter()
            for number in filter(self._is_transient, range(len(self._draft.stages))):
                for task in self._draft.stages[number].tasks:
                    self._stored[task.holder] += task.bytes_out * task.available
        return self._stored

    def _is_transient(self, stage: int) -> bool:
        """Return True if a stage's outputs may be released as soon as they have been read."""
        is_kept = stage in self._protected_stages or is_costly(self._draft, stage)
        has_reader = stage + 1 < len(self._draft.stages) and self._draft.overlaps(stage + 1)
        return has_reader and not is_kept

    def protect_stage(self, stage: int) -> None:
        """Protect a stage's outputs from being deleted to free disk space.

        This is needed when they are read from outside the job.
        """
        if 0 <= stage < len(self._draft.stages):
            self._protected_stages[stage] = None

    def estimate_usable_bytes(self, nodes: Collection[str], now: float) -> int | None:
        """Return the total free disk space of `nodes`, or None if it is unknown.

        A node that has not reported is assumed to have the average of the others. The result is
        also None shortly after nodes were told to delete outputs, because their reports are then
        outdated.
        """
        reported = [self._usable_bytes[node] for node in nodes if node in self._usable_bytes]
        if not reported or now < self._released_at + DELETING_S:
            return None
        return sum(reported) * len(nodes) // len(reported)

    def plan_release(
        self, nodes: Collection[str], replicas: int, now: float, wall: float
    ) -> OutputsReleased | None:
        """Return an event that frees disk space by giving up some intermediate outputs.

        Returns None if no outputs need to be deleted.
        """
        draft = self._draft
        # The first incomplete stage needs the outputs of the stage before it, even if it is only
        # recomputing lost outputs. Only stages before those two can be released.
        incomplete = (number for number, stage in enumerate(draft.stages) if not stage.complete)
        current_stage = next(incomplete, len(draft.stages))
        stage = next(filter(self._is_releasable, range(current_stage - 1)), None)
        if stage is None:
            return None
        previous = self._releases.get(stage)
        if previous is None and not self._is_space_short(current_stage, nodes, replicas):
            return None
        start = previous.stop if previous else 0
        self._releases[stage] = OutputsReleased(
            stage=stage,
            start=start,
            stop=start + RELEASED_TASKS_MAX,
            attempts=previous.attempts if previous else draft.attempts_given,
            at=wall,
        )
        self._released_at = now
        return self._releases[stage]

    def _is_releasable(self, stage: int) -> bool:
        """Return True if a stage's outputs may be deleted to free disk space.

        They must be large enough to be worth deleting, and not protected for a reader outside the
        job.
        """
        if self._draft.has_overlaps and is_costly(self._draft, stage) and not self._was_full:
            return False
        size = self._draft.totals(stage).bytes_out
        release = self._releases.get(stage)
        if release is not None and release.stop >= len(self._draft.stages[stage].tasks):
            return False
        return stage not in self._protected_stages and size >= max(1, self._config.disk_bytes_min)

    def _is_space_short(self, stage: int, nodes: Collection[str], replicas: int) -> bool:
        """Return True if the job is running out of disk space.

        That is the case if a task has failed on a full disk, or if some node has less free space
        than `stage` is expected to write there.
        """
        needed = self._estimate_bytes_per_node(stage, len(nodes), replicas)
        reported = (self._usable_bytes[node] for node in nodes if node in self._usable_bytes)
        return self._was_full or any(usable <= needed for usable in reported)

    def _estimate_bytes_per_node(self, stage: int, nodes: int, replicas: int) -> int:
        """Estimate how much more a stage will write on each node that receives its outputs."""
        draft = self._draft
        if stage >= len(draft.stages):
            return 0
        stage_state = draft.stages[stage]
        copies = replicas if draft.is_final(stage) else 1
        needed = estimate_remaining_bytes(draft, stage, replicas)
        if not stage_state.done:  # Assume that the stage writes as much as it reads.
            needed = draft.totals(stage - 1).bytes_out * copies
        unfinished = len(stage_state.tasks) - stage_state.done
        return needed // max(1, min(nodes, unfinished * copies))
