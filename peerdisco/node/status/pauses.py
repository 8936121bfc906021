"""Paused nodes: they finish their tasks and get no new ones, until an operator resumes them.

Each node keeps its own pause on its disk, so that it holds across restarts, and announces it in its
gossip metadata, so that all nodes know of it. Any node forwards the request of an operator.

A node also pauses itself when it fails the tasks of many jobs. A fault is a task that failed here
and succeeded elsewhere, which the job's coordinator reports; a failure of the user's code, or of a
server that all nodes need, does not count. Since a fault of all machines must not stop the cluster,
only a third of the living nodes may pause themselves; the others resume.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Callable, Sequence

from peerdisco.machine import Disk
from peerdisco.node.peers import Peers
from peerdisco.node.status.facts import name_of
from peerdisco_common.codec import BadMessage, Message, decode, encode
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
"""The longest reason of a pause; it has to fit into a metadata value of gossip."""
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
    """Why and since when a node gets no new tasks.

    Attributes:
        at: Wall time.
        is_own: Whether the node paused itself.
        is_final: Whether the node is about to end, so that it cannot be resumed.
    """

    reason: str
    at: float
    is_own: bool = False
    is_final: bool = False


class PauseOrder(Message, frozen=True, array_like=True):
    """Asks a node to pause, or to resume if the reason is empty."""

    reason: str


class Fault(Message, frozen=True, array_like=True):
    """Notifies a node that a task of this job failed there and succeeded elsewhere."""

    job: str


class Pauses:
    """This node's pause, and what is known of the others'.

    Attributes:
        own: This node's pause; None while it takes tasks.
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
        """The jobs with a fault since the last task that succeeded here, and its time."""
        self._saving = asyncio.Lock()
        self.own: Pause | None = None
        peers.serve(PAUSE_METHOD, self._on_order)
        peers.serve(FAULT_METHOD, self._on_fault)

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Call back whenever this node pauses or resumes."""
        self._callbacks.append(callback)

    async def load(self) -> None:
        """Continue a pause from before the restart."""
        if await self._disk.size(PATH) is None:
            return
        try:
            self._become(decode(await self._disk.read(PATH), Pause))
        except BadMessage as error:
            logger.warning("pause_unreadable path=%s error=%s", PATH, error)

    async def run(self) -> None:
        """Resume when too many nodes have paused themselves."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            if self.own is not None and self.own.is_own and not self._may_stay(self.own):
                logger.warning("resumed too many nodes have paused themselves")
                try:
                    await self._change(None)
                except OSError as error:
                    logger.warning("pause_not_removed path=%s error=%s", PATH, error)

    def close(self, reason: str) -> None:
        """Take no new tasks until the node restarts."""
        logger.info("closing reason=%r", reason)
        self._become(Pause(reason, self._wall_time(), is_final=True))

    def did_well(self) -> None:
        """Forget earlier faults, since a task has succeeded on this node."""
        self._faults.clear()

    async def order(self, node: str, reason: str) -> None:
        """Pause a node, or resume it if `reason` is empty, and wait for gossip to confirm it.

        Raises OSError: the node did not respond, or cannot save it.
        """
        await self._peers.call(
            node, PAUSE_METHOD, encode(PauseOrder(reason)), timeout=CALL_TIMEOUT_S
        )
        await gossiped(lambda: self.is_paused(node) == bool(reason))

    def is_paused(self, node: str) -> bool:
        """Whether a node takes no new tasks, as far as this one knows."""
        if node == self._me:
            return self.own is not None
        member = self._membership.member(node)
        return member is not None and pause_of(member) is not None

    async def _on_order(self, _peer: str, body: bytes) -> bytes:
        reason = decode(body, PauseOrder).reason
        logger.info("pause_ordered reason=%r", reason)
        await self._change(Pause(_cut(reason), self._wall_time()) if reason else None)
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
        if not self._may_stay(pause):
            logger.warning("not_paused reason=%r too few nodes would be left", pause.reason)
            return
        logger.warning("paused reason=%r `peerdisco nodes resume` ends it", pause.reason)
        try:
            await self._change(pause)
        except OSError as error:
            logger.warning("pause_not_saved path=%s error=%s", PATH, error)

    async def _change(self, pause: Pause | None) -> None:
        """Pause or resume at once, and save that. Raises OSError if it cannot be saved."""
        if pause is None and self.own is None:
            return
        if self.own is not None and self.own.is_final:
            raise OSError(f"it takes no more tasks, since {self.own.reason}")
        self._become(pause)
        async with self._saving:  # of concurrent changes, the last one wins
            if self.own is None:
                await self._disk.remove(PATH)
            elif not self.own.is_final:
                await self._disk.write(PATH, encode(self.own))

    def _become(self, pause: Pause | None) -> None:
        self.own = pause
        self._membership.set_metadata(PAUSE_KEY, b"" if pause is None else encode(pause))
        for callback in self._callbacks:
            callback()

    def _may_stay(self, mine: Pause) -> bool:
        """Whether this node may pause itself: only the earliest third of the nodes may."""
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


async def gossiped(is_known: Callable[[], bool]) -> None:
    """Wait up to GOSSIP_TIMEOUT_S until gossip confirms a change that this node forwarded."""
    deadline = asyncio.get_running_loop().time() + GOSSIP_TIMEOUT_S
    while not is_known():
        if asyncio.get_running_loop().time() >= deadline:
            return
        await asyncio.sleep(CHECK_INTERVAL_S / 40)


def pause_of(member: Member) -> Pause | None:
    """The pause that a member announces; None while it takes tasks."""
    return _decoded(member.metadata.get(PAUSE_KEY, b""))


@functools.lru_cache(PAUSES_CACHED_MAX)  # pauses are read all the time
def _decoded(value: bytes) -> Pause | None:
    try:
        return decode(value, Pause) if value else None
    except BadMessage:  # from a later version: the node is paused all the same
        return Pause("for a reason that this version cannot read", 0.0)


def paused(living: Sequence[Member]) -> tuple[str, ...]:
    """A notice that names the paused nodes and why; empty when there are none."""
    found = [(name_of(member), pause_of(member)) for member in living]
    names = [f"{name} ({pause.reason})" for name, pause in found if pause and not pause.is_final]
    if not names:
        return ()
    return (
        f"Paused nodes get no new tasks: {few(names)}. `peerdisco nodes resume NODE` ends that.",
    )


def _cut(reason: str) -> str:
    return reason.encode()[:REASON_BYTES_MAX].decode(errors="ignore")
