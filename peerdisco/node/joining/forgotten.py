"""Remembers the addresses that have dropped out of this node's member list.

Gossip forgets a dead member after a day. If a network partition lasts longer, the two sides would
never meet again unless a seed is on the other side, and a split cluster would stay unnoticed.
"""

import contextlib
import logging

from peerdisco.machine import Disk
from peerdisco.node.saved_files import read_saved
from peerdisco.node.status.facts import is_drained
from peerdisco_common.addresses import Address
from peerdisco_common.codec import encode
from peerdisco_gossip import Membership, MemberState, addresses_in

logger = logging.getLogger(__name__)

FORGOTTEN_PATH = "identity/forgotten"
ADDRESSES_MAX = 48


class ForgottenAddresses:
    """Tracks the addresses of forgotten members, and those from which a member has moved away.

    Members that have left, that were drained or that are ephemeral are not tracked. After a
    restart, a drained member that has stopped looks like any dead member, so it is tracked too.
    An address never expires, because an outage may last for any time.

    Attributes:
        addresses: The most recently forgotten addresses, the oldest first.
    """

    def __init__(self, disk: Disk, membership: Membership) -> None:
        self.addresses: tuple[Address, ...] = ()
        self._disk = disk
        self._membership = membership
        self._expected: list[Address] = []
        """The addresses of the members that were expected to stay, as of the last update."""
        self._saved: tuple[Address, ...] = ()

    async def load(self, expected: list[Address]) -> None:
        """Load the saved addresses. `expected` has those in the member list that was saved."""
        self._expected = expected
        self.addresses = self._saved = await read_forgotten(self._disk)

    async def update(self) -> None:
        """Compare the member list with that of the last update, and save any change."""
        listed = dict.fromkeys(addresses_in(self._membership.encode_members()))
        candidates = dict.fromkeys([*self.addresses, *self._expected])
        forgotten = [address for address in candidates if address not in listed]
        self.addresses = tuple(forgotten[-ADDRESSES_MAX:])
        leaving = {
            member.address
            for member in self._membership.members()
            if member.state is MemberState.LEFT or is_drained(member)
        }
        self._expected = [address for address in listed if address not in leaving]
        if self.addresses != self._saved:
            with contextlib.suppress(OSError):  # The next update tries again.
                await self._disk.write(FORGOTTEN_PATH, encode(self.addresses))
                self._saved = self.addresses


async def read_forgotten(disk: Disk) -> tuple[Address, ...]:
    """Return the forgotten addresses that a node has saved."""
    saved = await read_saved(
        disk, FORGOTTEN_PATH, tuple[Address, ...], logger, "forgotten_addresses_unreadable"
    )
    return saved or ()
