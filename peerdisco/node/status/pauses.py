"""Pauses nodes, which then finish their running tasks but receive no new tasks.

A paused node saves its pause on disk, so the pause survives a restart. It also announces the pause
by gossip, so that every coordinator knows. An operator can send the request to any node.

A node also pauses itself after *faults* in many jobs. A fault is a task that has failed on this
node and then succeeded on another node, and the job's coordinator reports it. A bug in the user's
code fails everywhere, so it is never a fault. A problem that affects all machines must not stop the
whole cluster, so at most a third of the live nodes may pause themselves.
"""

import asyncio
import functools
import logging
from collections.abc import Callable, Sequence

from peerdisco.machine import Disk
from peerdisco.node.peers import Peers
from peerdisco.node.saved_files import read_saved
from peerdisco.node.status.facts import name_of
from peerdisco_common.background import loop_time
from peerdisco_common.codec import Message, decode, decode_or, encode
from peerdisco_common.display import few
from peerdisco_gossip import Member, Membership, MemberState

logger = logging.getLogger(__name__)

PATH = "identity/pause"
PAUSE_KEY = "pause"
PAUSE_METHOD = "node/pause"
FAULT_METHOD = "node/fault"
CALL_TIMEOUT_S = 5.0
GOSSIP_TIMEOUT_S = 2.0
"""How long a node waits until gossip confirms a change that it forwarded."""
CHECK_INTERVAL_S = 2.0
REASON_BYTES_MAX = 300
"""The reason for a pause is cut to this length, so that it fits into a gossip value."""
FAULTY_JOBS = 5
"""A node pauses itself after faults in this many consecutive jobs."""
FAULTS_SPAN_S = 60.0
"""A node pauses itself only if its faults span this long, since a disk may be full for a moment."""
FAULTS_S = 600.0
"""Faults older than this are forgotten."""
FAULTY_SHARE = 3
"""At most one in this many living nodes may pause itself."""
PAUSES_CACHED_MAX = 4096


class Pause(Message, frozen=True, array_like=True):
    """Records why and since when a node receives no new tasks.

    Attributes:
        at: The start of the pause, in seconds since the epoch.
        is_own: Whether the node paused itself.
        is_final: Whether the node is about to end, so that it cannot be resumed.
    """

    reason: str
    at: float
    is_own: bool = False
    is_final: bool = False


class PauseOrder(Message, frozen=True, array_like=True):
    """A request that a node stop accepting new tasks, or resume if the reason is empty."""

    reason: str


class Fault(Message, frozen=True, array_like=True):
    """Tells a node that a job's task failed on that node, but then succeeded on another node."""

    job: str


