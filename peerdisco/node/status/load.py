"""What a node reports about itself: its pending work by gossip, how busy it is on request.

What `safety.py` needs goes through gossip, since every node must know it at any time. The number of
running tasks changes every second, which would flood gossip in a large cluster, so nodes request it
when a user looks at the cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from msgspec.structs import asdict, replace

from peerdisco.node.status.facts import LOAD_KEY, NodeLoad, NodeUse, load_of
from peerdisco.spec.resources import Reserved
from peerdisco_common.addresses import Address
from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht import Condition, Layout, Storage
from peerdisco_gossip import Datagrams, Member, Membership, MemberState

CHANNEL = 4
"""The datagram channel. An empty datagram is a request; the response is a `NodeUse`."""
INTERVAL_S = 2.0
"""How often a node measures its load, and how long the responses to a poll are used at most."""
POLLED_NODES_PER_S = 25
"""A small cluster is polled more often, so that its busy slots agree with the tasks of its jobs."""
POLL_TIMEOUT_S = 0.2
"""How long a status request waits for the responses of all nodes."""
FREE_BYTES_STEP = 64 << 20
REBUILD_BYTES_STEP = 1 << 20
SECONDS_STEP = 5
GROUPS_MAX = 3
GROUPS_CHARACTERS_MAX = 100
"""Total length of the group names after the first: a gossip value has half a kilobyte at most."""
NOT_GOSSIPED = ("ended", "memory_taken_bytes", "gpus_taken", "scarce", "memory_used_bytes")

Weakest = tuple[int, Sequence[str]]
"""How many more voters the weakest groups of a node can lose, -1 when they have lost their
majority; and their names."""


class TaskCounts(Protocol):
    """The counts of this node's task runner."""

    @property
    def ended(self) -> tuple[int, int, int]:
        """How many attempts have ended so far, as in `NodeUse`."""

    def taken(self) -> Reserved:
        """The resources that the running attempts have reserved."""


class PolledLoad(NamedTuple):
    """A node's response to a poll, with its gossiped load then, to detect newer gossip."""

    use: NodeUse
    announced: bytes | None


