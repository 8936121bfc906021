"""Inspects groups across nodes, and starts forced recoveries through any node.

Every node reports its own members, and any node can combine the reports. A recovery is carried out
by the node whose copy is kept (`recovery.py`); it is refused while a majority may still form, or if
another survivor has newer entries.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_election.driver.group import Group
from peerdisco_election.driver.groups import Groups
from peerdisco_election.driver.ports import Rpc
from peerdisco_election.errors import Dropped, NotLeader, RaftError
from peerdisco_election.messages import Configuration, Recovery
from peerdisco_election.recovery import plan
from peerdisco_election.status import CoreStatus, Role

logger = logging.getLogger(__name__)

INSPECT, RECOVER = "raft/look", "raft/recover"
INSPECT_TIMEOUT_S = 3.0
RECOVER_TIMEOUT_S = 20.0
LEADERLESS_S_MAX = 30.0
"""A group without a leader for this long counts as stuck, whichever members are alive."""
SPARE_MAX = 99
"""The number of spare voters of a node that is responsible for no group."""


class RecoverResponse(Message, frozen=True, array_like=True):
    """What a forced recovery keeps and loses, or why it was refused."""

    refused: str
    recoveries: int = 0
    index: int = 0
    term: int = 0
    committed: int = 0
    lost: tuple[str, ...] = ()

    @property
    def recovery(self) -> Recovery:
        """The recovery, if it was not refused."""
        return Recovery(self.recoveries, self.index, self.term, self.committed, self.lost)


class MemberReport(Message, frozen=True, array_like=True):
    """A member of a group, as its own node sees it. Numbers as in `CoreStatus`."""

    group: str
    recoveries: int
    takes_part: bool
    role: str
    leader: str
    term: int
    voters: tuple[str, ...]
    outgoing: tuple[str, ...]
    learners: tuple[str, ...]
    last: int
    last_term: int
    commit: int
    applied: int
    snapshot: int
    match: dict[str, int]
    election_term: int = 0
    election_cause: str = ""
    election_age_s: float = 0.0
    forced: RecoverResponse | None = None


class InspectRequest(Message, frozen=True, array_like=True):
    """Asks for the members on a node: of one group, or of all when the name is empty."""

    group: str


class InspectResponse(Message, frozen=True, array_like=True):
    """A node's reports; `damaged` if it has the requested group but cannot read its log."""

    reports: tuple[MemberReport, ...]
    damaged: bool = False


class RecoverRequest(Message, frozen=True, array_like=True):
    """Asks a node to become the only member of a group, or only to report what would be lost."""

    group: str
    confirmed: bool


@dataclass(frozen=True, slots=True)
class Overview:
    """One group, as reported by the members that respond.

    Attributes:
        reports: The report of each member, by its node.
        available: The nodes that are alive and can read what they have of the group.
        damaged: The nodes that cannot read their log of the group.
    """

    reports: Mapping[str, MemberReport]
    available: Sequence[str]
    damaged: Sequence[str] = ()

    @property
    def newest(self) -> MemberReport:
        """The member with the newest configuration of the group."""
        reports = self.reports.values()
        return max(reports, key=lambda one: (one.recoveries, one.takes_part, one.commit, one.term))

    @property
    def leader(self) -> str:
        """The leader; empty when none is known."""
        recoveries = self.newest.recoveries
        leading = (
            node
            for node, one in self.reports.items()
            if one.recoveries == recoveries and one.takes_part and one.role == Role.LEADER.value
        )
        return next(leading, "")

    @property
    def silent(self) -> tuple[list[str], bool]:
        """The voters that are unavailable, and whether the others are too few for a majority."""
        return _silent(self.newest, self.available)

    @property
    def recovery(self) -> Recovery | None:
        """The forced recovery that began the current recovery generation."""
        recoveries = self.newest.recoveries
        forced = (one.forced for one in self.reports.values() if one.forced is not None)
        return next((one.recovery for one in forced if one.recoveries == recoveries), None)

    def objection(self, kept: str, name_of: Callable[[str], str]) -> str:
        """Why the group must not be recovered from the copy of this member; empty when it may."""
        name = self.newest.group
        if self.leader:
            return f"group {name} has a leader ({name_of(self.leader)}) and needs no recovery"
        if not self.silent[1]:
            return f"a majority of group {name} is alive: it will elect a leader by itself"
        mine = self.reports[kept]
        for node, one in self.reports.items():
            if one.takes_part and (one.last_term, one.last) > (mine.last_term, mine.last):
                return (
                    f"{name_of(node)} has newer log entries of group {name}: keep that node instead"
                )
        return ""


