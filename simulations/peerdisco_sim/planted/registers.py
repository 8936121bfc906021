"""Planted bugs in the replicated key-value entries (registers) for tags and job records."""

import asyncio
from collections.abc import Mapping, Sequence

from peerdisco.node.recovery import rollback
from peerdisco.node.recovery.counters import Counter
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import Write
from peerdisco_dht.registers import acceptor, quorum, router, value
from peerdisco_dht.registers.messages import (
    Accept,
    AcceptorResponse,
    AcceptorRow,
    Peek,
    RegisterValue,
)
from peerdisco_dht.registers.rows import AcceptorRows
from peerdisco_sim.campaign.swarm import with_restored_disk, with_tombstones
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focus_schedule, put, replaces, with_work
from peerdisco_sim.run.schedule import Schedule, Value


@bug("B5", "R7", schedule=with_work("tags"))
def stale_read() -> None:
    """Plant a bug that reads a tag from one replica instead of a majority."""

    @replaces(router.Router, "read")
    async def read(self: router.Router, name: str) -> RegisterValue:
        sets = self._context.layouts.quorum_sets(partition_of_name(name))
        try:
            held = await self._acceptors.peek(sets, Peek(name))
        except StaleEpoch as error:
            raise Unavailable("the layout is changing") from error
        if not held:
            raise Unavailable(f"no replica of {name} responds")
        return router._decode(name, held[min(held)].value)


@bug("B5", "R7", "B1", "J5", schedule=with_work("tags"))
def lost_append() -> None:
    """Plant a bug that makes a Paxos proposer adopt an arbitrary value instead of the newest."""

    @replaces(quorum, "find_newest")
    def newest(responses: Mapping[str, AcceptorResponse]) -> AcceptorResponse:
        return responses[min(responses)]


@bug("B5", "R8", schedule=with_work("tags"))
def no_deduplication() -> None:
    """Plant a bug that applies an append twice when it is retried after a lost response."""
    put(value, "_find_earlier_response", lambda _sessions, _operation: None)


@bug("T1", "B5", "R7", schedule=with_work("tags"))
def early_promise() -> None:
    """Plant a bug that makes a Paxos acceptor respond before its state is durable."""
    original = AcceptorRows._commit

    @replaces(AcceptorRows, "_commit")
    async def commit(self: AcceptorRows, writes: list[Write]) -> None:
        task = asyncio.get_running_loop().create_task(original(self, writes))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.sleep(0)


def _forgetful(seed: int) -> Schedule:
    work: dict[str, dict[str, Value]] = {"tombstones": {}}
    return with_tombstones(
        focus_schedule(seed, work=work, kinds=NO_FAULTS, nodes=4, duration_s=60.0)
    )


@bug("T3", "J16", schedule=_forgetful)
def revenant() -> None:
    """Plant a bug that lets a returning node keep key-value entries that others have deleted."""
    put(AcceptorRows, "is_outdated", False)


def _restoring(seed: int) -> Schedule:
    work: dict[str, dict[str, Value]] = {"tags": {}}
    return with_restored_disk(focus_schedule(seed, work=work, nodes=3, duration_s=14.0))


@bug("N9", "T1", "B5", "R", schedule=_restoring)
def restored_voter() -> None:
    """Plant a bug that counts only a node's starts, and misses a snapshot of a running node."""

    @replaces(rollback, "has_reached")
    def has_reached(history: Sequence[Counter], remembered: Counter) -> bool:
        return remembered.start <= history[-1].start


@bug(
    *("B5", "T1", "R7", "B1", "V3"),
    schedule=lambda seed: focus_schedule(seed, work={"tags": {}}, nodes=3, duration_s=20.0),
)
def canary() -> None:
    """Plant a bug that makes Paxos acceptors acknowledge writes without storing them.

    The bug is so obvious that every seed must find it.
    """

    @replaces(acceptor, "accept")
    def accept(row: AcceptorRow, request: Accept) -> tuple[AcceptorRow, AcceptorResponse]:
        return row, AcceptorResponse(
            granted=True, promised=max(request.ballot, request.upcoming), accepted=request.ballot
        )
