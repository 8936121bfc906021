"""Chooses and maintains the voters of a job's group: replaces dead ones, grows small groups.

A voter that was unreachable when the group was formed is asked again once it is alive: until it has
joined, the group survives one failure less than its size suggests. Those that have acknowledged the
leader's log are members, so a healthy group costs no calls.

It is safe to fail between any two steps: the new voter joins, the job record lists the new voters
beside the old ones, the group changes by joint consensus, and the record lists the new ones only. A
voter that was replaced while it was away reads the record when it is back, and deletes the group.
The next leader completes an unfinished change.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import count

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.ports import RAFT_OR_STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.messages import Form, ResponseCode
from peerdisco.spec.wire_versions import supporting_nodes
from peerdisco_common.codec import BadMessage
from peerdisco_dht import spread_voters
from peerdisco_election import Group

logger = logging.getLogger(__name__)

FIRST_CALLS = (2, 4)
"""The numbers of the first checks at which a new leader may call other nodes.

Check 1 is left out: the calls that form the group are often still in transit, and many jobs end
before check 2.
"""
CALLS_EVERY = 8
"""After `FIRST_CALLS`, a leader may call at every check whose number is a multiple of this."""


def choose_voters(
    me: str,
    alive: Sequence[str],
    known: Sequence[str],
    zones: Mapping[str, str],
    size: int,
    rng: random.Random,
) -> tuple[str, ...]:
    """Choose `size` voters for a new group, fewer in a smaller cluster; the leader is first.

    `zones` has the nodes that store data. This node leads, unless it stores none and others do.
    Ephemeral nodes are left out of `alive` and `known`, this one too.

    Nodes that seem dead at the moment count: they are chosen if need be, and the group forms as
    soon as a majority is reachable. With one voter instead, the failure of one node would lose the
    job, and no other node could start it while that one is unreachable.
    """
    mine = [me] if me in alive or me in known else []
    others = [node for node in alive if node != me]
    away = [node for node in known if node != me and node not in others]
    size = _attainable(size, len(mine) + len(others) + len(away))
    living = spread_voters((), [*mine, *rng.sample(others, len(others))], zones, size)
    away = rng.sample(away, len(away))
    voters = [*living, *spread_voters((), away, zones, size - len(living))]
    return tuple(sorted(voters, key=lambda node: node != me))


def plan_voters(
    me: str,
    voters: Sequence[str],
    missing: Sequence[str],
    alive: Sequence[str],
    zones: Mapping[str, str],
    size: int,
    rng: random.Random,
) -> tuple[str, ...] | None:
    """The voters that a group should have, or None when no change is needed or possible.

    `missing` are the voters that count as dead. They are replaced, and just removed only from a
    group that is larger than `size` and than the cluster. Some voters of a zone that has the
    majority are replaced too, once there are enough nodes in other zones.
    """
    target = _attainable(size, len(alive))
    taken = Counter(zones.get(node, node) for node in voters)
    is_lopsided = 2 * max(taken.values()) > len(voters) > 1 and len({*zones.values()}) > 2
    if not missing and len(voters) >= target and not is_lopsided:
        return None
    kept = sorted((node for node in voters if node not in missing), key=lambda node: node != me)
    candidates = [node for node in alive if node not in voters]
    rng.shuffle(candidates)
    least = size if missing and 1 < size <= len(alive) < len(voters) else len(voters)
    filled = spread_voters(kept, candidates, zones, max(target, least))
    if {*filled} == {*voters} or len(filled) < least or me not in filled:
        return None
    if len(filled) % 2 == 0:
        return None
    return (me, *(node for node in filled if node != me))


def _attainable(size: int, nodes: int) -> int:
    """The size of a group among so many nodes: `size`, or else the largest odd number."""
    return size if nodes >= size else max(1, nodes - 1 + nodes % 2)


class VoterUpkeep:
    """Maintains the voters of one group, on its leader.

    `is_new` says that the voters are those with which the group was formed.
    """

    def __init__(
        self,
        job: str,
        ports: Ports,
        group: Group,
        config: CoordinationConfig,
        wire: int = 1,
        *,
        is_new: bool = False,
    ) -> None:
        self._job = job
        self._ports = ports
        self._group = group
        self._config = config
        self._wire = wire
        self._job_records = JobRecords(ports.registers, config.wire)
        self._missing_since: dict[str, float] = {}
        self._unfit: dict[str, None] = {}
        """Living nodes whose copy of the group's log is damaged: they cannot be voters."""
        self._settled = is_new
        """Whether the job record lists the group's voters and no others."""

    async def run(self) -> None:
        """Check the group at intervals until cancelled."""
        for number in count(1):
            await asyncio.sleep(self._config.upkeep_interval_s)
            may_call = number in FIRST_CALLS or number % CALLS_EVERY == 0
            if not may_call and self._seems_complete():
                continue
            members = self._ports.members
            able = supporting_nodes(members.alive(), members.wires(), self._wire)
            alive = members.without_ephemeral(node for node in able if node not in self._unfit)
            voters = plan_voters(
                self._ports.me,
                self._group.voters,
                self._missing(alive, asyncio.get_running_loop().time()),
                alive,
                members.zones(),
                self._size(),
                self._ports.rng,
            )
            if voters is None and may_call and not self._settled:
                voters = self._group.voters if await self._is_record_outdated() else None
            if voters is not None:
                self._settled = await self._change(voters)
            if may_call:
                await self._complete(alive)

    def _size(self) -> int:
        return self._config.voters or self._ports.members.group_size()

    def _seems_complete(self) -> bool:
        """Whether all voters are alive, as at the last check, and no more are wanted.

        A node leads hundreds of groups, and a full check looks at what all nodes support.
        """
        voters, alive = self._group.voters, self._ports.members.alive()
        is_full = len(voters) >= self._size() and all(node in alive for node in voters)
        return is_full and not self._missing_since and not self._unfit

    async def _complete(self, alive: Sequence[str]) -> None:
        """Ask the living voters that do not follow the leader to join the group."""
        known = (self._ports.me, *self._group.followers)
        for node in self._group.electorate:
            if node in known or node not in alive:
                continue
            try:
                await self._form(node, await self._job_records.founders(self._job))
            except RAFT_OR_STORAGE_ERRORS as error:
                logger.info("event=form_failed job=%s node=%s error=%s", self._job, node, error)

    def _missing(self, alive: Sequence[str], now: float) -> list[str]:
        """Voters that have not been alive for a while."""
        since = self._missing_since
        self._missing_since = {
            node: since.get(node, now) for node in self._group.voters if node not in alive
        }
        limit = self._config.voter_missing_s
        return [node for node, at in self._missing_since.items() if now - at >= limit]

    async def _is_record_outdated(self) -> bool:
        """Whether the job record lists other voters than the group, after an interrupted change."""
        try:
            record = await self._job_records.read(self._job)
        except RAFT_OR_STORAGE_ERRORS as error:
            logger.debug("event=job_record_unreadable job=%s error=%s", self._job, error)
            return False
        self._settled = record is None or {*record.voters} == {*self._group.voters}
        return not self._settled

    async def _change(self, voters: tuple[str, ...]) -> bool:
        """Replace the voters; return whether the group and the job record agree in the end.

        Meanwhile the record lists the old ones too: if one of them restarts before the change is
        committed, it must not delete the group, which still needs it. Those of an earlier change
        that failed stay listed too: while no voter was removed, a group that lost its leader may
        still be completed, see `JobGroups`.
        """
        logger.info("event=change_voters job=%s voters=%s", self._job, ",".join(voters))
        old_and_new = tuple(dict.fromkeys((*voters, *self._group.voters)))
        try:
            for node in voters:
                if node not in self._group.voters and not await self._form(node):
                    return False
            named = await self._job_records.admit(self._job, old_and_new)
            if not named:
                return False
            await self._group.change_voters(voters, timeout=self._config.commit_timeout_s)
            left = [node for node in named if node not in voters]
            return await self._job_records.release(self._job, left)
        except RAFT_OR_STORAGE_ERRORS as error:
            logger.info("event=change_voters_failed job=%s error=%s", self._job, error)
            return False

    async def _form(self, node: str, voters: tuple[str, ...] = ()) -> bool:
        """Ask a node to join. `voters` is needed only while the group has its first voters."""
        group = self._group
        floor, wire = group.known_commit, self._wire
        form = Form(
            self._job, voters, campaign=False, recoveries=group.recoveries, floor=floor, wire=wire
        )
        method, timeout_s = calls.form_method(wire), self._config.call_timeout_s
        try:
            code = (await calls.call(self._ports.rpc, node, method, form, timeout_s)).code
        except BadMessage:
            return False
        if code is ResponseCode.DAMAGED:
            self._unfit[node] = None
        return code is ResponseCode.OK
