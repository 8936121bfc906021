"""`Inspector`: lets an operator examine or force-recover any Raft group through any node.

Each node reports on its own members, and the node that was asked combines the reports. A forced
recovery (`recovery.py`) runs on the node whose copy is kept. It should be refused if a majority
could still form, or if another survivor has newer entries (`Overview.find_recovery_obstacle`).
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from types import MappingProxyType

import msgspec

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_election.driver.group import Group
from peerdisco_election.driver.groups import Groups
from peerdisco_election.driver.ports import Rpc
from peerdisco_election.errors import Dropped, NotLeader, RaftError
from peerdisco_election.messages import Configuration, Recovery
from peerdisco_election.recovery import plan
from peerdisco_election.status import Role

logger = logging.getLogger(__name__)

INSPECT = "raft/look"
RECOVER = "raft/recover"
INSPECT_TIMEOUT_S = 3.0
RECOVER_TIMEOUT_S = 20.0
LEADERLESS_S_MAX = 30.0
"""A group without a leader for this long counts as stuck, whichever members are alive."""
SPARE_MAX = 99
"""The number of spare voters of a node that is responsible for no group."""


class RecoverResponse(Message, frozen=True, array_like=True):
    """A node's answer to a request to continue a Raft group alone, without its majority.

    `refused` is the reason for a refusal, or empty on success. The other fields describe which log
    entries are kept and which members are lost, as in `Recovery`.
    """

    refused: str
    recoveries: int = 0
    index: int = 0
    term: int = 0
    committed: int = 0
    lost: tuple[str, ...] = ()

    @property
    def recovery(self) -> Recovery:
        """The outcome of the forced recovery: the log entries kept, and the members removed.

        The result is meaningful only if the request was not refused.
        """
        return Recovery(
            number=self.recoveries,
            index=self.index,
            term=self.term,
            committed=self.committed,
            lost=self.lost,
        )


class MemberReport(Message, frozen=True, array_like=True):
    """One node's report of its role, term and log positions in a Raft group.

    Most fields mirror `CoreStatus`. `takes_part` is false if the node is no longer a member.
    """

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
    """A request for a node's report on one Raft group, or on all its groups if `group` is empty."""

    group: str


class InspectResponse(Message, frozen=True, array_like=True):
    """A node's reports on its Raft groups.

    `damaged` is true if the node has the requested group, but cannot read its log.
    """

    reports: tuple[MemberReport, ...]
    damaged: bool = False


class RecoverRequest(Message, frozen=True, array_like=True):
    """A request that a node become the only member of a Raft group that has lost its majority.

    Unless `confirmed` is true, the node only reports what would be lost.
    """

    group: str
    confirmed: bool


class Overview(msgspec.Struct, frozen=True):
    """The state of one Raft group across the cluster, combined from its members' reports.

    Attributes:
        reports: The report of each member that responded, by node ID.
        available: The nodes that are alive and have no damaged copy of the group.
        damaged: The nodes that cannot read their log of the group.
    """

    reports: Mapping[str, MemberReport]
    available: Sequence[str]
    damaged: Sequence[str] = ()

    @property
    def newest(self) -> MemberReport:
        """The report of the most up-to-date member, which has the group's latest configuration."""
        return max(
            self.reports.values(),
            key=lambda report: (report.recoveries, report.takes_part, report.commit, report.term),
        )

    @property
    def leader(self) -> str:
        """The ID of a member that reports being the leader, or an empty string if none does."""
        recoveries = self.newest.recoveries
        leading = (
            node
            for node, report in self.reports.items()
            if report.recoveries == recoveries
            and report.takes_part
            and report.role == Role.LEADER.value
        )
        return next(leading, "")

    @property
    def missing_voters(self) -> tuple[list[str], bool]:
        """A pair: the group's unavailable voters, and whether the group has lost its majority."""
        return _find_missing_voters(self.newest, self.available)

    @property
    def recovery(self) -> Recovery | None:
        """The last time that the group was forced to continue without its majority, or None."""
        recoveries = self.newest.recoveries
        forced = (report.forced for report in self.reports.values() if report.forced is not None)
        return next((entry.recovery for entry in forced if entry.recoveries == recoveries), None)

    def find_recovery_obstacle(self, kept: str, name_of: Callable[[str], str]) -> str:
        """Explain why the group should not be recovered with `kept` as its only member.

        Returns "" if the recovery may go ahead.

        `name_of` converts a node ID to the name to use in the message.
        """
        name = self.newest.group
        if self.leader:
            return f"group {name} has a leader ({name_of(self.leader)}) and needs no recovery"
        if not self.missing_voters[1]:
            return f"a majority of group {name} is alive: it will elect a leader by itself"
        kept_report = self.reports[kept]
        kept_end = (kept_report.last_term, kept_report.last)
        for node, report in self.reports.items():
            if report.takes_part and (report.last_term, report.last) > kept_end:
                return (
                    f"{name_of(node)} has newer log entries of group {name}: keep that node instead"
                )
        return ""


