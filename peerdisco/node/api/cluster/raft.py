"""REST of the Raft groups: inspect them, and recover one that permanently lost its majority."""

from __future__ import annotations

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
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json


class RaftApi:
    """The Raft groups of the whole cluster.

    Args:
        groups: Collects the groups of all nodes.
        name_of: Returns the display name of a node id.
    """

    def __init__(self, groups: Inspector, name_of: Callable[[str], str]) -> None:
        self._groups = groups
        self._name_of = name_of

    def routes(self) -> tuple[Route, ...]:
        group = "/api/v1/raft/{name}"
        return (
            Route("GET", "/api/v1/raft", self._list, Access.READ),
            Route("GET", group, self._show, Access.READ),
            Route("POST", f"{group}/recover", self._recover, Access.ADMIN),
        )

    async def _list(self, request: web.Request) -> web.Response:
        del request
        return json_response(await self.list())

    async def _show(self, request: web.Request) -> web.Response:
        return json_response(await self.show(request.match_info["name"]))

    async def _recover(self, request: web.Request) -> web.Response:
        order = await read_json(request, Recover)
        name = request.match_info["name"]
        return json_response(await self.recover(name, order.keep, confirmed=order.confirmed))

    async def list(self) -> GroupList:
        """All groups that have a member on a responding node, by name."""
        found = await self._groups.all()
        return GroupList(groups=tuple(self._view(name, each) for name, each in found.items()))

    async def show(self, name: str) -> GroupDetail:
        """One group, as its responding members see it."""
        group = await self._groups.one(name)
        if not group.reports:
            raise self._unknown(name, group)
        newest, reports = group.newest, group.reports
        nodes = dict.fromkeys((*newest.voters, *newest.outgoing, *newest.learners, *reports))
        match = reports[group.leader].match if group.leader else {}
        forced = group.recovery
        return GroupDetail(
            **msgspec.structs.asdict(self._view(name, group)),
            members=tuple(
                self._member(node, reports.get(node), newest, match.get(node, -1)) for node in nodes
            ),
            election=self._election(reports),
            era=newest.recoveries,
            recovery="" if forced is None else describe_recovery(forced, self._name_of),
        )

    async def recover(self, name: str, keep: str, *, confirmed: bool) -> Recovery:
        """Make one node the only member of a group without a majority.

        Unless confirmed, only describe the consequences. Conflict if the group has a majority, or
        if another member has a longer log.
        """
        group = await self._groups.one(name)
        if not group.reports and name not in self._groups.rebuilders:
            raise self._unknown(name, group)
        kept = self._find(keep, group.reports or self._groups.alive())
        if group.reports and (objection := group.objection(kept, self._name_of)):
            raise Conflict(objection)
        try:
            done = await self._groups.recover(name, kept, confirmed=confirmed)
        except Dropped as error:
            raise Conflict(error.reason) from None
        return Recovery(
            name=name,
            kept=self._name_of(kept),
            consequence=describe_recovery(done, self._name_of),
            done=confirmed,
        )

    def _view(self, name: str, group: Overview) -> GroupView:
        newest, leader = group.newest, group.leader
        silent, stuck = group.silent
        state, detail = GroupState.LED, ""
        if not leader:
            state = GroupState.STUCK if stuck else GroupState.ELECTING
        if silent:
            names = self._names(silent)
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

    def _member(
        self, node: str, seen: MemberReport | None, newest: MemberReport, match: int
    ) -> GroupMember:
        parts = {
            "voter": newest.voters,
            "leaving voter": newest.outgoing,
            "learner": newest.learners,
        }
        part = next((part for part, nodes in parts.items() if node in nodes), "none")
        name = self._name_of(node)
        if seen is None:
            return GroupMember(node=name, id=node, part=part, role="silent", match=match)
        return GroupMember(
            node=name,
            id=node,
            part=part,
            role=seen.role if seen.takes_part else "given up",
            term=seen.term,
            last=seen.last,
            commit=seen.commit,
            applied=seen.applied,
            snapshot=seen.snapshot,
            match=match,
        )

    def _election(self, reports: Mapping[str, MemberReport]) -> ElectionView | None:
        stood = [(one.election_term, node) for node, one in reports.items() if one.election_term]
        if not stood:
            return None
        term, node = max(stood)
        return ElectionView(
            node=self._name_of(node),
            term=term,
            cause=reports[node].election_cause,
            seconds_ago=reports[node].election_age_s,
        )

    def _unknown(self, name: str, group: Overview) -> NotFound:
        reason = f"no reachable node is a member of group {name}"
        if group.damaged:
            reason += f" with a readable log; damaged on: {self._names(group.damaged)}"
        if name in self._groups.rebuilders:
            reason += f"; to recreate the group, run peerdisco raft recover {name} --keep NODE"
        return NotFound(reason)

    def _find(self, keep: str, nodes: Collection[str]) -> str:
        found = [node for node in nodes if keep in (node, self._name_of(node))]
        if len(found) == 1:
            return found[0]
        members = ", ".join(f"{self._name_of(node)} ({node})" for node in nodes)
        problem = "matches several members, so use the id" if found else "is not a reachable member"
        raise BadRequest(f"{keep} {problem}; reachable members: {members}")

    def _names(self, nodes: Sequence[str]) -> str:
        return ", ".join(map(self._name_of, nodes))
