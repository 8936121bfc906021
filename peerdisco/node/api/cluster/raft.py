"""The routes that inspect Raft groups, and recover a group that has lost its majority for good."""

from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec
from aiohttp import web

from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound
from peerdisco_common.rest.raft import (
    ElectionView,
    GroupDetail,
    GroupList,
    GroupMember,
    GroupState,
    GroupView,
    Recover,
    Recovery,
)
from peerdisco_election import Dropped, Inspector, MemberReport, Overview, describe_recovery
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json


class RaftApi:
    """Inspects and recovers the Raft groups of the whole cluster.

    Args:
        groups: Collects the state of the groups from all nodes.
        name_of: Returns the display name for a node ID.
    """

    def __init__(self, groups: Inspector, name_of: Callable[[str], str]) -> None:
        self._groups = groups
        self._name_of = name_of

    @Operation("list_raft_groups", "GET /api/v1/raft", Access.READ, returns=GroupList)
    async def _handle_list(self, _request: web.Request) -> web.Response:
        """List the Raft groups."""
        return json_response(await self.list())

    @Operation("get_raft_group", "GET /api/v1/raft/{name}", Access.READ, returns=GroupDetail)
    async def _handle_show(self, request: web.Request) -> web.Response:
        """Inspect a Raft group and its members."""
        return json_response(await self.show(request.match_info["name"]))

    @Operation(
        "recover_raft_group",
        "POST /api/v1/raft/{name}/recover",
        Access.ADMIN,
        body=Recover,
        returns=Recovery,
    )
    async def _handle_recover(self, request: web.Request) -> web.Response:
        """Force the recovery of a Raft group from one member."""
        body = await read_json(request, Recover)
        name = request.match_info["name"]
        return json_response(await self.recover(name, body.keep, confirmed=body.confirmed))

    async def list(self) -> GroupList:
        """List all groups that have a member on a responding node."""
        found = await self._groups.all()
        return GroupList(
            groups=tuple(self._describe_group(name, group) for name, group in found.items())
        )

    async def show(self, name: str) -> GroupDetail:
        """Return the state of a group, as reported by its responding members."""
        group = await self._groups.inspect_group(name)
        if not group.reports:
            raise self._build_not_found(name, group)
        newest = group.newest
        reports = group.reports
        nodes = dict.fromkeys((*newest.voters, *newest.outgoing, *newest.learners, *reports))
        match = reports[group.leader].match if group.leader else {}
        recovery = group.recovery
        return GroupDetail(
            **msgspec.structs.asdict(self._describe_group(name, group)),
            members=tuple(
                self._describe_member(node, reports.get(node), newest, match.get(node, -1))
                for node in nodes
            ),
            election=self._describe_last_election(reports),
            era=newest.recoveries,
            recovery="" if recovery is None else describe_recovery(recovery, self._name_of),
        )

    async def recover(self, name: str, keep: str, *, confirmed: bool) -> Recovery:
        """Make the node `keep` the only member of a group that has lost its majority.

        Without `confirmed`, this only describes the consequences. Raises Conflict if the group
        still has a majority, or if another member has a longer log.
        """
        group = await self._groups.inspect_group(name)
        if not group.reports and name not in self._groups.rebuilders:
            raise self._build_not_found(name, group)
        kept = self._find_node_id(keep, group.reports or self._groups.alive())
        if group.reports:
            objection = group.find_recovery_obstacle(kept, self._name_of)
            if objection:
                raise Conflict(objection)
        try:
            recovery = await self._groups.recover(name, kept, confirmed=confirmed)
        except Dropped as error:
            raise Conflict(error.reason) from None
        return Recovery(
            name=name,
            kept=self._name_of(kept),
            consequence=describe_recovery(recovery, self._name_of),
            done=confirmed,
        )

    def _describe_group(self, name: str, group: Overview) -> GroupView:
        newest = group.newest
        leader = group.leader
        silent, is_stuck = group.missing_voters
        state = GroupState.LED
        detail = ""
        if not leader:
            state = GroupState.STUCK if is_stuck else GroupState.ELECTING
        if silent:
            names = self._join_names(silent)
            verb = "is" if len(silent) == 1 else "are"
            detail = f"{len(silent)} of {len(newest.voters)} voters {verb} not responding: {names}"
        if state is GroupState.STUCK:
            detail += (
                "; the group cannot commit anything until it has a majority again. Only if the "
                f"voters are permanently lost: peerdisco raft recover {name} --keep NODE"
            )
        return GroupView(
            name=name,
            state=state,
            detail=detail,
            leader=self._name_of(leader) if leader else "",
            term=newest.term,
            voters=tuple(map(self._name_of, newest.voters)),
        )

    def _describe_member(
        self, node: str, report: MemberReport | None, newest: MemberReport, match: int
    ) -> GroupMember:
        parts = {
            "voter": newest.voters,
            "leaving voter": newest.outgoing,
            "learner": newest.learners,
        }
        part = next((part for part, nodes in parts.items() if node in nodes), "none")
        name = self._name_of(node)
        if report is None:
            return GroupMember(node=name, id=node, part=part, role="silent", match=match)
        return GroupMember(
            node=name,
            id=node,
            part=part,
            role=report.role if report.takes_part else "given up",
            term=report.term,
            last=report.last,
            commit=report.commit,
            applied=report.applied,
            snapshot=report.snapshot,
            match=match,
        )

    def _describe_last_election(self, reports: Mapping[str, MemberReport]) -> ElectionView | None:
        candidacies = [
            (report.election_term, node) for node, report in reports.items() if report.election_term
        ]
        if not candidacies:
            return None
        term, node = max(candidacies)
        return ElectionView(
            node=self._name_of(node),
            term=term,
            cause=reports[node].election_cause,
            seconds_ago=reports[node].election_age_s,
        )

    def _build_not_found(self, name: str, group: Overview) -> NotFound:
        reason = f"no reachable node is a member of group {name}"
        if group.damaged:
            reason += f" with a readable log; damaged on: {self._join_names(group.damaged)}"
        if name in self._groups.rebuilders:
            reason += f"; to recreate the group, run peerdisco raft recover {name} --keep NODE"
        return NotFound(reason)

    def _find_node_id(self, keep: str, nodes: Collection[str]) -> str:
        found = [node for node in nodes if keep in (node, self._name_of(node))]
        if len(found) == 1:
            return found[0]
        members = ", ".join(f"{self._name_of(node)} ({node})" for node in nodes)
        problem = "matches several members, so use the id" if found else "is not a reachable member"
        raise BadRequest(f"{keep} {problem}; reachable members: {members}")

    def _join_names(self, nodes: Sequence[str]) -> str:
        return ", ".join(map(self._name_of, nodes))
