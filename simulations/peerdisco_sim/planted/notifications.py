"""Planted bugs that lose or duplicate webhook notifications."""

from contextlib import suppress

from msgspec.structs import replace

from peerdisco.messages import WIRE
from peerdisco.node.notifications.core import State
from peerdisco.node.notifications.notifier import Notifier
from peerdisco.node.notifications.posting import NotDelivered
from peerdisco.node.notifications.sender import Sender
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focus_schedule, replaces
from peerdisco_sim.run.schedule import Fault, Schedule


def _with_partition(seed: int) -> Schedule:
    """Build a schedule that isolates the node that sends notifications.

    The isolation lasts until another node takes over that role.
    """
    return focus_schedule(
        seed,
        work={"notifications": {"period_s": 2}},
        kinds=NO_FAULTS,
        faults=(Fault(8.0, "partition", "n1", {"for_s": 12.0, "clients": True}),),
        knobs={"coordination.wire": WIRE, "notifications.check_interval_s": 1.0},
        network={},
        nodes=3,
        duration_s=22.0,
    )


@bug("H1", schedule=_with_partition)
def removed_before_delivery() -> None:
    """Plant a bug that removes a message from the outbox before its delivery has succeeded."""
    original = Sender.send_waiting

    @replaces(Sender, "send_waiting")
    async def send_waiting(self: Sender, now: float) -> bool:
        for report in (state := await self._store.read()).outbox.waiting[:1]:
            await self._note_delivery(report, now)
            with suppress(NotDelivered):
                await self.send(state, report)
        return await original(self, now)


@bug("H2", schedule=_with_partition)
def cursors_kept_in_memory() -> None:
    """Plant a bug that does not store which scheduled runs were already reported.

    A node that takes over the notifications therefore reports old runs again.
    """
    original = Notifier._observe

    @replaces(Notifier, "_observe")
    async def observe(self: Notifier, state: State) -> State:
        if state.webhook is None:
            return state
        new = await original(self, replace(state, cursors=vars(self).get("cursors", {})))
        vars(self)["cursors"] = new.cursors
        return new