class Inspector:
    """Collects the state of Raft groups from all nodes, and starts forced recoveries.

    Args:
        alive: Returns the IDs of the nodes that are alive or only suspected, including this one.
        damaged: Returns True if this node's stored copy of the named group is unreadable.
        rebuilders: For each group whose state can be rebuilt without its log, a function that
            restarts the group on this node. If its argument is false, it only returns the plan.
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

    def find_most_endangered(self) -> tuple[int, Sequence[str]]:
        """Find the Raft groups that are closest to losing their majority.

        Returns how many more voters they can lose, and their names. This considers only the groups
        that this node leads, and its leaderless groups that are stuck or lack a voter. The number
        is -1 for a stuck group, and `SPARE_MAX` if there is no group.
        """
        alive = tuple(self.alive())
        now = asyncio.get_running_loop().time()
        groups = [self._groups.get(name) for name in self._groups.names()]
        spare: dict[str, int] = {}
        leaderless_since = self._leaderless
        self._leaderless = {}
        for status in [group.status() for group in groups if group is not None]:
            core = status.core
            if status.removed or status.superseded or core.leader not in (None, core.me):
                continue
            if core.leader is not None:
                # A voter that has never acknowledged an entry may never have joined.
                healthy = [node for node in alive if node == core.me or core.match.get(node)]
                spare[status.name] = _count_spare_voters(core.configuration, healthy)
                continue
            # A group whose majority is alive is probably just electing a leader, so give it time.
            since = leaderless_since.get(status.name, now)
            self._leaderless[status.name] = since
            missing, lacks_majority = _find_missing_voters(core.configuration, alive)
            if lacks_majority or now - since >= LEADERLESS_S_MAX:
                spare[status.name] = -1
            elif missing or any(voter not in alive for voter in core.configuration.outgoing):
                spare[status.name] = _count_spare_voters(core.configuration, alive)
        least = min(spare.values(), default=SPARE_MAX)
        return least, [name for name, number in spare.items() if number == least]

    def needs_zone(self, zone_of: Callable[[str], str]) -> bool:
        """Return True if a Raft group that this node leads would not survive losing one zone."""
        alive = set(self.alive())
        groups = filter(None, map(self._groups.get, self._groups.names()))
        for core in (group.status().core for group in groups if group.is_leader):
            for voter_set in filter(None, (core.configuration.voters, core.configuration.outgoing)):
                healthy = [
                    voter
                    for voter in voter_set
                    if voter in alive and (voter == core.me or core.match.get(voter))
                ]
                largest = max(Counter(map(zone_of, healthy)).values(), default=0)
                if len(healthy) - largest <= len(voter_set) // 2:
                    return True
        return False

    async def all(self) -> dict[str, Overview]:
        """Ask all live nodes, and return an overview of each group that they report, by name."""
        alive = tuple(self.alive())
        found: dict[str, dict[str, MemberReport]] = {}
        for node, response in (await self._request_reports("", alive)).items():
            for report in response.reports:
                found.setdefault(report.group, {})[node] = report
        return {name: Overview(found[name], alive) for name in sorted(found)}

    async def inspect_group(self, name: str) -> Overview:
        """Ask all live nodes about the group `name`, and return an overview of their reports."""
        alive = tuple(self.alive())
        responses = await self._request_reports(name, alive)
        damaged = [node for node, response in responses.items() if response.damaged]
        return Overview(
            {node: response.reports[0] for node, response in responses.items() if response.reports},
            [node for node in alive if node not in damaged],
            damaged,
        )

    async def recover(self, name: str, kept: str, *, confirmed: bool) -> Recovery:
        """Force the node `kept` to become the only member of a Raft group.

        The result describes which log entries are kept, and which members are removed.

        Unless `confirmed` is true, this is a dry run. Raises Dropped if the node refuses, and
        OSError if it cannot be reached.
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

    async def _request_reports(
        self, name: str, alive: Sequence[str]
    ) -> Mapping[str, InspectResponse]:
        """Ask the nodes in `alive` about a group, or all groups if `name` is empty, concurrently.

        Nodes that fail to respond are left out of the result.
        """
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
        requested = decode(body, InspectRequest).group
        names = [requested] if requested else self._groups.names()
        found = [group for name in names if (group := self._groups.get(name)) is not None]
        damaged = bool(requested) and not found and self._damaged(requested)
        return encode(InspectResponse(tuple(map(report_of, found)), damaged))

    async def _serve_recover(self, _peer: str, body: bytes) -> bytes:
        request = decode(body, RecoverRequest)
        group = self._groups.get(request.group)
        rebuild = self.rebuilders.get(request.group)
        if group is not None and rebuild is not None and not group.core.is_voter:
            group = None  # The log may be incomplete, so the state is rebuilt without it.
        if group is None and rebuild is None:
            return encode(RecoverResponse(f"this node has no group {request.group}"))
        try:
            if group is None:
                assert rebuild is not None
                recovery = await rebuild(request.confirmed)
            elif request.confirmed:
                recovery = await self._groups.recover(request.group, timeout=RECOVER_TIMEOUT_S / 2)
            else:
                recovery = plan(group.core, group.recoveries)
        except (Dropped, NotLeader) as error:
            return encode(RecoverResponse(str(error)))
        except RaftError as error:
            return encode(
                RecoverResponse(f"recovery started, but its completion is unknown: {error}")
            )
        return encode(_recover_response(recovery))


