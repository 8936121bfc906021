"""Finds the faults that gossip cannot see: a disk that takes no writes, and a blocked protocol.

Gossip uses UDP and never touches the disk, so an idle node with a broken disk or blocked TCP would
look healthy until it is needed. A node with blocked UDP would seem to leave and return for ever.
The probes only announce a fault (`status/faults.py`), and stop no node.

Faults are counted in rounds instead of seconds, so that a pause of this process is not mistaken for
a fault.
"""

import asyncio
import errno
import logging
from collections import deque
from collections.abc import Callable

from peerdisco.machine import Disk
from peerdisco.node.joining.identity import KEY_PATH
from peerdisco.node.joining.members import list_successors
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.peers import Peers
from peerdisco.node.runner.paths import PROBE, SEGMENTS, SPOOL
from peerdisco.node.status.facts import name_of
from peerdisco.node.status.faults import KEY, Findings
from peerdisco.spec.disk_space import NO_SPACE, margin_of
from peerdisco_common.background import background, both, loop_time
from peerdisco_common.codec import encode
from peerdisco_common.display import few
from peerdisco_dht.blobs import blob_store
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)

METHOD = "probe"
METADATA = "metadata"
FOLDERS = (METADATA, blob_store.BLOBS, blob_store.SPOOL, SPOOL, SEGMENTS)
"""Each folder may have its own mount, owner or quota."""
FULL_MARGINS = 2
"""With fewer free bytes than this many margins, the status reports a lack of space by itself."""
ROUND_S = 4.0
EPHEMERAL_PAUSE_S = 20.0
"""An ephemeral node pauses after a good round, because a cluster may have very many of them."""
TIMEOUT_S = 3.0
FAILED_ROUNDS_MIN = 3
"""A fault is announced after this many rounds, which is at most 15 seconds after it began."""
HUNG_ROUNDS_MIN = 10
"""A write that takes this many rounds is not merely slow, so running tasks are given up."""
PEERS_MAX = 4
"""A node probes one peer. After a failure it probes this many, to show which end is at fault."""
PADDING = bytes(9216)
"""The data of a probe exceeds a jumbo frame, because a wrong MTU drops only large packets."""
STALLED = "its disk does not complete writes"
STOPPED = "it stopped after an error of its disk"


class _NoDatagrams(OSError):
    """A peer has responded over TCP, but not over UDP."""


