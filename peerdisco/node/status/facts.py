"""What a node announces about itself through gossip. Pure."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from peerdisco.messages import Capacity
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.codec import BadMessage, Message, decode
from peerdisco_dht import Layout, NodeState
from peerdisco_gossip import Member, MemberState

FACTS_KEY = "node"
LOAD_KEY = "load"
LAYOUT_KEY = "layout"
CLOCK_KEY = "clock"
BUILD_KEY = "build"
"""The build has its own key, since the longest names and labels leave no space in `NodeFacts`."""
LAYOUT_GROUP = "layout"
"""The name of the Raft group that orders the storage layout."""

FACTS_MAX = 4096


class NodeFacts(Message, frozen=True, array_like=True):
    """The properties that a node announces, and that hardly ever change while it runs.

    Attributes:
        python: The `major.minor` that its workers run.
        http: Where clients reach it, `host:port`.
        slots: Tasks that it runs at the same time.
        stores: Whether it offers its disk.
        zone: The node's failure domain; empty if unknown.
        capacity: Share of the data.
        total_bytes: Size of the file system under its data.
        wire: The lowest and the highest wire version that it supports; see `spec/wire_versions.py`.
        left_open: Whether it still admits all local users, as an earlier release did.
        trusts_network: Whether it serves Disco's clients on other machines.
        memory_bytes: The memory that tasks may reserve; with `gpus` and `labels`, its `Capacity`.
        platform: Decides which wheels run there; empty if unknown.
        revokes: Whether it checks tokens against the list of revocations.
        is_ephemeral: Whether it only runs tasks, and may vanish at any time.
        has_tls: Whether clients need TLS; an earlier release does not say so.
    """

    name: str = ""
    version: str = ""
    python: str = ""
    http: str = ""
    slots: int = 0
    stores: bool = False
    zone: str = ""
    capacity: int = 1
    total_bytes: int = -1
    wire: tuple[int, int] = (1, 1)
    left_open: bool = False
    trusts_network: bool = False
    memory_bytes: int = 0
    gpus: int = 0
    labels: tuple[str, ...] = ()
    platform: str = ""
    revokes: bool = False
    is_ephemeral: bool = False
    has_tls: bool = False

    @property
    def for_tasks(self) -> Capacity:
        """The slots, memory, GPUs and labels that the node offers to tasks."""
        return Capacity(self.slots, self.memory_bytes, self.gpus, self.labels)


class NodeLoad(Message, frozen=True, array_like=True):
    """How busy and how full a node is, and its pending work; see `load.py`.

    Attributes:
        free_bytes: Free space under its data.
        space: The storage's state, given that free space: `ok`, `low` or `read-only`.
        rebuild_bytes: What it has to send to other nodes, so that all blobs have their copies.
        rebuild_s: How long that takes at the present speed; -1 while it is unknown.
        since: The epoch of the placement for which it has scanned all its files; -1 from a version
            that reports neither this nor the following fields.
        copies: The fewest copies of any of its files that has too few; 0 if none has.
        spare: How many more voters the weakest of its Raft groups can lose; -1 if they have lost
            their majority.
        groups: Names of some weakest groups, if they can lose fewer nodes than the files can.
        safe_s: How long its handover, scan and urgent repairs will take; -1 while unknown.
        ended: How many attempts have succeeded, failed transiently and failed permanently there
            since its start; only in a `NodeUse`, like the following fields.
        memory_taken_bytes: What its running attempts have reserved.
        gpus_taken: The thousandths of each device that its running attempts have reserved.
        is_drained: Whether all its data has moved to others; None unless it is to be drained.
        needs_zone: Whether one zone has all copies of one of its files, or the majority of a group
            that it leads; true for an earlier release, which does not know.
        scarce: A few blobs that have too few copies; only in a `NodeUse`.
        memory_used_bytes: What it and its tasks had resident at its last sample; likewise.
    """

    slots_busy: int = 0
    free_bytes: int = -1
    space: str = "ok"
    rebuild_bytes: int = 0
    rebuild_s: int = 0
    since: int = -1
    copies: int = 0
    spare: int = 0
    groups: tuple[str, ...] = ()
    safe_s: int = 0
    ended: tuple[int, int, int] = (0, 0, 0)
    memory_taken_bytes: int = 0
    gpus_taken: tuple[int, ...] = ()
    is_drained: bool | None = None
    needs_zone: bool = True
    scarce: tuple[str, ...] = ()
    memory_used_bytes: int = 0


class NodeUse(Message, frozen=True, array_like=True):
    """The part of a load that changes all the time; a node sends it on request.

    The fields are those of `NodeLoad`.
    """

    slots_busy: int = 0
    free_bytes: int = -1
    rebuild_bytes: int = 0
    rebuild_s: int = 0
    ended: tuple[int, int, int] = (0, 0, 0)
    memory_taken_bytes: int = 0
    gpus_taken: tuple[int, ...] = ()
    scarce: tuple[str, ...] = ()
    memory_used_bytes: int = 0


class NodeClock(Message, frozen=True, array_like=True):
    """The report of a node whose clock is off, or was; see `joining/clocks.py`.

    Attributes:
        ahead_s: How far it is ahead of most other clocks; negative if it is behind.
    """

    ahead_s: int = 0


@functools.lru_cache(FACTS_MAX)  # facts seldom change, and are read all the time
def facts_of(value: bytes | None) -> NodeFacts:
    """The facts in a metadata value; empty ones when there are none or they are not understood."""
    try:
        return decode(value, NodeFacts) if value else NodeFacts()
    except BadMessage:
        return NodeFacts()


def says_ephemeral(key: str, value: bytes) -> bool:
    """Whether this part of a member's metadata says that it is ephemeral."""
    return key == FACTS_KEY and facts_of(value).is_ephemeral