def report_of(group: Group) -> MemberReport:
    """Return a report of this node's role, term and log positions in `group`."""
    status = group.status()
    core = status.core
    members = core.configuration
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


def _recover_response(recovery: Recovery) -> RecoverResponse:
    return RecoverResponse(
        refused="",
        recoveries=recovery.number,
        index=recovery.index,
        term=recovery.term,
        committed=recovery.committed,
        lost=recovery.lost,
    )


def _count_spare_voters(configuration: Configuration, healthy: Sequence[str]) -> int:
    """Return how many of its healthy voters a Raft group can lose and still have a majority."""
    voter_sets = filter(None, (configuration.voters, configuration.outgoing))
    return max(
        0,
        min(
            sum(voter in healthy for voter in voter_set) - len(voter_set) // 2 - 1
            for voter_set in voter_sets
        ),
    )


def _find_missing_voters(
    members: MemberReport | Configuration, alive: Sequence[str]
) -> tuple[list[str], bool]:
    """Return a Raft group's voters that are not alive, and whether it has lost its majority."""
    silent = [voter for voter in members.voters if voter not in alive]
    stuck = any(
        sum(voter in alive for voter in voter_set) <= len(voter_set) // 2
        for voter_set in (members.voters, members.outgoing)
        if voter_set
    )
    return silent, stuck