class Probes:
    """Probes this node's disk and its connections, and gossips the faults that last.

    Args:
        is_alone: Returns True while the cluster has only one storage node. Such a cluster promises
            no fault tolerance, so nothing is probed.
    """

    def __init__(
        self,
        disk: Disk,
        peers: Peers,
        reachability: Reachability,
        membership: Membership,
        is_alone: Callable[[], bool],
        *,
        is_ephemeral: bool,
    ) -> None:
        self._is_ephemeral = is_ephemeral
        self._reachability = reachability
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
                    self._membership.set_deaf(is_deaf=False)
                    await asyncio.sleep(ROUND_S)
                # A write to a hanging disk occupies a thread, so no second write is started.
                if write is None or write.done():
                    self._disk_fault = STALLED
                    write = spawn(self._probe_disk())
                self._rounds_without_write += 1
                await asyncio.gather(self._probe_peers(), asyncio.sleep(TIMEOUT_S))
                self._announce(self._collect_findings())
                await asyncio.sleep(ROUND_S - TIMEOUT_S)
                if self._is_ephemeral and not (self._rounds_without_write or self._unreached[-1]):
                    await asyncio.sleep(EPHEMERAL_PAUSE_S)

    def announce_failed_store(self) -> None:
        """Tell the other nodes that this node is stopping because of its disk."""
        self._announce(Findings(own=STOPPED))

    async def _probe_disk(self) -> None:
        folder = METADATA
        try:
            for folder in FOLDERS:
                # A write would create the data directory again if it had just been deleted.
                if await self._disk.size(KEY_PATH) is not None:
                    await self._write_file(folder)
        except OSError as error:
            if error.errno not in NO_SPACE or not await self._is_full():
                self._disk_fault = _describe_refusal(folder, error)
                return
        self._rounds_without_write = 0

    async def _write_file(self, folder: str) -> None:
        path = f"{folder}/{PROBE}/data"
        await self._disk.save(path, PADDING)
        if folder == METADATA:
            await self._disk.sync(path)
        await self._disk.remove_tree(f"{folder}/{PROBE}")

    async def _is_full(self) -> bool:
        """Return True if the disk lacks free bytes, and not inodes or a quota."""
        try:
            space = await self._disk.space()
        except OSError:
            return False
        return space.free_bytes < FULL_MARGINS * margin_of(space.total_bytes)

    async def _probe_peers(self) -> None:
        failed = self._unreached[-1] if self._unreached else {}
        successors = list_successors(self._membership, self._peers.me, PEERS_MAX if failed else 1)
        # Gossip often calls a peer with blocked UDP dead, so it is not always a successor.
        unheard = [peer for peer, error in failed.items() if isinstance(error, _NoDatagrams)]
        peers = list(dict.fromkeys((*unheard, *successors)))[:PEERS_MAX]
        errors = await asyncio.gather(*map(self._probe_peer, peers))
        outcomes = zip(peers, errors, strict=True)
        failures = {peer: error for peer, error in outcomes if error is not None}
        is_deaf = len(peers) > 1 and all(isinstance(error, _NoDatagrams) for error in errors)
        self._membership.set_deaf(is_deaf=is_deaf)
        # An ephemeral node blames no peer, or a blocked subnet could outvote the storage nodes.
        is_excused = self._is_ephemeral and len(failures) < len(peers)
        self._unreached.append({} if is_excused else failures)

    async def _probe_peer(self, peer: str) -> OSError | None:
        """Return the error with which a peer has failed its probe, or None."""
        addresses = list(filter(None, [self._membership.address_of(peer)]))
        error, is_heard = await both(
            lambda: self._probe_tcp(peer),
            lambda: self._reachability.reach(addresses, timeout=TIMEOUT_S, node=peer),
        )
        return error or (None if is_heard else _NoDatagrams("no response over UDP"))

    async def _probe_tcp(self, peer: str) -> OSError | None:
        deadline = loop_time() + TIMEOUT_S
        try:
            # A firewall may pass the existing connections, and still block every new connection.
            await self._peers.check_port(peer, timeout=TIMEOUT_S)
            await self._peers.call(peer, METHOD, PADDING, timeout=deadline - loop_time())
        except OSError as error:
            return error
        return None

    async def _on_probe(self, _peer: str, _padding: bytes) -> bytes:
        return b""

    def _collect_findings(self) -> Findings:
        own = self._disk_fault if self._rounds_without_write >= FAILED_ROUNDS_MIN else ""
        if own == STALLED and self._rounds_without_write >= HUNG_ROUNDS_MIN:
            return Findings(own, is_hung=True)
        if len(self._unreached) < FAILED_ROUNDS_MIN or not all(self._unreached):
            return Findings(own)
        # The further peers were not probed in the first of these rounds.
        *_, previous, last = self._unreached
        failed = [peer for peer in last if peer in previous]
        unheard = tuple(peer for peer in failed if isinstance(last[peer], _NoDatagrams))
        unreached = tuple(peer for peer in failed if peer not in unheard)
        if self._is_ephemeral and failed:
            names = few([*map(name_of, filter(None, map(self._membership.member, failed)))])
            return Findings(own or f"it cannot reach {names} over {'TCP' if unreached else 'UDP'}")
        return Findings(own, unreached, unheard)

    def _announce(self, findings: Findings) -> None:
        if findings == self._announced:
            return
        if findings.own and findings.own != self._announced.own:
            logger.warning("node_faulty cause=%r", findings.own)
        if self._announced.own and not findings.own:
            logger.info("node_mended cause=%r", self._announced.own)
        for peer in (*findings.unreached, *findings.unheard):
            if peer not in (*self._announced.unreached, *self._announced.unheard):
                logger.warning("peer_unreachable peer=%s error=%r", peer, self._unreached[-1][peer])
        self._announced = findings
        self._membership.set_metadata(KEY, encode(findings))


def _describe_refusal(folder: str, error: OSError) -> str:
    subject = "its disk" if folder == METADATA else f"its folder {folder}"
    cause = f"{subject} refuses writes: {error.strerror or type(error).__name__}"
    return f"{cause}; check the inodes with `df -i`" if error.errno == errno.ENOSPC else cause
