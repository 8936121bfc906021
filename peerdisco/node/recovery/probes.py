"""Finds the faults that gossip cannot see: a disk that takes no writes, and blocked TCP.

Gossip uses UDP and never touches the disk, so an idle node with such a fault would look healthy
until it is needed. The probes only announce a fault (`status/faults.py`), and stop no node.

Faults are counted in rounds instead of seconds, so that a pause of this process is not mistaken for
a fault.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable

from peerdisco.machine import Disk
from peerdisco.node.joining.identity import KEY_PATH
from peerdisco.node.joining.members import list_successors
from peerdisco.node.peers import Peers
from peerdisco.node.status.faults import KEY, Findings
from peerdisco.spec.disk_space import NO_SPACE
from peerdisco_common.background import background
from peerdisco_common.codec import encode
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)

METHOD = "probe"
PROBE_PATH = "metadata/probe"
ROUND_S = 4.0
TIMEOUT_S = 3.0
FAILED_ROUNDS_MIN = 3
"""A fault is announced after this many rounds, which is at most 15 seconds after it began."""
PEERS_MAX = 4
"""A node probes one peer. After a failure it probes this many, to show which end is at fault."""
PADDING = bytes(9216)
"""The data of a probe exceeds a jumbo frame, because a wrong MTU drops only large packets."""
STALLED = "its disk does not complete writes"
STOPPED = "it stopped after an error of its disk"


class Probes:
    """Probes this node's disk and its TCP connections, and gossips the faults that last.

    Args:
        is_alone: Returns True while the cluster has only one storage node. Such a cluster promises
            no fault tolerance, so nothing is probed.
    """

    def __init__(
        self, disk: Disk, peers: Peers, membership: Membership, is_alone: Callable[[], bool]
    ) -> None:
        self._is_alone = is_alone
        self._disk = disk
        self._peers = peers
        self._membership = membership
        self._announced = Findings()
        self._disk_fault = ""
        self._rounds_without_write = 0
        self._unreached: deque[dict[str, OSError]] = deque(maxlen=FAILED_ROUNDS_MIN)
        """The peers that failed their probes in each of the last rounds, the newest round last."""
        peers.serve(METHOD, self._on_probe)

    async def run(self) -> None:
        """Probe until cancelled."""
        async with background() as spawn:
            write: asyncio.Future[None] | None = None
            while True:
                while self._is_alone():
                    self._announce(Findings())
                    await asyncio.sleep(ROUND_S)
                # A write to a hanging disk occupies a thread, so no second write is started.
                if write is None or write.done():
                    self._disk_fault = STALLED
                    write = spawn(self._probe_disk())
                self._rounds_without_write += 1
                await asyncio.gather(self._probe_peers(), asyncio.sleep(TIMEOUT_S))
                self._announce(self._collect_findings())
                await asyncio.sleep(ROUND_S - TIMEOUT_S)

    def announce_failed_store(self) -> None:
        """Tell the other nodes that this node is stopping because of its disk."""
        self._announce(Findings(disk=STOPPED))

    async def _probe_disk(self) -> None:
        try:
            # A write would create the data directory again if it had just been deleted.
            if await self._disk.size(KEY_PATH) is not None:
                await self._disk.save(PROBE_PATH, PADDING)
                await self._disk.sync(PROBE_PATH)
                await self._disk.remove(PROBE_PATH)
        except OSError as error:
            if error.errno not in NO_SPACE:  # The status reports a full disk separately.
                reason = error.strerror or type(error).__name__
                self._disk_fault = f"its disk refuses writes: {reason}"
                return
        self._rounds_without_write = 0

    async def _probe_peers(self) -> None:
        has_just_failed = bool(self._unreached and self._unreached[-1])
        count = PEERS_MAX if has_just_failed else 1
        peers = list_successors(self._membership, self._peers.me, count)
        errors = await asyncio.gather(*map(self._probe_peer, peers))
        outcomes = zip(peers, errors, strict=True)
        self._unreached.append({peer: error for peer, error in outcomes if error is not None})

    async def _probe_peer(self, peer: str) -> OSError | None:
        """Return the error with which a peer has failed its probe, or None."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + TIMEOUT_S
        try:
            # A firewall may pass the existing connections, and still block every new connection.
            await self._peers.check_port(peer, timeout=TIMEOUT_S)
            await self._peers.call(peer, METHOD, PADDING, timeout=deadline - loop.time())
        except OSError as error:
            return error
        return None

    async def _on_probe(self, _peer: str, _padding: bytes) -> bytes:
        return b""

    def _collect_findings(self) -> Findings:
        disk = self._disk_fault if self._rounds_without_write >= FAILED_ROUNDS_MIN else ""
        if len(self._unreached) < FAILED_ROUNDS_MIN or not all(self._unreached):
            return Findings(disk)
        # The further peers were not probed in the first of these rounds.
        *_, previous, last = self._unreached
        return Findings(disk, tuple(peer for peer in last if peer in previous))

    def _announce(self, findings: Findings) -> None:
        if findings == self._announced:
            return
        if findings.disk and findings.disk != self._announced.disk:
            logger.warning("disk_faulty cause=%r", findings.disk)
        for peer in findings.unreached:
            if peer not in self._announced.unreached:
                logger.warning("peer_unreachable peer=%s error=%r", peer, self._unreached[-1][peer])
        self._announced = findings
        self._membership.set_metadata(KEY, encode(findings))
