"""How a node finds its cluster: by the given seeds, or the members it knew before its restart.

A node that was given seeds and has never been a member must reach one of them, by TCP and by UDP,
within `JOIN_TIMEOUT_S`, or it reports which address did not respond; a slow one gets longer. A node
that has been a member keeps trying for as long as it runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable

from peerdisco.errors import JoinFailed
from peerdisco.machine import Disk
from peerdisco.messages import Capacity
from peerdisco.node.joining.joining import JOIN_TIMEOUT_S
from peerdisco.node.joining.names import is_name, resolve_all
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.status.facts import FACTS_KEY, facts_of, has_vanished, is_permanent
from peerdisco.node.status.pauses import pause_of
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht import Layout, NodeState
from peerdisco_gossip import Member, MemberChanged, Membership, MemberState, addresses_in

logger = logging.getLogger(__name__)

ROSTER_PATH = "identity/roster"
SEEDS_PATH = "identity/seeds"
ROSTER_INTERVAL_S = 10.0
RETRY_S = 0.5
RETRY_ALONE_S = 2.0
"""How often an isolated node retries the addresses through which it joined."""
MISSING_INTERVAL_S = 300.0
"""How often a connected node retries seeds with no living member: a partition may have outlasted
its sides' memory of each other. DNS names are retried sooner after the start: when all nodes
restart at new addresses, DNS learns of them one by one."""
NO_LAYOUT_INTERVAL_S = 10.0
"""The same for a node without a layout: it may have met only nodes that are as new as itself."""

AWAY_S = 600.0
"""Nodes that are down for longer are not counted as members, unless they store data."""

UDP_TIMEOUT_S = 5.0


class Seeds(Message, frozen=True, array_like=True):
    """Addresses through which the cluster was joined."""

    addresses: tuple[Address, ...]


class Entrance:
    """Finds the cluster at the start, and again after a partition."""

    def __init__(self, disk: Disk, membership: Membership, reachability: Reachability) -> None:
        self._disk = disk
        self._membership = membership
        self._reachability = reachability
        self._seeds: tuple[Address, ...] = ()
        self.knows_others = False
        self._failed = False

    async def enter(self, seeds: tuple[Address, ...]) -> None:
        """Contact the cluster. Raises JoinFailed when a first join does not succeed."""
        known = await _read_seeds(self._disk)
        if await self._restore() or known:
            self.knows_others = True
            await self._try([*seeds, *known])
        elif seeds:
            self.knows_others = True
            await self._join(seeds)
        if seeds and seeds != known:
            await self._disk.write(SEEDS_PATH, encode(Seeds(seeds)))
        self._seeds = tuple(dict.fromkeys([*seeds, *known]))

    async def run(self, has_layout: Callable[[], bool] = lambda: True) -> None:
        """Reconnect to the cluster, or to the other side of a partition."""
        loop = asyncio.get_running_loop()
        started_at = missed_at = loop.time()
        while True:
            await asyncio.sleep(RETRY_ALONE_S)
            interval_s = MISSING_INTERVAL_S if has_layout() else NO_LAYOUT_INTERVAL_S
            if any(is_name(host) for host, _ in self._seeds):
                interval_s = min(interval_s, missed_at - started_at)
            if len(self._membership.alive()) == 1:
                await self._try(list(self._seeds))
            elif loop.time() - missed_at >= interval_s:
                missed_at = loop.time()
                await self._try([seed for seed in self._seeds if not self._has_living_member(seed)])

    def _has_living_member(self, address: Address) -> bool:
        return any(
            member.address == address and member.state is MemberState.ALIVE
            for member in self._membership.members()
        )

    async def _join(self, seeds: tuple[Address, ...]) -> None:
        names = ", ".join(map(format_address, seeds))
        loop = asyncio.get_running_loop()
        deadline = loop.time() + JOIN_TIMEOUT_S - UDP_TIMEOUT_S
        while (failure := await self._try(list(seeds))) is not None:
            if loop.time() > deadline:
                raise JoinFailed(f"could not join: no TCP connection to {names} ({failure})")
            await asyncio.sleep(RETRY_S)
        if not await self._reachability.reach(list(seeds), timeout=UDP_TIMEOUT_S):
            raise no_datagrams(seeds)

    async def _try(self, addresses: list[Address]) -> OSError | None:
        if not addresses:
            return None
        try:
            await self._contact(addresses)
        except OSError as error:
            level = logging.DEBUG if self._failed else logging.INFO
            logger.log(level, "join_failed error=%s", error)
            self._failed = True
            return error
        self._failed = False
        return None

    async def _contact(self, seeds: list[Address]) -> None:
        """Exchange views with a seed. Raises OSError if none responds.

        The addresses of names are tried all at once: some may be stale, and others may belong to
        nodes that have not found each other.
        """
        if not any(is_name(host) for host, _ in seeds):
            await self._membership.join(seeds)
            return
        addresses = await resolve_all(seeds)
        if not addresses:
            raise OSError(f"cannot resolve {', '.join(dict.fromkeys(host for host, _ in seeds))}")
        unmet = [address for address in addresses if not self._has_living_member(address)]
        failures: list[str] = []

        async def contact(address: Address) -> None:
            try:
                await self._membership.join([address])
            except OSError as error:
                failures.append(str(error))

        async with asyncio.TaskGroup() as tasks:
            for address in unmet:
                tasks.create_task(contact(address))
        if len(failures) == len(unmet) and len(self._membership.alive()) == 1:
            raise OSError("; ".join(failures) or "the seeds name only this node")

    async def _restore(self) -> bool:
        """Restore the members known before the restart; False if there were none."""
        if await self._disk.size(ROSTER_PATH) is None:
            return False
        try:
            self._membership.restore(await self._disk.read(ROSTER_PATH))
        except BadMessage as error:
            logger.warning("roster_unreadable path=%s error=%s", ROSTER_PATH, error)
            return False
        return True


async def _read_seeds(disk: Disk) -> tuple[Address, ...]:
    if await disk.size(SEEDS_PATH) is None:
        return ()
    try:
        return decode(await disk.read(SEEDS_PATH), Seeds).addresses
    except BadMessage as error:
        logger.warning("seeds_unreadable path=%s error=%s", SEEDS_PATH, error)
        return ()


async def known_addresses(disk: Disk) -> list[Address]:
    """Addresses of the cluster from before the restart; empty for a new node."""
    known = [*await _read_seeds(disk)]
    if await disk.size(ROSTER_PATH) is not None:
        with contextlib.suppress(BadMessage):  # `Entrance` logs the damaged roster
            known += addresses_in(await disk.read(ROSTER_PATH))
    return known


class ClusterMembers:
    """The members of the cluster as `coordination` sees them.

    They include all nodes that store data: a node that restarts while most others are down must not
    mistake the few that it has met for the whole cluster. Nodes that were removed, or that stored
    no data and are gone, are left out.
    """

    def __init__(
        self,
        membership: Membership,
        layout: Callable[[], Layout],
        name_of: Callable[[str], str] = str,
    ) -> None:
        self._membership = membership
        self._layout = layout
        self.name_of = name_of

    def alive(self) -> list[str]:
        """Sorted ids of the nodes that are alive or only suspected, this one included."""
        return self._membership.alive()

    def permanent(self) -> list[str]:
        """Sorted ids of the living nodes not known to be ephemeral, the only ones to know jobs."""
        return self._membership.permanent()

    def known(self) -> list[str]:
        """Sorted ids of all nodes of the cluster, including those that are down."""
        gone = dict.fromkeys(self.removed())
        known = [*self.recent(AWAY_S), *(node.id for node in self._layout().nodes)]
        return sorted({*self.alive(), *(node for node in known if node not in gone)})

    def without_ephemeral(self, nodes: Iterable[str]) -> list[str]:
        """Leave out the ephemeral nodes, which cannot vote. Rosters and layouts list none."""
        layout, found = self._layout(), ((one, self._membership.member(one)) for one in nodes)
        return [node for node, member in found if member is None or is_permanent(member, layout)]

    def recent(self, absent_s: float) -> list[str]:
        """Ids of the nodes that were alive within the last `absent_s` seconds."""
        return self._membership.known(absent_s)

    def removed(self) -> list[str]:
        """Ids of the nodes that have left, or that an operator has removed or given up."""
        members, layout = self._membership.members(), self._layout()
        left = [member.id for member in members if member.state is MemberState.LEFT]
        gone = [node.id for node in layout.nodes if node.state is NodeState.GONE]
        return [*left, *gone, *layout.lost]

    def zones(self) -> dict[str, str]:
        """The zone of each node that stores data; a node without one counts as its own zone."""
        nodes = self._layout().nodes
        return {node.id: node.zone or node.id for node in nodes if node.state is NodeState.UP}

    def group_size(self) -> int:
        """The voters with which a job survives as many lost nodes as the data does."""
        return self._layout().group_size

    def unfit(self, python: str) -> list[str]:
        """Ids of living nodes with another Python version; empty if that is all of them.

        If all differ, one must get the job to report why it cannot run. Unknown versions fit.
        """
        alive = self._membership.alive()
        versions = {node: _python_of(self._membership.member(node)) for node in alive}
        unfit = [node for node in alive if versions[node] not in ("", python)]
        return unfit if len(unfit) < len(alive) else []

    def capacities(self) -> dict[str, Capacity]:
        """What each node has announced for tasks, unless it is down for longer than AWAY_S."""
        members = map(self._membership.member, self._membership.known(absent_s=AWAY_S))
        facts = {member.id: member.metadata.get(FACTS_KEY) for member in members if member}
        return {node: facts_of(value).for_tasks for node, value in facts.items() if value}

    def paused(self) -> list[str]:
        """Ids of the living nodes that get no new tasks."""
        members = map(self._membership.member, self._membership.alive())
        return [member.id for member in members if member and pause_of(member)]

    def wires(self) -> dict[str, tuple[int, int]]:
        """The lowest and the highest wire version of each node that has announced them.

        Nodes that have been down for longer than AWAY_S do not count, nor ephemeral ones that are
        down: no job waits for them.
        """
        members = map(self._membership.member, self._membership.known(absent_s=AWAY_S))
        awaited = (one for one in members if one and not has_vanished(one))
        facts = {member.id: member.metadata.get(FACTS_KEY) for member in awaited}
        return {node: facts_of(value).wire for node, value in facts.items() if value}

    def subscribe(self, callback: Callable[[object], None]) -> None:
        """Call back whenever a member joins, is suspected, dies or leaves.

        Changes of load, which are frequent, are ignored.
        """

        def notice(change: MemberChanged) -> None:
            if change.member.state is not change.previous:
                callback(change)

        self._membership.subscribe(notice)


class PermanentMembers:
    """The members without ephemeral nodes, whose cached blobs the storage must not count."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership

    def alive(self) -> list[str]:
        """Sorted ids of the nodes that are alive or only suspected."""
        return self._membership.permanent()

    def address_of(self, node: str) -> Address | None:
        return self._membership.address_of(node)


def _python_of(member: Member | None) -> str:
    return "" if member is None else facts_of(member.metadata.get(FACTS_KEY)).python


def no_datagrams(addresses: tuple[Address, ...]) -> JoinFailed:
    """The error for a port that is open for TCP but not for UDP."""
    names = ", ".join(map(format_address, addresses))
    return JoinFailed(
        f"could not join: {names} accepts TCP, but no UDP packet came back within "
        f"{UDP_TIMEOUT_S:.0f} s. Open the port for UDP on both machines."
    )


async def keep_roster(disk: Disk, membership: Membership) -> None:
    """Save the members for the next start, as long as there are others.

    The file is optional, so a failed write is only logged, once.
    """
    failed = False
    while True:
        await asyncio.sleep(ROSTER_INTERVAL_S)
        if len(membership.members()) == 1 == len(membership.known()):
            continue
        try:
            await disk.write(ROSTER_PATH, membership.roster())
            failed = False
        except OSError as error:
            if not failed:
                logger.warning("roster_not_saved path=%s error=%s", ROSTER_PATH, error)
            failed = True
