"""Spreads each node's load through the cluster, partly by gossip and partly on request.

Every node must always know the pending repairs of all nodes, to judge the cluster's fault tolerance
(`safety.py`). Those figures therefore travel by gossip. The number of running tasks changes every
second, which would flood a large cluster. A node polls for it only while a user is looking.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec.structs import asdict, replace

from peerdisco.node.runner import Runner
from peerdisco.node.status.facts import LOAD_KEY, NodeLoad, NodeUse, load_of
from peerdisco.spec.resources import Reserved
from peerdisco_common.addresses import Address
from peerdisco_common.background import set_within
from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht import Condition, Layout, Storage
from peerdisco_gossip import Datagrams, Member, Membership, MemberState

CHANNEL = 4
"""The UDP channel for polls. A request is an empty datagram, and its response is a `NodeUse`."""
INTERVAL_S = 2.0
"""How often a node measures its load, and how long the responses to a poll are used at most."""
FORMATION_S = 0.3
"""A weak Raft group is examined again after this time, because a new job's voters join in turn."""
POLLED_NODES_PER_S = 25
"""A small cluster is polled more often, so that its busy slots agree with the tasks of its jobs."""
POLL_TIMEOUT_S = 0.2
"""How long a status request waits for the responses of all nodes."""
FREE_BYTES_STEP = 64 << 20
REBUILD_BYTES_STEP = 1 << 20
SECONDS_STEP = 5
GROUPS_MAX = 3
GROUPS_CHARACTERS_MAX = 100
"""Limits the group names after the first, because a gossip value can take at most 512 bytes."""
NOT_GOSSIPED = ("ended", "memory_taken_bytes", "gpus_taken", "scarce", "memory_used_bytes")

type Weakest = tuple[int, Sequence[str]]
"""How many more voters a node's weakest Raft groups can lose, and the names of those groups.

The number is -1 if the groups have lost their majority.
"""


class PolledLoad(NamedTuple):
    """A node's response to a direct request for its current load.

    Attributes:
        announced: The node's gossiped load at the time of the poll. If gossip now has a different
            value, that value is newer than the response.
    """

    use: NodeUse
    announced: bytes | None


class Loads:
    """Announces this node's load by gossip, and polls other nodes for their load on request."""

    def __init__(
        self,
        me: str,
        membership: Membership,
        datagrams: Datagrams,
        runner: Runner,
        taken: Callable[[], Reserved],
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
        self._taken = taken
        self._storage = storage
        self._weakest = weakest
        self._polled_at = -math.inf
        self._silent: dict[str, bytes | None] = {}
        """The polled nodes that have not responded yet, each with its gossiped load."""
        self._all_responded = asyncio.Event()
        self._reports = {me: PolledLoad(NodeUse(), None)}
        self.members = membership.members
        self.subscribe = membership.subscribe
        datagrams.subscribe(CHANNEL, self._receive)

    async def run(self) -> None:
        """Measure and announce this node's load until cancelled."""
        reported = None
        announced = b""
        health = self._storage.health
        weakest = self._weakest()
        while True:
            before = weakest
            weakest = self._weakest()
            if weakest[0] < min(before[0], self._storage.layout.failures_tolerated):
                await asyncio.sleep(FORMATION_S)
                weakest = self._weakest()
            taken = self._taken()
            since = self._storage.layout.since
            is_drained = await health.is_drained()
            free_bytes = (await health.space()).free
            condition = health.condition()
            load = load_now(
                taken.slots,
                free_bytes,
                condition,
                self._storage.layout,
                self._storage.estimate_handover_s(),
                weakest,
            )
            if since != self._storage.layout.since:
                continue  # The figures belong to a placement that has just been replaced.
            needs_zone = condition.repair.needs_zone or self._needs_zone()
            load = replace(load, is_drained=is_drained, needs_zone=needs_zone)
            if gossiped_part(load) != reported:
                reported = gossiped_part(load)
                announced = encode(load)
                self._membership.set_metadata(LOAD_KEY, announced)
            use = NodeUse(
                free_bytes=load.free_bytes,
                rebuild_bytes=load.rebuild_bytes,
                rebuild_s=load.rebuild_s,
                scarce=condition.repair.scarce,
                lacking=load.lacking,
                missing_files=load.missing_files,
            )
            self._reports[self._me] = PolledLoad(use, announced)
            self._update_own_use()
            health.news.clear()
            await set_within(health.news, INTERVAL_S)

    def _update_own_use(self) -> NodeUse:
        """Refresh and return this node's current slot, memory and GPU usage and attempt counts."""
        report = self._reports[self._me]
        taken = self._taken()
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
        """Return a member's latest known load, combined from gossip and the last poll."""
        announced = member.metadata.get(LOAD_KEY)
        report = self._reports.get(member.id)
        load = load_of(announced)
        if report is None:
            return load
        if report.announced != announced:
            return replace(load, **{name: getattr(report.use, name) for name in NOT_GOSSIPED})
        return replace(load, **asdict(report.use))

    async def refresh(self) -> None:
        """Poll all live nodes and wait briefly for them, unless the last poll is still recent."""
        self._update_own_use()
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
            self._datagrams.send(address, CHANNEL, encode(self._update_own_use()))
        elif sender in self._silent:
            announced = self._silent.pop(sender)
            with contextlib.suppress(BadMessage):
                self._reports[sender] = PolledLoad(decode(payload, NodeUse), announced)
            if not self._silent:
                self._all_responded.set()


def gossiped_part(load: NodeLoad) -> NodeLoad:
    """Return a simplified copy of a node's load, for deciding whether to gossip a change.

    The free disk space and the numbers of files are reduced to their orders of magnitude, and
    quickly changing values are cleared.
    """
    return replace(
        load,
        slots_busy=0,
        free_bytes=load.free_bytes.bit_length(),
        rebuild_bytes=0,
        rebuild_s=0,
        lacking=load.lacking.bit_length(),
        missing_files=load.missing_files.bit_length(),
    )


def load_now(
    slots_busy: int,
    free_bytes: int,
    storage: Condition,
    layout: Layout,
    handover_s: float,
    weakest: Weakest,
) -> NodeLoad:
    """Build this node's load report: busy slots, free space, repairs and endangered Raft groups.

    The figures are rounded.
    """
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
        rebuild_s=_round_to_step(rebuild_s),
        since=repair.since,
        copies=repair.fewest,
        spare=spare,
        groups=_choose_group_names(groups) if spare < layout.failures_tolerated else (),
        safe_s=-1 if min(waits) < 0 else _round_to_one_digit(max(waits)),
        lacking_copies=repair.lacking_copies,
        lacking=repair.lacking,
        is_counting=repair.is_counting,
        missing_files=repair.missing_files,
    )


def _round_to_step(seconds: float) -> int:
    return -1 if seconds < 0 else round(seconds / SECONDS_STEP) * SECONDS_STEP


def _round_to_one_digit(seconds: float) -> int:
    """Round a duration to one significant digit, so that its gossiped value rarely changes."""
    return int(float(f"{_round_to_step(seconds):.1g}"))


def _choose_group_names(groups: Sequence[str]) -> tuple[str, ...]:
    named = list(groups[:1])
    for group in groups[1:GROUPS_MAX]:
        if sum(map(len, named[1:])) + len(group) <= GROUPS_CHARACTERS_MAX:
            named.append(group)
    return tuple(named)