class Inspector:
    """Reports the groups of this node, and asks the other nodes for theirs.

    Args:
        alive: Ids of the nodes that are alive or only suspected, including this one.
        damaged: Whether what this node has stored of a group cannot be read.
        rebuilders: For groups whose state can be rebuilt without a log, by name: a function that
            starts the group again on this node. Unless its argument is true, it only plans that.
    """

    def __init__(
        self,
        groups: Groups,
        rpc: Rpc,
        alive: Callable[[], Sequence[str]],
        damaged: Callable[[str], bool],
        rebuilders: Mapping[str, Callable[[bool], Awaitable[Recovery]]] = MappingProxyType({}),
    ) -> None:
        self.alive = alive
        self.rebuilders = rebuilders
        self._groups = groups
        self._rpc = rpc
        self._damaged = damaged
        self._leaderless: dict[str, float] = {}
        """Groups of this node that had no leader at the last check, and since when."""
        rpc.serve(INSPECT, self._serve_inspect)
        rpc.serve(RECOVER, self._serve_recover)

    def weakest(self) -> tuple[int, Sequence[str]]:
        """The groups that can lose the fewest voters, of those that this node is responsible for.

        This node is responsible for the groups that it leads, and for its groups that are stuck
        without a leader. Returns how many more voters the weakest can lose (-1 when they have lost
        their majority), and their names.
        """
        alive, now = tuple(self.alive()), asyncio.get_running_loop().time()
        found = [self._groups.get(name) for name in self._groups.names()]
        spare: dict[str, int] = {}
        leaderless, self._leaderless = self._leaderless, {}
        for one in [group.status() for group in found if group is not None]:
            if one.removed or one.superseded or one.core.leader not in (None, one.core.me):
                continue
            if one.core.leader is not None:
                spare[one.name] = _spare(one.core, alive)
                continue
            # A group with a majority elects a leader, or has replaced this node: it is not stuck.
            since = self._leaderless[one.name] = leaderless.get(one.name, now)
            if _silent(one.core.configuration, alive)[1] or now - since >= LEADERLESS_S_MAX:
                spare[one.name] = -1
        least = min(spare.values(), default=SPARE_MAX)
        return least, [name for name, number in spare.items() if number == least]

    def needs_zone(self, zone_of: Callable[[str], str]) -> bool:
        """Whether a group that this node leads would lose its majority with some zone."""
        alive = set(self.alive())
        groups = filter(None, map(self._groups.get, self._groups.names()))
        for core in (group.status().core for group in groups if group.is_leader):
            for half in filter(None, (core.configuration.voters, core.configuration.outgoing)):
                there = [v for v in half if v in alive and (v == core.me or core.match.get(v))]
                largest = max(Counter(map(zone_of, there)).values(), default=0)
                if len(there) - largest <= len(half) // 2:
                    return True
        return False

    async def all(self) -> dict[str, Overview]:
        """Ask all live nodes, and return an overview of each group that they report, by name."""
        alive = tuple(self.alive())
        found: dict[str, dict[str, MemberReport]] = {}
        for node, response in (await self._ask("", alive)).items():
            for one in response.reports:
                found.setdefault(one.group, {})[node] = one
        return {name: Overview(found[name], alive) for name in sorted(found)}

    async def one(self, name: str) -> Overview:
        """Ask all live nodes about one group; the overview has no reports if no member responds."""
        alive = tuple(self.alive())
        responses = await self._ask(name, alive)
        damaged = [node for node, response in responses.items() if response.damaged]
        return Overview(
            {node: response.reports[0] for node, response in responses.items() if response.reports},
            [node for node in alive if node not in damaged],
            damaged,
        )

    async def recover(self, name: str, kept: str, *, confirmed: bool) -> Recovery:
        """Make a node the only member of a group; unless `confirmed`, only return the plan.

        Raises Dropped when the node refuses, and OSError.
        """
        request = encode(RecoverRequest(name, confirmed))
        data = await self._rpc.call(kept, RECOVER, request, timeout=RECOVER_TIMEOUT_S)
        try:
            response = decode(data, RecoverResponse)
        except BadMessage as error:
            raise ConnectionError(f"cannot decode the node's response: {error}") from None
        if response.refused:
            raise Dropped(response.refused)
        return response.recovery

    async def _ask(self, name: str, alive: Sequence[str]) -> Mapping[str, InspectResponse]:
        """Ask the live nodes for their reports; return the responses in the order of `alive`."""
        request = encode(InspectRequest(name))
        responses: dict[str, InspectResponse] = {}

        async def ask(node: str) -> None:
            try:
                data = await self._rpc.call(node, INSPECT, request, timeout=INSPECT_TIMEOUT_S)
                responses[node] = decode(data, InspectResponse)
            except (OSError, BadMessage) as error:
                logger.info("event=inspection_failed node=%s error=%s", node, error)

        async with asyncio.TaskGroup() as tasks:
            for node in alive:
                tasks.create_task(ask(node))
        return {node: responses[node] for node in alive if node in responses}

    async def _serve_inspect(self, _peer: str, body: bytes) -> bytes:
        wanted = decode(body, InspectRequest).group
        names = [wanted] if wanted else self._groups.names()
        found = [group for name in names if (group := self._groups.get(name)) is not None]
        damaged = bool(wanted) and not found and self._damaged(wanted)
        return encode(InspectResponse(tuple(map(report_of, found)), damaged))

    async def _serve_recover(self, _peer: str, body: bytes) -> bytes:
        request = decode(body, RecoverRequest)
        group, rebuild = self._groups.get(request.group), self.rebuilders.get(request.group)
        if group is None and rebuild is None:
            return encode(RecoverResponse(f"this node has no group {request.group}"))
        try:
            if group is None:
                assert rebuild is not None
                done = await rebuild(request.confirmed)
            elif request.confirmed:
                done = await self._groups.recover(request.group, timeout=RECOVER_TIMEOUT_S / 2)
            else:
                done = plan(group.core, group.recoveries)
        except (Dropped, NotLeader) as error:
            return encode(RecoverResponse(str(error)))
        except RaftError as error:
            return encode(
                RecoverResponse(f"recovery started, but its completion is unknown: {error}")
            )
        return encode(_recover_response(done))