class Loads:
    """The members of the cluster, as `Membership` knows them, and how busy each one is."""

    def __init__(
        self,
        me: str,
        membership: Membership,
        datagrams: Datagrams,
        runner: TaskCounts,
        storage: Storage,
        weakest: Callable[[], Weakest],
        needs_zone: Callable[[], bool] = bool,
        memory_used: Callable[[], int] = int,
    ) -> None:
        self._memory_used = memory_used
        self._needs_zone = needs_zone
        self._me = me
        self._membership = membership
        self._datagrams = datagrams
        self._runner = runner
        self._storage = storage
        self._weakest = weakest
        self._polled_at = -math.inf
        self._silent: dict[str, bytes | None] = {}
        """Polled nodes that have not responded, with what they had announced."""
        self._all_responded = asyncio.Event()
        self._reports = {me: PolledLoad(NodeUse(), None)}
        self.members, self.subscribe = membership.members, membership.subscribe
        datagrams.subscribe(CHANNEL, self._receive)

    async def run(self) -> None:
        """Measure and announce this node's load until cancelled."""
        reported, announced = None, b""
        health = self._storage.health
        while True:
            taken, since = self._runner.taken(), self._storage.layout.since
            is_drained = await health.is_drained()
            free_bytes, condition = (await health.space()).free, health.condition()
            load = load_now(
                taken.slots,
                free_bytes,
                condition,
                self._storage.layout,
                self._storage.handover_s(),
                self._weakest(),
            )
            if since != self._storage.layout.since:
                continue  # the layout changed while measuring
            needs_zone = condition.repair.needs_zone or self._needs_zone()
            load = replace(load, is_drained=is_drained, needs_zone=needs_zone)
            if gossiped_part(load) != reported:
                reported, announced = gossiped_part(load), encode(load)
                self._membership.set_metadata(LOAD_KEY, announced)
            use = NodeUse(
                free_bytes=load.free_bytes,
                rebuild_bytes=load.rebuild_bytes,
                rebuild_s=load.rebuild_s,
                scarce=condition.repair.scarce,
            )
            self._reports[self._me] = PolledLoad(use, announced)
            self._own_use()
            health.news.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(INTERVAL_S):
                    await health.news.wait()

    def _own_use(self) -> NodeUse:
        """Bring the figures of tasks in this node's report up to date, and return it."""
        report, taken = self._reports[self._me], self._runner.taken()
        use = replace(
            report.use,
            slots_busy=taken.slots,
            ended=self._runner.ended,
            memory_taken_bytes=taken.memory_bytes,
            gpus_taken=taken.gpus,
            memory_used_bytes=self._memory_used(),
        )
        self._reports[self._me] = report._replace(use=use)
        return use

    def of(self, member: Member) -> NodeLoad:
        """The latest known load of a member, from its last response or from gossip."""
        announced, report = member.metadata.get(LOAD_KEY), self._reports.get(member.id)
        load = load_of(announced)
        if report is None:
            return load
        if report.announced != announced:
            return replace(load, **{name: getattr(report.use, name) for name in NOT_GOSSIPED})
        return replace(load, **asdict(report.use))

    async def refresh(self) -> None:
        """Poll all living nodes, unless that was done a moment ago."""
        self._own_use()
        now = asyncio.get_running_loop().time()
        nodes = len(self._reports.keys() | self._silent.keys())
        if now >= self._polled_at + min(INTERVAL_S, POLL_TIMEOUT_S + nodes / POLLED_NODES_PER_S):
            self._polled_at = now
            self._poll()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(self._polled_at + POLL_TIMEOUT_S):
                await self._all_responded.wait()

    def _poll(self) -> None:
        self._all_responded.clear()
        others = [
            member
            for member in self._membership.members()
            if member.state in (MemberState.ALIVE, MemberState.SUSPECT) and member.id != self._me
        ]
        self._silent = {member.id: member.metadata.get(LOAD_KEY) for member in others}
        self._reports = {
            node: report
            for node, report in self._reports.items()
            if node in self._silent or node == self._me
        }
        for member in others:
            self._datagrams.send(member.address, CHANNEL, b"")
        if not others:
            self._all_responded.set()

    def _receive(self, sender: str, address: Address, payload: bytes) -> None:
        if not payload:
            self._datagrams.send(address, CHANNEL, encode(self._own_use()))
        elif sender in self._silent:
            announced = self._silent.pop(sender)
            with contextlib.suppress(BadMessage):
                self._reports[sender] = PolledLoad(decode(payload, NodeUse), announced)
            if not self._silent:
                self._all_responded.set()


def gossiped_part(load: NodeLoad) -> NodeLoad:
    """The part of a load whose changes are gossiped; of the free space only the magnitude."""
    magnitude = load.free_bytes.bit_length()
    return replace(load, slots_busy=0, free_bytes=magnitude, rebuild_bytes=0, rebuild_s=0)


def load_now(
    slots_busy: int,
    free_bytes: int,
    storage: Condition,
    layout: Layout,
    handover_s: float,
    weakest: Weakest,
) -> NodeLoad:
    """Build a node's load from the state of its storage and groups, with rounded figures."""
    repair = storage.repair
    rebuild_s = -1.0 if repair.left_s is None else repair.left_s
    waits = [handover_s, 0.0 if repair.since == layout.since else repair.walk_s]
    waits.append(rebuild_s if repair.fewest else 0.0)
    spare, groups = weakest
    return NodeLoad(
        slots_busy=slots_busy,
        free_bytes=free_bytes - free_bytes % FREE_BYTES_STEP,
        space=storage.space.state.value,
        rebuild_bytes=-(-repair.bytes_left // REBUILD_BYTES_STEP) * REBUILD_BYTES_STEP,
        rebuild_s=_in_steps(rebuild_s),
        since=repair.since,
        copies=repair.fewest,
        spare=spare,
        groups=_few(groups) if spare < layout.failures_tolerated else (),
        safe_s=-1 if min(waits) < 0 else _roughly(max(waits)),
    )


def _in_steps(seconds: float) -> int:
    return -1 if seconds < 0 else round(seconds / SECONDS_STEP) * SECONDS_STEP


def _roughly(seconds: float) -> int:
    """Round to one digit, so that a long repair is not announced again every few seconds."""
    return int(float(f"{_in_steps(seconds):.1g}"))


def _few(groups: Sequence[str]) -> tuple[str, ...]:
    named = list(groups[:1])
    for group in groups[1:GROUPS_MAX]:
        if sum(map(len, named[1:])) + len(group) <= GROUPS_CHARACTERS_MAX:
            named.append(group)
    return tuple(named)
