"""`SlotClaim`: a job's demand for a node's slots, which `slots.py` serves."""

import msgspec

from peerdisco.messages import Resources
from peerdisco.node.coordination.agent.headroom import Devices
from peerdisco.node.coordination.agent.turns import JobTurn
from peerdisco.node.coordination.scheduling.placement import ONE_SLOT

type Rank = tuple[float, int, int, float, str]
"""A claim's sort key: `Policy.place`, slots in use, position in `Turns`, submission time, name."""


class SlotClaim(msgspec.Struct, kw_only=True, eq=False):
    """A job's use of this node's slots, and its demand for more.

    A job has one claim for each distinct resource need among its tasks.

    Attributes:
        submitted: The timestamp of the job's submission.
        need: The resources that each of these tasks requires.
        is_nested: Whether the job was submitted by a task, which may be waiting for it.
        turn: The job's place and time slice in the node's round-robin order. All claims of a job
            share it.
        keeps_slot: Whether one task's resources stay reserved for the job's next stage.
        throttled: How many of the claim's attempts have given up their slots while call limits
            delay them. The ledger maintains this count.
        running: The claim's attempts on this node, with the GPUs of those that have begun.
        begun: How many of the attempts in `running` have begun. The ledger maintains this count.
        recent: The GPUs that the claim's attempts have used, most recently released first.
        asking: How many attempts the heartbeat in flight has requested.
        width: How many attempts are queued for one slot, to run in sequence.
        is_restoring: Whether the last attempt only restored stored outputs, so that its duration is
            not typical.
        has_work: Whether the job's coordinator may have tasks for another slot.
        may_ask: Whether the claim may request slots now.
        counted: How many of the claim's tasks `Shares` counts as running at the same time.
        seated: How many of the `counted` tasks fit on the node. Tasks that have already begun are
            included even if they do not fit.
        rank: The claim's sort key among the waiting claims, or None if it is not waiting.
        ticket: A sequence number that is assigned whenever the claim starts to wait.
    """

    name: str
    submitted: float
    priority: int = 0
    need: Resources = ONE_SLOT
    is_nested: bool = False
    turn: JobTurn = msgspec.field(default_factory=JobTurn)
    keeps_slot: bool = False
    throttled: int = 0
    running: dict[int, Devices] = msgspec.field(default_factory=dict)
    begun: int = 0
    recent: Devices = ()
    asking: int = 0
    width: int = 1
    is_restoring: bool = False
    has_work: bool = True
    may_ask: bool = True
    counted: int = 0
    seated: int = 0
    rank: Rank | None = None
    ticket: int = 0

    @property
    def tasks(self) -> int:
        """The number of tasks for which this job occupies or has requested resources.

        Up to `width` short attempts are queued for one slot, so every `width` attempts count as one
        task. A remainder of at most half of `width` is not counted. The job can then request more
        attempts before the slot's queue is empty.
        """
        return (len(self.running) + self.asking + (self.width - 1) // 2) // self.width

    @property
    def awaited_slots(self) -> int:
        """The slots that the job keeps or requests for known work, but does not use yet."""
        is_expecting = self.has_work or self.keeps_slot or len(self.running) > self.begun
        return max(0, self.seated - self.begun) * self.need.slots if is_expecting else 0

    def for_need(self, need: Resources) -> SlotClaim:
        """Return a new `SlotClaim` of this job, for tasks that require the resources `need`."""
        return SlotClaim(
            name=self.name,
            submitted=self.submitted,
            priority=self.priority,
            need=need,
            is_nested=self.is_nested,
            turn=self.turn,
        )