def is_permanent(member: Member, layout: Layout) -> bool:
    """Whether a member is known not to be ephemeral. Its facts arrive a moment after it joins."""
    if FACTS_KEY in member.metadata:
        return not member.is_ephemeral
    return layout.node(member.id) is not None or member.id in layout.voters


def lacks_register_sets(member: Member) -> bool:
    """Whether a member is known to run a release that keeps registers with blobs."""
    facts = member.metadata.get(FACTS_KEY)
    return facts is not None and not supports(facts_of(facts).wire[1], Feature.REGISTER_SETS)


def lacks_forgetting(member: Member) -> bool:
    """Whether a member may run a release that keeps old values of forgotten registers."""
    return not supports(facts_of(member.metadata.get(FACTS_KEY)).wire[1], Feature.FORGETTING)


def all_keep_versions(members: Iterable[Member], layout: Layout) -> bool:
    """Whether no member is known to run a release that keeps no versions of tags.

    A member that is down counts while it is expected back.
    """
    return all(
        supports(facts_of(member.metadata[FACTS_KEY]).wire[1], Feature.TAG_VERSIONS)
        for member in members
        if FACTS_KEY in member.metadata and not has_left(member, layout)
    )


def has_vanished(member: Member) -> bool:
    """Whether a member is ephemeral and gone; gossip remembers it for a moment."""
    return member.is_ephemeral and member.state >= MemberState.DEAD


def is_drained(member: Member) -> bool | None:
    """Whether a member has last announced that all its data has moved to others."""
    return load_of(member.metadata.get(LOAD_KEY)).is_drained


def has_left(member: Member, layout: Layout) -> bool:
    """Whether a member is down and not expected back: it was ephemeral, drained or removed."""
    if member.state < MemberState.DEAD:
        return False
    entry = layout.node(member.id)
    if entry is not None and entry.state is not NodeState.DRAINING:
        return entry.state is NodeState.GONE
    return member.is_ephemeral or bool(is_drained(member))


def facts_of_workers(members: Iterable[Member]) -> list[NodeFacts]:
    """The facts of those members that have slots."""
    facts = (facts_of(member.metadata.get(FACTS_KEY)) for member in members)
    return [one for one in facts if one.slots]


def build_of(member: Member) -> str:
    """The build that a member runs; empty before 0.4.0."""
    return member.metadata.get(BUILD_KEY, b"").decode(errors="replace")


def name_of(member: Member) -> str:
    """The display name of a member, if it is known."""
    return facts_of(member.metadata.get(FACTS_KEY)).name or member.id[:8]


@functools.lru_cache(FACTS_MAX)
def load_of(value: bytes | None) -> NodeLoad:
    """The load in a metadata value; the defaults if there is none or it is not understood."""
    try:
        return decode(value, NodeLoad) if value else NodeLoad()
    except BadMessage:
        return NodeLoad()


def clock_of(value: bytes | None) -> NodeClock:
    """The clock in a metadata value; the defaults if there is none or it is not understood."""
    try:
        return decode(value, NodeClock) if value else NodeClock()
    except BadMessage:
        return NodeClock()
