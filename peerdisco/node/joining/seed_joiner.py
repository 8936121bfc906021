"""Connects a node to its cluster when the node starts, and again after a network partition.

A *seed* is the address of any member. A new node must reach one of its seeds by both TCP and UDP
within `JOIN_TIMEOUT_S`, or else it stops and reports which address did not respond. A node that has
been a member before also knows the saved addresses of the other members. Such a node never gives
up, because after a power cut it may simply be the first node to return.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable

from peerdisco.errors import JoinFailed
from peerdisco.machine import Disk
from peerdisco.node.joining.forgotten import ForgottenAddresses
from peerdisco.node.joining.joining import JOIN_TIMEOUT_S
from peerdisco.node.joining.names import resolve_all
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.saved_files import read_saved
from peerdisco_common.addresses import Address, format_address, is_ip_address
from peerdisco_common.background import loop_time
from peerdisco_common.codec import BadMessage, Message, encode
from peerdisco_gossip import Membership, MemberState, addresses_in

logger = logging.getLogger(__name__)

ROSTER_PATH = "identity/roster"
SEEDS_PATH = "identity/seeds"
ROSTER_INTERVAL_S = 10.0
RETRY_S = 0.5
RETRY_ALONE_S = 2.0
"""How often a node without any live peer contacts its seeds again."""
MISSING_INTERVAL_S = 300.0
"""The longest interval between attempts to contact the seeds at which no live member is known."""
FORGOTTEN_INTERVAL_S = 60.0
"""How often a node that has live peers contacts the addresses of forgotten members."""
NO_LAYOUT_INTERVAL_S = 10.0
"""Replaces `MISSING_INTERVAL_S` for a node without a layout, whose peers may all be new too."""
UDP_TIMEOUT_S = 5.0


class Seeds(Message, frozen=True, array_like=True):
    """The seed addresses through which this node has joined its cluster, as saved on disk."""

    addresses: tuple[Address, ...]


class SeedJoiner:
    """Joins the cluster through seed addresses, and reconnects to it after a network partition.

    Attributes:
        knows_others: Whether this node has seed addresses or a saved member list. If so, it must
            not create a new cluster, even if no other node responds.
    """

    def __init__(self, disk: Disk, membership: Membership, reachability: Reachability) -> None:
        self._disk = disk
        self._membership = membership
        self._reachability = reachability
        self._seeds: tuple[Address, ...] = ()
        self._forgotten = ForgottenAddresses(disk, membership)
        self.knows_others = False
        self._has_logged_failure = False

    async def enter(self, seeds: tuple[Address, ...]) -> None:
        """Contact the cluster at startup. Raises JoinFailed if a new node cannot reach any seed."""
        saved = await _read_seeds(self._disk)
        await self._forgotten.load(await _read_member_addresses(self._disk))
        if await self._restore_members() or saved:
            self.knows_others = True
            await self._try_contact([*seeds, *saved])
        elif seeds:
            self.knows_others = True
            await self._join(seeds)
        if seeds and seeds != saved:
            await self._disk.write(SEEDS_PATH, encode(Seeds(seeds)))
        self._seeds = tuple(dict.fromkeys([*seeds, *saved]))

    async def run(self, has_layout: Callable[[], bool] = lambda: True) -> None:
        """Contact the seeds and forgotten members if this node may be cut off, until cancelled."""
        started_at = retried_at = updated_at = searched_at = loop_time()
        while True:
            await asyncio.sleep(RETRY_ALONE_S)
            if loop_time() - updated_at >= ROSTER_INTERVAL_S:
                updated_at = loop_time()
                await self._forgotten.update()
            is_alone = len(self._membership.alive()) == 1
            if is_alone or loop_time() - searched_at >= FORGOTTEN_INTERVAL_S:
                searched_at = loop_time()
                await self._contact_forgotten()
            interval_s = MISSING_INTERVAL_S if has_layout() else NO_LAYOUT_INTERVAL_S
            # If all nodes restart, they return one by one, and the saved member lists may lack
            # their addresses. The interval therefore starts short, and grows with the uptime.
            interval_s = min(interval_s, retried_at - started_at)
            if is_alone:
                await self._try_contact(list(self._seeds))
            elif loop_time() - retried_at >= interval_s:
                retried_at = loop_time()
                await self._try_contact(
                    [seed for seed in self._seeds if not self._has_living_member(seed)]
                )

    async def _contact_forgotten(self) -> None:
        """Contact all forgotten addresses at once, because most of them will never respond."""

        async def contact(address: Address) -> None:
            with contextlib.suppress(OSError):
                await self._membership.join([address])

        async with asyncio.TaskGroup() as tasks:
            for address in self._forgotten.addresses:
                tasks.create_task(contact(address))

    def _has_living_member(self, address: Address) -> bool:
        return any(
            member.address == address and member.state is MemberState.ALIVE
            for member in self._membership.members()
        )

    async def _join(self, seeds: tuple[Address, ...]) -> None:
        names = ", ".join(map(format_address, seeds))
        deadline = loop_time() + JOIN_TIMEOUT_S - UDP_TIMEOUT_S
        while (failure := await self._try_contact(list(seeds))) is not None:
            if loop_time() > deadline:
                raise JoinFailed(f"could not join: no TCP connection to {names} ({failure})")
            await asyncio.sleep(RETRY_S)
        if not await self._reachability.reach(list(seeds), timeout=UDP_TIMEOUT_S):
            raise build_udp_error(seeds)

    async def _try_contact(self, addresses: list[Address]) -> OSError | None:
        """Contact some addresses, and return the error if none of them responds."""
        if not addresses:
            return None
        try:
            await self._contact(addresses)
        except OSError as error:
            level = logging.DEBUG if self._has_logged_failure else logging.INFO
            logger.log(level, "join_failed error=%s", error)
            self._has_logged_failure = True
            return error
        self._has_logged_failure = False
        return None

    async def _contact(self, seeds: list[Address]) -> None:
        """Exchange member lists with a seed. Raises OSError if no seed responds.

        If the seeds include DNS names, all resolved addresses are contacted at once. Some of them
        may be stale, and others may belong to nodes that have not found each other yet.
        """
        if all(is_ip_address(host) for host, _ in seeds):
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
            raise OSError(
                "; ".join(failures)
                or "the seeds name only this node, so there is no other node to join"
            )

    async def _restore_members(self) -> bool:
        """Load the members that were saved before the restart, and return whether that worked."""
        if await self._disk.size(ROSTER_PATH) is None:
            return False
        try:
            self._membership.restore(await self._disk.read(ROSTER_PATH))
        except BadMessage as error:
            logger.warning("roster_unreadable path=%s error=%s", ROSTER_PATH, error)
            return False
        return True


async def _read_seeds(disk: Disk) -> tuple[Address, ...]:
    saved = await read_saved(disk, SEEDS_PATH, Seeds, logger, "seeds_unreadable")
    return saved.addresses if saved else ()


async def known_addresses(disk: Disk) -> list[Address]:
    """Return the saved addresses of the seeds and the other members. A new node has none."""
    return [*await _read_seeds(disk), *await _read_member_addresses(disk)]


async def _read_member_addresses(disk: Disk) -> list[Address]:
    if await disk.size(ROSTER_PATH) is not None:
        with contextlib.suppress(BadMessage):  # `SeedJoiner` logs the damaged roster
            return addresses_in(await disk.read(ROSTER_PATH))
    return []


def build_udp_error(addresses: tuple[Address, ...]) -> JoinFailed:
    """Return the error for seeds that accept TCP connections, but do not respond by UDP."""
    names = ", ".join(map(format_address, addresses))
    return JoinFailed(
        f"could not join: {names} accepts TCP, but no UDP packet came back within "
        f"{UDP_TIMEOUT_S:.0f} s. Open the port for UDP on both machines."
    )


async def keep_saving_members(disk: Disk, membership: Membership) -> None:
    """Save the member list periodically, so that a restarted node can find its cluster.

    A node that is alone saves nothing. The node can run without the file, so a failed write is only
    logged.
    """
    failed = False
    while True:
        await asyncio.sleep(ROSTER_INTERVAL_S)
        if len(membership.members()) == 1 == len(membership.known()):
            continue
        try:
            await disk.write(ROSTER_PATH, membership.encode_members())
            failed = False
        except OSError as error:
            if not failed:
                logger.warning("roster_not_saved path=%s error=%s", ROSTER_PATH, error)
            failed = True
