"""Chooses the voters of a job's Raft group, replaces dead voters, and grows small groups.

A voter that was unreachable when the group was formed is asked to join once it is alive. Until
then, the group tolerates one failure less than its size suggests. Voters that acknowledge the
leader's log have evidently joined, so maintaining a healthy group needs no extra calls.

A membership change has four steps, and the leader may fail between any two of them:

1. The new voter joins the group.
2. The job record is updated to list both the old and the new voters.
3. The group changes its configuration by joint consensus (Raft paper, section 6).
4. The old voters are removed from the job record.

The next leader completes an unfinished change. A voter that was replaced while it was down reads
the record when it returns, and deletes its copy of the group.
"""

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

Check 1 is skipped, because the calls that form the group are often still in transit then, and many
jobs end before check 2.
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
    """Choose up to `size` Raft voters for a new job, with the intended leader first.

    This node is the intended leader, unless it stores no data and other nodes do. `zones` maps each
    node that stores data to its zone. Leave ephemeral nodes out of `alive` and `known`, even if
    this node is one.

    If too few nodes are alive, known nodes that seem dead are chosen too. The group then forms as
    soon as a majority is reachable. That is safer than a group with a single voter, which one
    failure would destroy.
    """
    own = [me] if me in alive or me in known else []
    others = [node for node in alive if node != me]
    absent = [node for node in known if node != me and node not in others]
    size = _limit_size(size, len(own) + len(others) + len(absent))
    living = spread_voters((), [*own, *rng.sample(others, len(others))], zones, size)
    absent = rng.sample(absent, len(absent))
    voters = [*living, *spread_voters((), absent, zones, size - len(living))]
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
    """Return the voters that a Raft group should have, or None to leave the group as it is.

    The dead voters in `missing` are replaced by live nodes. A dead voter is removed without a
    replacement only if the group has more voters than `size`, and more than the cluster has nodes.

    Live voters are replaced too if one zone holds a majority and other zones have enough nodes.
    Otherwise, losing that zone would stop the job.
    """
    target = _limit_size(size, len(alive))
    voters_by_zone = Counter(zones.get(node, node) for node in voters)
    is_lopsided = 2 * max(voters_by_zone.values()) > len(voters) > 1 and len({*zones.values()}) > 2
    if not missing and len(voters) >= target and not is_lopsided:
        return None
    kept = sorted((node for node in voters if node not in missing), key=lambda node: node != me)
    candidates = [node for node in alive if node not in voters]
    rng.shuffle(candidates)
    size_min = size if missing and 1 < size <= len(alive) < len(voters) else len(voters)
    planned = spread_voters(kept, candidates, zones, max(target, size_min))
    if {*planned} == {*voters} or len(planned) < size_min or me not in planned:
        return None
    # An even number of voters needs a larger majority, but tolerates no more failures.
    if len(planned) % 2 == 0:
        return None
    return (me, *(node for node in planned if node != me))


def _limit_size(size: int, nodes: int) -> int:
    """Limit a Raft group's size to the number of available nodes.

    Returns `size` if there are at least that many nodes, or else the largest odd number up to
    `nodes`.
    """
    return size if nodes >= size else max(1, nodes - 1 + nodes % 2)


