"""`ClusterRecovery`: continues a cluster without nodes that an operator has declared lost.

A recovery has these steps, in this order:

1. The survivors promise to pause the schedules, if tags may have lost changes.
2. The layout's Raft group continues on one survivor, if the group has lost its majority.
3. The layout gives the lost nodes up, which makes tags and job records available again.
4. Each job without a majority continues on one survivor, or is killed if no survivor has its log.

Each request derives the next step from the cluster's current state. A recovery can therefore be
interrupted at any point, and be repeated through any survivor.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from peerdisco.node.coordination.catalog.job_records import PREFIX
from peerdisco.node.coordination.errors import JobUnreachable, NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.ports import RAFT_OR_STORAGE_ERRORS
from peerdisco.node.joining.layout_group import LayoutGroup
from peerdisco.node.joining.members import ClusterMembers
from peerdisco.node.recovery.damage import Damage, assess_damage
from peerdisco.node.recovery.survivors import Report, Survivors
from peerdisco.node.status.facts import LAYOUT_GROUP
from peerdisco.node.status.safety import unavailable_groups
from peerdisco_common.background import each
from peerdisco_common.display import few
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound
from peerdisco_common.rest.recovery import RecoveryPlan
from peerdisco_dht import PARTITIONS, GiveUp, NodeState, Storage
from peerdisco_dht.layout.movement import Movement, movement
from peerdisco_election import Inspector
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)


class ClusterRecovery(msgspec.Struct, frozen=True):
    """Plans and performs the steps of `peerdisco recover`."""

    membership: Membership
    members: ClusterMembers
    storage: Storage
    layout_group: LayoutGroup
    raft: Inspector
    jobs: Jobs
    survivors: Survivors
    name_of: Callable[[str], str]

    async def advance(self, names: Sequence[str], *, confirmed: bool) -> RecoveryPlan:
        """Return the remaining plan, and perform its next step if the plan is `confirmed`.

        Raises Conflict if a named node responds, or if a node that is not named does not respond.
        """
        given_up = self.storage.layout.lost
        needed = self._list_needed_nodes()
        known = dict.fromkeys((*needed, *self.membership.known(), *given_up))
        named = [node for node in known if node in names or self.name_of(node) in names]
        asked = (node for node in (*needed, *named) if node not in given_up)
        responses = await self.survivors.collect_reports(asked)
        responses = {node: report for node, report in responses.items() if node not in given_up}
        reports = {node: report for node, report in responses.items() if report is not None}
        damage = assess_damage(reports)
        needed += damage.absent_voters
        known |= dict.fromkeys(needed)
        lost = [self._find_lost_node(name, known, responses) for name in names]
        others = [node for node in dict.fromkeys(needed) if node not in (*lost, *given_up)]
        self._require_reports(others, responses)

        plan = self._build_plan(lost, reports, damage)
        if not confirmed:
            return plan
        try:
            step = await self._perform_step(plan, reports, damage)
        except (*RAFT_OR_STORAGE_ERRORS, JobUnreachable, NoSuchJob) as error:
            step = f"trying again ({error})"
        return replace(plan, step=step, done=not step)

    def _list_needed_nodes(self) -> list[str]:
        """List the nodes that may store data, or may have a vote in a Raft group."""
        layout = self.storage.layout
        placed = [
            node.id
            for placement in (layout.placement, *layout.previous)
            for node in placement.nodes
            if node.state is not NodeState.GONE and not self.layout_group.has_left(node.id)
        ]
        return [*placed, *layout.voters, *self.members.permanent()]

    def _find_lost_node(self, name: str, known: Collection[str], running: Collection[str]) -> str:
        """Return the ID for a name, which a replacement for the lost node may already share."""
        matches = [node for node in known if name in (node, self.name_of(node))]
        if not matches:
            raise NotFound(f"the cluster has no node {name!r}: `peerdisco nodes` lists the nodes")
        silent = [node for node in matches if node not in running]
        if not silent:
            raise Conflict(
                f"{name} responds, so it is not lost. If a lost node had the same name, use its ID "
                "from `peerdisco nodes`. To retire a running node, use `peerdisco layout drain`"
            )
        remaining = [node for node in silent if node not in self.storage.layout.lost]
        if len(remaining) > 1:
            raise BadRequest(
                f"several nodes are named {name!r}. Use their IDs: {' '.join(remaining)}"
            )
        return (remaining or silent)[-1]

    def _require_reports(
        self, nodes: Sequence[str], responses: Mapping[str, Report | None]
    ) -> None:
        if silent := [node for node in nodes if node not in responses]:
            raise Conflict(
                "these nodes do not respond either, and may have newer data: "
                f"{self._join_names(silent)}. Start them, or name them as lost too"
            )
        if starting := [node for node in nodes if responses[node] is None]:
            raise Conflict(f"these nodes are still starting: {self._join_names(starting)}")

    def _build_plan(
        self, lost: Sequence[str], reports: Mapping[str, Report], damage: Damage
    ) -> RecoveryPlan:
        layout = self.storage.layout
        remaining = tuple(node for node in lost if node not in layout.lost)
        effect = movement(layout, GiveUp(remaining), {}) if remaining else Movement()
        if effect.refused:
            raise Conflict(
                "no node that stores data has survived. Start a new cluster with empty data "
                "directories, and load a backup with `peerdisco restore`"
            )
        is_pausing = any(report.is_pausing for report in reports.values())
        return RecoveryPlan(
            lost_nodes={node: self.name_of(node) for node in lost},
            survivors=tuple(sorted(map(self.name_of, reports))),
            stale_tags=effect.stale / PARTITIONS,
            lost_tags=effect.lost / PARTITIONS,
            continued_jobs=_list_jobs([*damage.keepers, *damage.unopened]),
            killed_jobs=_list_jobs(damage.lost),
            pauses_schedules=bool(effect.stale or effect.lost or is_pausing),
        )

    async def _perform_step(
        self, plan: RecoveryPlan, reports: Mapping[str, Report], damage: Damage
    ) -> str:
        """Perform the next step and describe it, or return "" if the recovery is complete."""
        remaining = tuple(node for node in plan.lost_nodes if node not in self.storage.layout.lost)
        if alive := [node for node in remaining if node in self.membership.alive()]:
            return f"waiting until no node has contact with {self._join_names(alive)}"
        if remaining and plan.pauses_schedules:
            await self.survivors.request_pause([*reports])
        if LAYOUT_GROUP in damage.keepers:
            await self.raft.recover(LAYOUT_GROUP, damage.keepers[LAYOUT_GROUP], confirmed=True)
        elif LAYOUT_GROUP in damage.lost:
            keeper = self._choose_layout_founder(reports)
            await self.raft.recover(LAYOUT_GROUP, keeper, confirmed=True)
        if remaining:
            logger.warning("recovery_gives_up nodes=%s", ",".join(remaining))
            if refusal := await self.layout_group.change(GiveUp(remaining)):
                raise Conflict(refusal)
            return f"giving up {self._join_names(remaining)}"
        if any(report.is_pausing for report in reports.values()):
            return "pausing the schedules"
        if plan.continued_jobs or plan.killed_jobs:
            await self._recover_jobs(damage)
            return f"recovering jobs: {few([*plan.continued_jobs, *plan.killed_jobs])}"
        living = [*filter(None, map(self.membership.member, self.members.alive()))]
        if stuck := unavailable_groups(self.storage.layout, living):
            return f"waiting for these Raft groups: {few(stuck)}"
        return ""

    def _choose_layout_founder(self, reports: Mapping[str, Report]) -> str:
        """Choose the storage node whose copy of the layout starts a new Raft log."""
        return max(node.id for node in self.storage.layout.nodes if node.id in reports)

    async def _recover_jobs(self, damage: Damage) -> None:
        async def continue_job(job: str) -> None:
            await self.raft.recover(PREFIX + job, damage.keepers[PREFIX + job], confirmed=True)

        await each(_list_jobs(damage.keepers), continue_job)
        await each(_list_jobs(damage.lost), self.jobs.kill)

    def _join_names(self, nodes: Sequence[str]) -> str:
        return ", ".join(sorted(map(self.name_of, nodes)))


def _list_jobs(groups: Iterable[str]) -> tuple[str, ...]:
    return tuple(group.removeprefix(PREFIX) for group in groups if group.startswith(PREFIX))