def report_of(group: Group) -> MemberReport:
    """The report of this node's member of a group."""
    status = group.status()
    core, members = status.core, status.core.configuration
    election = core.election
    return MemberReport(
        group=status.name,
        recoveries=status.recoveries,
        takes_part=not (status.removed or status.superseded),
        role=core.role.value,
        leader=core.leader or "",
        term=core.term,
        voters=members.voters,
        outgoing=members.outgoing,
        learners=members.learners,
        last=core.last,
        last_term=group.core.log.last_term,
        commit=core.commit,
        applied=status.applied,
        snapshot=core.snapshot,
        match=dict(core.match),
        election_term=election.term if election else 0,
        election_cause=election.cause.value if election else "",
        election_age_s=asyncio.get_running_loop().time() - election.at if election else 0.0,
        forced=_recover_response(status.recovery) if status.recovery else None,
    )


def _recover_response(done: Recovery) -> RecoverResponse:
    return RecoverResponse("", done.number, done.index, done.term, done.committed, done.lost)


def _spare(core: CoreStatus, alive: Sequence[str]) -> int:
    """How many more voters a group led by this node can lose.

    A member that has acknowledged nothing may never have joined.
    """
    there = [node for node in alive if node == core.me or core.match.get(node)]
    halves = filter(None, (core.configuration.voters, core.configuration.outgoing))
    return max(0, min(sum(v in there for v in half) - len(half) // 2 - 1 for half in halves))


def _silent(one: MemberReport | Configuration, alive: Sequence[str]) -> tuple[list[str], bool]:
    """The voters that are not alive, and whether the others are too few for a majority."""
    silent = [voter for voter in one.voters if voter not in alive]
    stuck = any(
        sum(voter in alive for voter in half) <= len(half) // 2
        for half in (one.voters, one.outgoing)
        if half
    )
    return silent, stuck