class VoterUpkeep:
    """Replaces lost voters in one job's Raft group. It runs on the group's leader.

    Pass `is_new=True` if the group still has its original voters.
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
        self._unusable_nodes: dict[str, None] = {}
        """Live nodes that cannot be voters, such as those whose copy of the log is damaged."""
        self._is_record_current = is_new
        """True if the job record is known to list exactly the group's voters."""

    async def run(self) -> None:
        """Check the Raft group's voters at intervals and change them if needed, until cancelled."""
        for number in count(1):
            await asyncio.sleep(self._config.upkeep_interval_s)
            may_call = number in FIRST_CALLS or number % CALLS_EVERY == 0
            if not may_call and self._seems_complete():
                continue
            members = self._ports.members
            compatible = supporting_nodes(members.alive(), members.wires(), self._wire)
            alive = members.without_ephemeral(
                node for node in compatible if node not in self._unusable_nodes
            )
            voters = plan_voters(
                self._ports.me,
                self._group.voters,
                self._find_missing(alive, asyncio.get_running_loop().time()),
                alive,
                members.zones(),
                self._get_target_size(),
                self._ports.rng,
            )
            if voters is None and may_call and not self._is_record_current:
                voters = self._group.voters if await self._is_record_outdated() else None
            if voters is not None:
                self._is_record_current = await self._change(voters)
            if may_call:
                await self._invite_absent_voters(alive)

    def _get_target_size(self) -> int:
        return self._config.voters or self._ports.members.group_size()

    def _seems_complete(self) -> bool:
        """Return True if the Raft group has enough voters, and all of them are alive.

        They must also have been alive at the previous check.

        This quick test avoids a full check, which is too slow for a node that leads hundreds of
        groups.
        """
        voters = self._group.voters
        alive = self._ports.members.alive()
        is_full = len(voters) >= self._get_target_size() and all(node in alive for node in voters)
        return is_full and not self._missing_since and not self._unusable_nodes

    async def _invite_absent_voters(self, alive: Sequence[str]) -> None:
        """Ask the live voters that are not following this leader to join the group."""
        known = (self._ports.me, *self._group.followers)
        for node in self._group.all_voters:
            if node in known or node not in alive:
                continue
            try:
                await self._invite(node, await self._job_records.founders(self._job))
            except RAFT_OR_STORAGE_ERRORS as error:
                logger.info("event=form_failed job=%s node=%s error=%s", self._job, node, error)

    def _find_missing(self, alive: Sequence[str], now: float) -> list[str]:
        """Return the voters that have been absent from `alive` for at least `voter_missing_s`."""
        since = self._missing_since
        self._missing_since = {
            node: since.get(node, now) for node in self._group.voters if node not in alive
        }
        limit = self._config.voter_missing_s
        return [node for node, at in self._missing_since.items() if now - at >= limit]

    async def _is_record_outdated(self) -> bool:
        """Return True if an interrupted change has left the wrong voters in the job record."""
        try:
            record = await self._job_records.read(self._job)
        except RAFT_OR_STORAGE_ERRORS as error:
            logger.debug("event=job_record_unreadable job=%s error=%s", self._job, error)
            return False
        self._is_record_current = record is None or {*record.voters} == {*self._group.voters}
        return not self._is_record_current

    async def _change(self, voters: tuple[str, ...]) -> bool:
        """Change the Raft group's voters, and return True if the job's record then lists them.

        If an earlier change failed, the voters that it added stay in the record until this change
        is committed. They are needed to repair the group if it loses its leader in the meantime.
        """
        logger.info("event=change_voters job=%s voters=%s", self._job, ",".join(voters))
        # The record must list the old voters until the change is committed. Otherwise, one that
        # restarts would delete its copy of the group while the group still needs its vote.
        old_and_new = tuple(dict.fromkeys((*voters, *self._group.voters)))
        try:
            for node in voters:
                if node not in self._group.voters and not await self._invite(node):
                    return False
            recorded = await self._job_records.admit(self._job, old_and_new)
            if not recorded:
                return False
            await self._group.change_voters(voters, timeout=self._config.commit_timeout_s)
            replaced = [node for node in recorded if node not in voters]
            return await self._job_records.release(self._job, replaced)
        except RAFT_OR_STORAGE_ERRORS as error:
            logger.info("event=change_voters_failed job=%s error=%s", self._job, error)
            return False

    async def _invite(self, node: str, voters: tuple[str, ...] = ()) -> bool:
        """Ask a node to join the job's Raft group.

        Pass `voters` only if the group's voters have never changed. Otherwise, the node must learn
        them from the log.
        """
        group = self._group
        form = Form(
            job=self._job,
            voters=voters,
            campaign=False,
            recoveries=group.recoveries,
            floor=group.known_commit,
            wire=self._wire,
        )
        method = calls.JOIN
        timeout_s = self._config.call_timeout_s
        try:
            response = await calls.call(self._ports.rpc, node, method, form, timeout_s)
        except BadMessage:
            return False
        if response.code is ResponseCode.DAMAGED:
            self._unusable_nodes[node] = None
        return response.code is ResponseCode.OK
