"""The Raft group that orders the storage layout, and how nodes learn of a new layout.

The first node of a cluster founds the group alone. Its leader regularly checks the members and
proposes what `peerdisco_dht.plan` returns: nodes that were alive long enough store data, nodes that
did not respond for too long are removed, and the group itself grows to three or five voters. The
other nodes learn the epoch of a new layout from gossip, and fetch it from a node that announces it.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Sequence
from dataclasses import replace

from peerdisco.node.peers import Peers
from peerdisco.node.status.facts import (
    FACTS_KEY,
    LAYOUT_GROUP,
    LAYOUT_KEY,
    facts_of,
    has_left,
    is_drained,
    is_permanent,
    lacks_forgetting,
    lacks_register_sets,
    name_of,
)
from peerdisco_common.addresses import format_address
from peerdisco_common.background import each
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.display import few
from peerdisco_dht import (
    AddNodes,
    Forget,
    Layout,
    LayoutChange,
    LayoutMachine,
    LostNodes,
    MemberView,
    NodeState,
    PlannerConfig,
    RequestRegisterReplicas,
    Resume,
    SetState,
    SetVoters,
    Storage,
    StorageNode,
    choose_voters,
    decode_layout,
    encode_layout,
    plan,
)
from peerdisco_dht import Command as LayoutCommand
from peerdisco_dht.layout.layout import SetRegisterReplicas
from peerdisco_election import CorruptLog, Dropped, Group, Groups, NotLeader, Recovery, Unknown
from peerdisco_gossip import Member, MemberChanged, Membership, MemberState

logger = logging.getLogger(__name__)

DAMAGED = b"damaged"
"""The response of a node that cannot keep the log, since its own is corrupt or it is ephemeral."""
CALL_TIMEOUT_S = 5.0
PROPOSE_TIMEOUT_S = 10.0
UPKEEP_INTERVAL_S = 0.5
LEADERLESS_S = 10.0
"""Time without a leader after which a node that the layout does not list asks if it still votes."""
LIVING = (MemberState.ALIVE, MemberState.SUSPECT)
ANNOUNCERS_SHARE = 32
"""One in this many nodes announces the epoch of the newest layout: if all did, each change would
cost as many gossip updates as there are nodes."""


class Join(Message, frozen=True, array_like=True):
    """Asks a node to keep a replica of the layout's log.

    Attributes:
        recoveries: Recovery generation of the group; see `peerdisco_election.recovery`.
        floor: Index and term of a committed entry. The node may have left the group before and lost
            its log: it votes for no candidate that lacks this entry.
    """

    recoveries: int = 0
    floor: tuple[int, int] = (0, 0)


class ChangeResponse(Message, frozen=True, array_like=True):
    """The outcome of a requested change.

    Attributes:
        refused: Why it was refused; empty when it is committed.
        leads: Whether the responding node leads the group, so that this is final.
    """

    refused: str = ""
    leads: bool = True


class LayoutGroup:
    """This node's part in agreeing on the layout."""

    def __init__(
        self,
        me: StorageNode,
        stores: bool,
        groups: Groups,
        peers: Peers,
        membership: Membership,
        storage: Storage,
        upkeep: PlannerConfig,
        *,
        is_ephemeral: bool = False,
    ) -> None:
        self._is_ephemeral = is_ephemeral
        self._me = me
        self._stores = stores
        self._groups = groups
        self._peers = peers
        self._membership = membership
        self._storage = storage
        self._upkeep = upkeep
        self._machine = LayoutMachine(storage.adopt)
        self._since: dict[str, tuple[bool, float]] = {}
        self._lost = LostNodes()
        self._has_changes = True
        self._heard = asyncio.Event()
        self._leaderless_since: float | None = None
        self._mixed_until = -math.inf
        """An outdated node that comes and goes must not resize all replica sets each time."""
        self._unfit: dict[str, float] = {}
        """Living nodes that cannot keep the log, with the time when each may be asked again."""
        peers.serve("layout/form", self._on_form)
        peers.serve("layout/is-out", self._on_is_out)
        peers.serve("layout/get", self._on_get)
        peers.serve("layout/change", self._on_change)
        membership.subscribe(self._on_member)
        storage.subscribe(self._on_adopted)

    async def found(self) -> None:
        """Create the layout's Raft group, with this node as the cluster's first."""
        group = await self._groups.create(LAYOUT_GROUP, [self._me.id], self._machine, campaign=True)
        if self._stores:
            await self._propose(group, AddNodes((self._me,)))
        await self._propose(group, SetVoters((self._me.id,)))

    def reopen(self) -> bool:
        """Continue with the group found in the store; False when this node is not in it."""
        if LAYOUT_GROUP not in self._groups.names():
            return False
        try:
            self._groups.open(LAYOUT_GROUP, self._machine)
        except CorruptLog as error:
            # The node works without it. The log stays, so that no second group is founded.
            logger.warning("layout_log_damaged error=%s", error)
        return True

    async def run(self) -> None:
        """Fetch newer layouts, and while this node leads the group, keep the layout up to date."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow())
            tasks.create_task(self._lead())

    async def known(self) -> None:
        """Return as soon as this node has a layout."""
        while self._storage.layout.epoch == 0:
            self._heard.clear()
            await self._heard.wait()

    @property
    def join_after_s(self) -> float:
        """How long a node must be alive before it stores data."""
        return self._upkeep.join_after_s

    def has_left(self, node: str) -> bool:
        """Whether a node is down, and known to hold nothing."""
        member = self._membership.member(node)
        return member is not None and has_left(member, self._storage.layout)

    async def change(self, command: LayoutCommand) -> str:
        """Have the leader commit a command; return why it was refused, or "" if it was not.

        Raises OSError when no leader can be reached, or when the outcome is unknown.
        """
        if isinstance(command, RequestRegisterReplicas):
            voters = self._storage.layout.voters  # these apply the command even if they are down
            if old := self._outdated(also=voters):
                return f"upgrade these nodes to 0.4.0 or later first: {few(old)}"
        is_return = isinstance(command, SetState) and command.state is NodeState.UP
        if (is_return or isinstance(command, AddNodes)) and (old := self._against_joining()):
            return f"upgrade these nodes to 0.5.0 or later first: {few(old)}"
        reasons: list[str] = []
        for voter in dict.fromkeys([self._me.id, *self._storage.layout.voters]):
            try:
                response = await self._peers.call(
                    voter, "layout/change", encode(command), timeout=PROPOSE_TIMEOUT_S
                )
                outcome = decode(response, ChangeResponse)
            except (OSError, BadMessage) as error:
                reasons.append(f"{voter}: {error}")
                continue
            if outcome.leads:
                return outcome.refused
            reasons.append(f"{voter}: {outcome.refused or 'not the leader'}")
        raise ConnectionError(
            f"the layout's Raft group has no leader at the moment ({'; '.join(reasons)})"
        )

    def _outdated(self, also: Sequence[str] = ()) -> list[str]:
        """The names of the living nodes, and of `also`, that keep registers with blobs."""
        members = (m for m in self._membership.members() if m.state in LIVING or m.id in also)
        return [name_of(member) for member in members if lacks_register_sets(member)]

    def can_forget(self) -> bool:
        """Whether all living nodes run a release that forgets registers."""
        return not self._without_forgetting()

    def _without_forgetting(self) -> list[str]:
        living = (member for member in self._membership.members() if member.state in LIVING)
        return [name_of(member) for member in living if lacks_forgetting(member)]

    def _against_joining(self) -> list[str]:
        """The names of the nodes because of which none may begin to store data.

        One that returns must wipe its registers if others were forgotten meanwhile. An earlier
        release does not, and drops the news of that from the layouts that it passes on.
        """
        return self._without_forgetting() if self._storage.layout.forgetting.epoch else []

    async def _on_change(self, _: str, body: bytes) -> bytes:
        group = self._groups.get(LAYOUT_GROUP)
        if group is None or not group.is_leader or self._is_orphaned(group):
            return encode(ChangeResponse(leads=False))
        command: LayoutCommand = decode(body, LayoutCommand)  # type: ignore[arg-type]  # mypy has no type of union types
        try:
            await self._resume(group)
            change = await group.propose(encode(command), timeout=PROPOSE_TIMEOUT_S)
            if isinstance(command, RequestRegisterReplicas | Forget):
                await self._restate(group)
        except NotLeader:
            return encode(ChangeResponse(leads=False))
        except (Dropped, Unknown) as error:
            reason = (
                "lost leadership before the layout change was committed; it may still happen: "
                f"{error}"
            )
            return encode(ChangeResponse(reason, leads=False))
        assert isinstance(change, LayoutChange)
        logger.info("layout_asked epoch=%d command=%s", change.layout.epoch, command)
        return encode(ChangeResponse(refused=change.refused))

    # -- learning of layouts

    def _on_member(self, change: MemberChanged) -> None:
        member = change.member
        is_new = member.id not in self._since and is_permanent(member, self._storage.layout)
        if is_new or member.state is not change.previous:
            self._has_changes = True
        if self._epoch_of(change.member) > self._storage.layout.epoch:
            self._heard.set()

    async def _follow(self) -> None:
        """Fetch the newest layout that is announced, from any node that can be reached.

        Nodes that announce it have it; most others have it too. Each node starts with a different
        one, so that they do not all ask the first.
        """
        while True:
            await self._heard.wait()
            self._heard.clear()
            others = [
                m for m in self._membership.members() if m.state in LIVING and m.id != self._me.id
            ]
            newest = max(map(self._epoch_of, others), default=0)
            others.sort(key=lambda m: (self._epoch_of(m) < newest, m.id < self._me.id, m.id))
            for member in others:
                if self._storage.layout.epoch >= newest:
                    break
                await self._fetch(member.id)
            if self._storage.layout.epoch < newest:
                await asyncio.sleep(UPKEEP_INTERVAL_S)
                self._heard.set()

    async def _fetch(self, peer: str) -> None:
        try:
            response = await self._peers.call(peer, "layout/get", b"", timeout=CALL_TIMEOUT_S)
            self._storage.adopt(decode_layout(response))
        except (OSError, BadMessage) as error:
            logger.info("layout_fetch_failed peer=%s error=%s", peer, error)

    def _on_adopted(self, layout: Layout) -> None:
        """React to a newer layout, whether it came from the group, a peer or a storage call."""
        group = self._groups.get(LAYOUT_GROUP)
        if group is not None and group.is_leader:
            self._announce(layout)
        self._has_changes = True
        self._heard.set()

    def _announce(self, layout: Layout) -> None:
        """Announce the newest layout, unless enough living nodes do."""
        if self._is_ephemeral:
            return
        announcers = len(self._announcers(layout.epoch))
        if announcers * ANNOUNCERS_SHARE < len(self._membership.permanent()):
            self._membership.set_metadata(LAYOUT_KEY, b"%d" % layout.epoch)

    def _announcers(self, epoch: int) -> list[Member]:
        """Living, permanent nodes that announce this layout or a newer one."""
        return [
            member
            for member in self._membership.members()
            if member.state in LIVING
            and not member.is_ephemeral
            and self._epoch_of(member) >= epoch
        ]

    @staticmethod
    def _epoch_of(member: Member) -> int:
        value = member.metadata.get(LAYOUT_KEY, b"0")
        return int(value) if value.isdigit() else 0

    async def _on_get(self, _: str, __: bytes) -> bytes:
        return encode_layout(self._storage.layout)

    async def _on_form(self, _: str, body: bytes) -> bytes:
        """Start a replica of the log; the leader sends the voters."""
        if self._is_ephemeral:  # an earlier release's leader ignores `is_ephemeral`
            return DAMAGED
        self._leaderless_since = None
        group = self._groups.get(LAYOUT_GROUP)
        try:
            join = decode(body, Join)
        except BadMessage:  # a node of an earlier version sends digits
            join = Join()
        if group is not None and (group.superseded or group.recoveries < join.recoveries):
            # The group was recovered by force without this node, which starts with an empty log.
            self._machine = LayoutMachine(self._storage.adopt)
        try:
            await self._groups.create(
                LAYOUT_GROUP, [], self._machine, recoveries=join.recoveries, floor=join.floor
            )
        except CorruptLog:
            # A voter with an empty log would have forgotten its votes.
            return DAMAGED
        return b""

    async def _on_is_out(self, peer: str, _: bytes) -> bytes:
        """Confirm that the caller is not a voter. Only a leader does, and not during a change."""
        group = self._groups.get(LAYOUT_GROUP)
        if group is None or not group.is_leader or group.is_changing:
            return b""
        return b"" if peer in group.voters else b"yes"

    # -- leading the group

    async def _lead(self) -> None:
        loop = asyncio.get_running_loop()
        grace_until = loop.time() + LEADERLESS_S  # time for this node to hear of a newer layout
        while True:
            await asyncio.sleep(UPKEEP_INTERVAL_S)
            try:
                await self._leave_when_out()
                is_lost = self._groups.get(LAYOUT_GROUP) is None and loop.time() >= grace_until
                if is_lost and self._storage.layout.voters == (self._me.id,):
                    await self.recreate_log(confirmed=True)
            except (Dropped, OSError) as error:
                logger.info("layout_not_left error=%s", error)
            group = self._groups.get(LAYOUT_GROUP)
            leads = group is not None and group.is_leader
            if not (leads or self._has_changes):
                continue
            # Followers watch too: they may lead soon, and must know how long nodes were away.
            if self._has_changes:
                self._has_changes = False
                self._announce(self._storage.layout)
            now = asyncio.get_running_loop().time()
            members = self._views(now)
            self._lost.watch(self._storage.layout, members, now)
            if group is None or not leads or self._is_orphaned(group):
                continue
            try:
                await self._maintain(group, members)
            except (NotLeader, Dropped, Unknown, OSError) as error:
                logger.info("layout_upkeep_delayed error=%s", error)

    async def _leave_when_out(self) -> None:
        """Leave a group that removed this node while it was partitioned.

        Otherwise the node would campaign forever. The leader must confirm the removal: the node may
        be a voter again, and be needed, before the layout says so.
        """
        group, now = self._groups.get(LAYOUT_GROUP), asyncio.get_running_loop().time()
        voters = self._storage.layout.voters
        if group is None or not self._is_orphaned(group):
            self._leaderless_since = None
            return
        since = self._leaderless_since = self._leaderless_since or now
        if now - since < LEADERLESS_S:
            return
        is_out = await self._is_out(voters)
        if is_out and self._leaderless_since == since and self._is_orphaned(group):
            logger.info("layout_left voters=%s", ",".join(voters))
            # Replace the machine first: an invitation may arrive while the old log is deleted.
            self._machine = LayoutMachine(self._storage.adopt)
            await self._groups.dissolve(LAYOUT_GROUP)
        self._leaderless_since = None

    def _is_orphaned(self, group: Group) -> bool:
        """Whether the layout omits this voter, and its group is leaderless or lags behind."""
        if self._me.id in self._storage.layout.voters:
            return False
        return group.leader is None or 0 < self._machine.layout.epoch < self._storage.layout.epoch

    async def recreate_log(self, confirmed: bool) -> Recovery:
        """Start a new log on this node from the layout that it has; without `confirmed`, only plan.

        Use it when no log is left: the voters are lost permanently, or their logs are corrupt. The
        epoch exceeds all earlier recovery generations, since each of them changed the voters, and
        so the layout.
        """
        if self._is_ephemeral:
            raise Dropped("an ephemeral node cannot keep the layout: keep a permanent node instead")
        epoch, voters = self._storage.layout.epoch, self._storage.layout.voters
        lost = tuple(voter for voter in voters if voter != self._me.id)
        recovery = Recovery(epoch + 1, epoch, 0, epoch, lost)
        if confirmed:
            logger.warning("layout_founded_again epoch=%d", epoch)
            self._machine = LayoutMachine(self._storage.adopt)
            await self._groups.dissolve(LAYOUT_GROUP)
            await self._groups.create(
                LAYOUT_GROUP,
                [self._me.id],
                self._machine,
                campaign=True,
                recoveries=recovery.number,
            )
        return recovery

    async def _resume(self, group: Group) -> None:
        """Commit the layout that is in force, if its entries were lost with a voter."""
        if self._machine.layout.epoch < self._storage.layout.epoch:
            await group.read_index(timeout=PROPOSE_TIMEOUT_S)
        if self._machine.layout.epoch < self._storage.layout.epoch:
            await self._propose(group, Resume(self._storage.layout))

    async def _restate(self, group: Group) -> None:
        """Repeat the layout in the log, for voters of earlier releases: they skip new commands."""
        if not self._machine.layout.has_register_sets:
            await self._propose(group, Resume(self._machine.layout))

    async def _is_out(self, voters: Sequence[str]) -> bool:
        """Ask the voters whether one of them leads a group that excludes this node."""
        for voter in voters:
            try:
                if await self._peers.call(voter, "layout/is-out", b"", timeout=CALL_TIMEOUT_S):
                    return True
            except OSError as error:
                logger.debug("layout_not_confirmed voter=%s error=%s", voter, error)
        return False

    async def _maintain(self, group: Group, members: Sequence[MemberView]) -> None:
        await self._complete(group, members)
        await self._resume(group)
        now = asyncio.get_running_loop().time()
        layout = self._machine.layout
        handed_over = bool(layout.previous) and await self._storage.handed_over(layout.since)
        lost = self._lost.recent(now, self._upkeep)
        is_mixed = bool(self._outdated())
        if is_mixed and (layout.register_replicas or now < self._mixed_until):
            self._mixed_until = now + self._upkeep.dead_after_s
        is_closed = bool(self._against_joining())
        command = plan(
            layout,
            [replace(one, stores=False) for one in members] if is_closed else members,
            now,
            self._upkeep,
            lost=lost,
            handed_over=handed_over,
            is_mixed=is_mixed or now < self._mixed_until,
        )
        if isinstance(command, AddNodes):
            command = await self._within_reach(command.nodes, now)
        elif isinstance(command, SetRegisterReplicas) and not await self._all_respond(layout):
            command = None
        if command is not None:
            await self._propose(group, command)
        if layout.has_register_sets and not self._machine.layout.has_register_sets:
            await self._restate(group)
        able = self._electable(members, now)
        size = max(self._upkeep.voters, layout.group_size)
        voters = choose_voters(group.voters, able, now, replace(self._upkeep, voters=size))
        if set(voters) != set(group.voters):
            await self._change_voters(group, voters)
        if tuple(sorted(group.voters)) != tuple(sorted(self._machine.layout.voters)):
            await self._propose(group, SetVoters(tuple(sorted(group.voters))))

    async def _all_respond(self, layout: Layout) -> bool:
        """Call all storing nodes before a resize: gossip may not know of a death yet."""

        async def call(node: str) -> None:
            await self._peers.call(node, "layout/is-out", b"", timeout=CALL_TIMEOUT_S)

        try:
            await each([one.id for one in layout.placement.candidates()], call)
        except OSError as error:
            logger.info("layout_not_resized error=%s", error)
            return False
        return True

    async def _within_reach(self, nodes: Sequence[StorageNode], now: float) -> AddNodes | None:
        """Build the command that adds the reachable nodes; the others' waiting time restarts.

        A live node may not accept calls: a firewall still admits responses to its own datagrams.
        """

        async def takes_calls(node: StorageNode) -> bool:
            try:
                await self._peers.call(node.id, "layout/is-out", b"", timeout=CALL_TIMEOUT_S)
            except OSError as error:
                where = format_address(self._membership.address_of(node.id) or ("?", 0))
                logger.warning("no_data_for_unreachable address=%s (TCP) error=%r", where, error)
                self._since[node.id] = (True, now)
                return False
            return True

        responses = await asyncio.gather(*map(takes_calls, nodes))
        reached = tuple(
            node for node, is_reachable in zip(nodes, responses, strict=True) if is_reachable
        )
        return AddNodes(reached) if reached else None

    def _electable(self, members: Sequence[MemberView], now: float) -> list[MemberView]:
        """The members, except those that an operator removed: they may be switched off.

        Each has its zone in the layout, which it may have inherited.
        """
        layout = self._machine.layout
        entries = {node.id: node for node in layout.nodes}
        gone = {node.id for node in layout.nodes if node.state is NodeState.GONE}
        return [
            replace(
                member,
                node=entries.get(member.node.id, member.node),
                alive=member.alive and self._unfit.get(member.node.id, now) <= now,
            )
            for member in members
            if member.node.id not in gone
            if member.is_upgraded or member.node.id in entries or not layout.has_register_sets
        ]

    async def _change_voters(self, group: Group, voters: Sequence[str]) -> None:
        """Let new voters keep the log first, then let them vote."""
        for voter in voters:
            if voter not in group.voters:
                try:
                    await self._invite(group, voter)
                except OSError:  # choose another voter next time
                    again = asyncio.get_running_loop().time() + self._upkeep.join_after_s
                    self._unfit[voter] = max(again, self._unfit.get(voter, again))
                    raise
        await group.change_voters(voters, timeout=PROPOSE_TIMEOUT_S)
        logger.info("layout_voters voters=%s", ",".join(voters))

    async def _complete(self, group: Group, members: Sequence[MemberView]) -> None:
        """Repeat the invitation of living voters that lack committed entries.

        A replaced voter may have left just when it became a voter again. Or its log may be corrupt,
        which its response reveals.
        """
        core = group.status().core
        living = [member.node.id for member in members if member.alive]
        for voter in [node for node in living if self._unfit.get(node) != math.inf]:
            if voter in group.electorate and core.match.get(voter, core.commit) < core.commit:
                try:
                    await self._invite(group, voter)
                except OSError as error:
                    logger.info("layout_not_invited voter=%s error=%s", voter, error)

    async def _invite(self, group: Group, node: str) -> None:
        """Ask a node to start a replica of the log, unless it has one."""
        join = encode(Join(group.recoveries, group.known_commit))
        if await self._peers.call(node, "layout/form", join, timeout=CALL_TIMEOUT_S) == DAMAGED:
            self._unfit[node] = math.inf
            raise ConnectionRefusedError(f"the layout's log on {node} is corrupt")

    async def _propose(self, group: Group, command: LayoutCommand) -> None:
        change = await group.propose(encode(command), timeout=PROPOSE_TIMEOUT_S)
        assert isinstance(change, LayoutChange)
        if change.refused:
            logger.warning("layout_refused command=%s reason=%s", command, change.refused)
        else:
            kind, nodes = type(command).__name__, len(change.layout.nodes)
            logger.info("layout_changed epoch=%d by=%s nodes=%d", change.layout.epoch, kind, nodes)

    def _views(self, now: float) -> list[MemberView]:
        """Permanent members and nodes of the layout, and how long each was alive or dead."""
        views = []
        before, self._since = self._since, {}
        for member in self._membership.members():
            if not is_permanent(member, self._storage.layout):
                continue
            alive = member.state in LIVING
            known = before.get(member.id)
            if known is None or known[0] != alive:
                known = (alive, now)
            self._since[member.id] = known
            facts = facts_of(member.metadata.get(FACTS_KEY))
            node = StorageNode(member.id, facts.zone, facts.capacity)
            is_empty = not alive and bool(is_drained(member))
            is_upgraded = FACTS_KEY in member.metadata and not lacks_register_sets(member)
            views.append(MemberView(node, alive, known[1], facts.stores, is_empty, is_upgraded))
        for node in self._storage.layout.nodes:
            if node.id not in self._since:
                # Not seen since this node started, or forgotten.
                known = before.get(node.id)
                if known is None or known[0]:
                    known = (False, now)
                self._since[node.id] = known
                views.append(MemberView(node, False, known[1], stores=True))
        return views