class Pauses:
    """Controls whether this node accepts new tasks, and forwards such requests to other nodes.

    Attributes:
        own: This node's pause, or None while the node accepts tasks.
    """

    def __init__(
        self,
        me: str,
        disk: Disk,
        peers: Peers,
        membership: Membership,
        wall_time: Callable[[], float],
    ) -> None:
        self._me = me
        self._disk = disk
        self._peers = peers
        self._membership = membership
        self._wall_time = wall_time
        self._callbacks: list[Callable[[], None]] = []
        self._faults: dict[str, float] = {}
        """The time of each job's first fault, since the last task that succeeded on this node."""
        self._saving = asyncio.Lock()
        self.own: Pause | None = None
        peers.serve(PAUSE_METHOD, self._on_order)
        peers.serve(FAULT_METHOD, self._on_fault)

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever this node pauses or resumes."""
        self._callbacks.append(callback)

    async def load(self) -> None:
        """Stop accepting tasks if this node was saved as paused before it restarted."""
        if pause := await read_saved(self._disk, PATH, Pause, logger, "pause_unreadable"):
            self._set_pause(pause)

    async def run(self) -> None:
        """Periodically make sure that not too many nodes have paused themselves.

        A node pauses itself when too many tasks fail on it.

        If too many do, and this node was among the last to pause itself, it accepts tasks again.
        This runs until it is cancelled.
        """
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            if self.own is not None and self.own.is_own and not self._may_pause_itself(self.own):
                logger.warning("resumed too many nodes have paused themselves")
                try:
                    await self._change(None)
                except OSError as error:
                    logger.warning("pause_not_removed path=%s error=%s", PATH, error)

    def close(self, reason: str) -> None:
        """Stop accepting tasks until the node restarts. An operator cannot end this pause."""
        logger.info("closing reason=%r", reason)
        self._set_pause(Pause(reason, self._wall_time(), is_final=True))

    def note_success(self) -> None:
        """Reset the record of task failures on this node, because a task has succeeded here."""
        self._faults.clear()

    async def order(self, node: str, reason: str) -> None:
        """Pause a node, or resume it if `reason` is empty, and wait for gossip to confirm it.

        Raises OSError if that node does not respond, or cannot save the change.
        """
        await self._peers.call(
            node, PAUSE_METHOD, encode(PauseOrder(reason)), timeout=CALL_TIMEOUT_S
        )
        await wait_for_gossip(lambda: self.is_paused(node) == bool(reason))

    def is_paused(self, node: str) -> bool:
        """Return True if a node is paused, according to the latest gossip."""
        if node == self._me:
            return self.own is not None
        member = self._membership.member(node)
        return member is not None and pause_of(member) is not None

    async def _on_order(self, _peer: str, body: bytes) -> bytes:
        reason = decode(body, PauseOrder).reason
        logger.info("pause_ordered reason=%r", reason)
        await self._change(Pause(_shorten(reason), self._wall_time()) if reason else None)
        return b""

    async def _on_fault(self, _peer: str, body: bytes) -> bytes:
        now = asyncio.get_running_loop().time()
        self._faults.setdefault(decode(body, Fault).job, now)
        self._faults = {job: at for job, at in self._faults.items() if now - at < FAULTS_S}
        spans_enough = now - min(self._faults.values()) >= FAULTS_SPAN_S
        if self.own is None and spans_enough and len(self._faults) >= FAULTY_JOBS:
            reason = f"tasks of {len(self._faults)} jobs failed here and succeeded on other nodes"
            self._faults.clear()
            await self._pause_myself(Pause(reason, self._wall_time(), is_own=True))
        return b""

    async def _pause_myself(self, pause: Pause) -> None:
        if not self._may_pause_itself(pause):
            logger.warning("not_paused reason=%r too few nodes would be left", pause.reason)
            return
        logger.warning("paused reason=%r `peerdisco nodes resume` ends it", pause.reason)
        try:
            await self._change(pause)
        except OSError as error:
            logger.warning("pause_not_saved path=%s error=%s", PATH, error)

    async def _change(self, pause: Pause | None) -> None:
        """Pause or resume this node at once, and then save the change. Raises OSError."""
        if pause is None and self.own is None:
            return
        if self.own is not None and self.own.is_final:
            raise OSError(f"the node takes no more tasks, since {self.own.reason}")
        self._set_pause(pause)
        async with self._saving:  # The last of several concurrent changes wins.
            if self.own is None:
                await self._disk.remove(PATH)
            elif not self.own.is_final:
                await self._disk.write(PATH, encode(self.own))

    def _set_pause(self, pause: Pause | None) -> None:
        self.own = pause
        self._membership.set_metadata(PAUSE_KEY, b"" if pause is None else encode(pause))
        for callback in self._callbacks:
            callback()

    def _may_pause_itself(self, mine: Pause) -> bool:
        """Return True if this node may stop accepting tasks because too many have failed here.

        It may not if a third of the live nodes did so earlier. All nodes sort these pauses in the
        same order, so they agree on which nodes must resume.
        """
        living = [
            member
            for member in self._membership.members()
            if member.state in (MemberState.ALIVE, MemberState.SUSPECT)
        ]
        if not any(member.id == self._me and member.is_ephemeral for member in living):
            living = [member for member in living if not member.is_ephemeral]
        others = [(pause_of(member), member.id) for member in living if member.id != self._me]
        earlier = [
            node
            for other, node in others
            if other is not None and other.is_own and (other.at, node) < (mine.at, self._me)
        ]
        return len(earlier) < len(living) // FAULTY_SHARE


async def wait_for_gossip(is_known: Callable[[], bool]) -> None:
    """Wait until `is_known` reports that gossip has delivered a change, or until a timeout."""
    deadline = loop_time() + GOSSIP_TIMEOUT_S
    while not is_known() and loop_time() < deadline:  # noqa: ASYNC110 - gossip sets no event
        await asyncio.sleep(CHECK_INTERVAL_S / 40)


def pause_of(member: Member) -> Pause | None:
    """Return why and since when a member refuses new tasks, or None if it accepts them."""
    return _decode_pause(member.metadata.get(PAUSE_KEY, b""))


@functools.lru_cache(PAUSES_CACHED_MAX)  # Pauses are read constantly.
def _decode_pause(value: bytes) -> Pause | None:
    # If a later release wrote the value, the node is still paused.
    unreadable = Pause("for a reason that this version cannot read", 0.0)
    return decode_or(value, Pause, unreadable) if value else None


def warn_of_paused_nodes(living: Sequence[Member]) -> tuple[str, ...]:
    """Return a tuple with a notice that names the paused nodes, or an empty tuple."""
    found = [(name_of(member), pause_of(member)) for member in living]
    names = [f"{name} ({pause.reason})" for name, pause in found if pause and not pause.is_final]
    if not names:
        return ()
    return (f"Paused nodes get no new tasks: {few(names)}. Run `peerdisco nodes resume NODE`.",)


def _shorten(reason: str) -> str:
    return reason.encode()[:REASON_BYTES_MAX].decode(errors="ignore")
