"""Disco's REST API for nodes, mostly under `/disco/ctrl/`.

Nodes join by themselves. So saving a table of nodes can only set their slots, take nodes out (they
get no tasks, and their data moves away), and put them back in.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

from aiohttp import web

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.cluster.nodes import NodesApi
from peerdisco.node.api.disco.wire import read_value
from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco.node.status.slots import SLOTS_MAX
from peerdisco_common.rest.errors import ApiError
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_dht import Denied, NodeState, NoSuchTag, Storage, key_of_name
from peerdisco_dht.tags.tags import PREFIX
from peerdisco_webui.disco_errors import Refused
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response

DISCO_VERSION = "0.5.4"
JOBS_MAX = 50
"""Maximum number of active jobs whose tasks `nodeinfo` lists."""
DRAINING = "draining"
OUT = "taken out of the table of nodes"
NO_SLOTS = "has no slots in the table of nodes"
"""A node with 0 slots is paused with this reason, since jobs already wait for paused nodes."""
KIB = 1024
TABLE_MAX = 10_000
"""Maximum number of nodes in a table after its ranges are expanded."""
NAME_CHARACTERS_MAX = 400
TAGS_PAGE = 1000

_RANGE = re.compile(r"(?P<prefix>.*?)(?P<first>[0-9]{1,9}):(?P<last>[0-9]{1,9})")

Table = tuple[tuple[str, str], ...]


class DiscoNodes:
    """Handlers of nodes below `/disco/`."""

    def __init__(
        self,
        files: Storage,
        cluster: ClusterApi,
        nodes: NodesApi,
        storage: StorageApi,
        jobs: JobsApi,
    ) -> None:
        self._files = files
        self._cluster = cluster
        self._nodes = nodes
        self._storage = storage
        self._jobs = jobs
        self._reads_tags = asyncio.Lock()

    def routes(self) -> tuple[Route, ...]:
        control = "/disco/ctrl"
        return (
            Route("GET", "/disco/version", self.version, Access.READ),
            Route("GET", f"{control}/nodeinfo", self.nodes, Access.READ),
            Route("GET", f"{control}/load_config_table", self.table, Access.READ),
            Route("POST", f"{control}/save_config_table", self.save_table, Access.ADMIN),
            Route("GET", f"{control}/get_blacklist", self.paused, Access.READ),
            Route("POST", f"{control}/blacklist", self.pause, Access.ADMIN),
            Route("POST", f"{control}/whitelist", self.resume, Access.ADMIN),
            Route("GET", f"{control}/get_gc_blacklist", self.draining, Access.READ),
            Route("POST", f"{control}/gc_blacklist", self.drain, Access.ADMIN),
            Route("POST", f"{control}/gc_whitelist", self.undrain, Access.ADMIN),
            Route("POST", "/ddfs/ctrl/hosted_tags", self.hosted_tags, Access.WRITE),
        )

    async def version(self, request: web.Request) -> web.StreamResponse:
        """The version of Disco that this API follows; its clients compare it with their own."""
        del request
        return json_response(DISCO_VERSION)

    async def nodes(self, request: web.Request) -> web.StreamResponse:
        del request
        await self._cluster.refresh()
        tasks = await self._tasks()
        return json_response(
            {member.name: _info(member, tasks[member.name]) for member in self._members()}
        )

    async def table(self, request: web.Request) -> web.StreamResponse:
        del request
        return json_response(self._table())

    async def save_table(self, request: web.Request) -> web.StreamResponse:
        """Set the slots of the nodes in a table, and take out those that it lacks."""
        lines = _expanded(await read_value(request, Table))
        given, members = dict(lines), {member.name: member for member in self._members()}
        if len(given) < len(lines):
            raise Refused(400, "duplicate nodes")
        if not given:
            raise Refused(400, "invalid config: at least one node must remain")
        for name, slots in given.items():
            if name not in members:
                raise Refused(
                    400,
                    f"invalid config: {name:.100} is not a node of this cluster; `peerdisco token "
                    "join` prints the command to run there",
                )
            if not re.fullmatch("[0-9]{1,9}", slots) or int(slots) > SLOTS_MAX:
                raise Refused(
                    400,
                    f"invalid config: {name} may have 0 to {SLOTS_MAX} slots; got {slots!r:.20}",
                )
        for name, member in members.items():
            if self._is_out(member) == (name in given):
                await self._move(member, LayoutAction.ADD if name in given else LayoutAction.DRAIN)
        for member in self._members():  # read again: nodes that were put back are resumed
            if member.name in given and member.id == members[member.name].id:
                await self._set_slots(member, int(given[member.name]))
        return json_response("table saved!")

    async def _set_slots(self, member: MemberView, slots: int) -> None:
        if slots == _slots(member):
            return
        if slots == 0:
            await self._nodes.pause(member.id, NO_SLOTS)
            return
        if slots != member.slots:
            await self._nodes.set_slots(member.id, slots)
        if member.paused == NO_SLOTS:
            await self._nodes.resume(member.id)

    async def _move(self, member: MemberView, action: LayoutAction) -> None:
        """Put a node into the table or take it out."""
        if self._files.layout.node(member.id) is not None:
            await self._storage.change(LayoutRequest(action=action, node=member.id))
        if action is LayoutAction.ADD:
            await self._nodes.resume(member.id)
        elif member.state is not MemberState.DEAD:
            await self._nodes.pause(member.id, OUT)

    def _is_out(self, member: MemberView) -> bool:
        """Whether a node gets neither tasks nor data."""
        stored = self._files.layout.node(member.id)
        is_storing = stored is not None and stored.state is NodeState.UP
        return not is_storing and (_is_blacklisted(member) or member.state is MemberState.DEAD)

    async def paused(self, request: web.Request) -> web.StreamResponse:
        """Names of the nodes that get no new tasks."""
        del request
        return json_response([one.name for one in self._members() if _is_blacklisted(one)])

    async def pause(self, request: web.Request) -> web.StreamResponse:
        if (name := await self._known(request)) is not None:
            await self._nodes.pause(name)
        return json_response("")

    async def resume(self, request: web.Request) -> web.StreamResponse:
        if (name := await self._known(request)) is not None:
            await self._nodes.resume(name)
        return json_response("")

    async def draining(self, request: web.Request) -> web.StreamResponse:
        """Names of the nodes from which data is moved away."""
        del request
        layout = await self._storage.layout()
        return json_response([node.name for node in layout.nodes if node.state == DRAINING])

    async def drain(self, request: web.Request) -> web.StreamResponse:
        """Move all data off a node."""
        return await self._change(request, LayoutAction.DRAIN)

    async def undrain(self, request: web.Request) -> web.StreamResponse:
        """Store data on a node again."""
        return await self._change(request, LayoutAction.ADD)

    async def hosted_tags(self, request: web.Request) -> web.StreamResponse:
        """List the tags that have a replica on a node, or a blob with a replica there.

        This reads all tags, so only one request is served at a time; clients retry.
        """
        name = await read_value(request, str)
        ids = [member.id for member in self._members() if member.name == name]
        if not ids:
            raise Refused(404, "Unknown host.")
        if self._reads_tags.locked():
            raise Refused(503, "Temporary server error. Try again.")
        async with self._reads_tags:
            return json_response(await _hosted_tags(self._files, ids[0]))

    async def _change(self, request: web.Request, action: LayoutAction) -> web.StreamResponse:
        if (name := await self._known(request)) is not None:
            await self._storage.change(LayoutRequest(action=action, node=name))
        return json_response("")

    async def _known(self, request: web.Request) -> str | None:
        """The node that the body names, or None if it is unknown."""
        name = await read_value(request, str)
        return name if any(member.name == name for member in self._members()) else None

    def _members(self) -> list[MemberView]:
        return [one for one in self._cluster.members() if one.state is not MemberState.LEFT]

    def _table(self) -> list[tuple[str, str]]:
        members = [member for member in self._members() if not self._is_out(member)]
        return [(member.name, str(_slots(member))) for member in members]

    async def _tasks(self) -> dict[str, list[str]]:
        """The jobs of the tasks that run on each node, by its name."""
        tasks: dict[str, list[str]] = defaultdict(list)
        for job in (await self._jobs.active())[:JOBS_MAX]:
            with suppress(ApiError):  # the job may be purged by now, or unreachable
                for attempt in (await self._jobs.status(job)).attempts:
                    tasks[attempt.node].append(job)
        return tasks


async def _hosted_tags(storage: Storage, node: str) -> list[str]:
    """The sorted names of the tags that have a replica on a node, or a blob with one.

    The blobs of tags with a read token are not checked.
    """
    found: list[str] = []
    after: str | None = ""
    with translated("the tags"):
        while after is not None:
            page = await storage.tags.list(after=after, limit=TAGS_PAGE)
            found += [name for name in page.names if await _is_hosted(storage, name, node)]
            after = page.next or None
    return found


async def _is_hosted(storage: Storage, name: str, node: str) -> bool:
    if node in storage.register_set(key_of_name(PREFIX + name)):
        return True
    try:
        entries = (await storage.tags.get(name)).urls
    except (NoSuchTag, Denied):
        return False
    blobs = (blob_id(url) for urls in entries for url in urls if url.startswith(BLOB))
    return any(node in storage.blobs.replica_set(blob) for blob in blobs)


def _slots(member: MemberView) -> int:
    return 0 if member.paused == NO_SLOTS else member.slots


def _is_blacklisted(member: MemberView) -> bool:
    return member.paused not in ("", NO_SLOTS)


def _info(member: MemberView, tasks: Sequence[str]) -> dict[str, object]:
    used = member.total_bytes - member.free_bytes if member.total_bytes > 0 else 0
    succeeded, transient, failed = member.ended
    info: dict[str, object] = {
        "job_ok": succeeded,
        "data_error": transient,
        "error": failed,
        "max_workers": _slots(member),
        "connected": member.state is MemberState.ALIVE,
        "blacklisted": _is_blacklisted(member),
        "diskfree": max(0, member.free_bytes) // KIB,
        "diskused": used // KIB,
    }
    return {**info, "tasks": tasks} if tasks else info


def _expanded(table: Table) -> list[tuple[str, str]]:
    """Expand the ranges in a table: `node01:30` stands for thirty nodes."""
    lines: list[tuple[str, str]] = []
    for name, slots in table:
        if len(name) > NAME_CHARACTERS_MAX:
            raise Refused(400, f"invalid config: the name {name:.20}... is too long for a node")
        if len(lines) >= TABLE_MAX:
            raise Refused(400, "invalid config: too many nodes")
        found = _RANGE.fullmatch(name)
        if found is None:
            lines.append((name, slots))
            continue
        first, last, width = int(found["first"]), int(found["last"]), len(found["last"])
        if last < first:
            raise Refused(400, "invalid config")
        if last - first >= TABLE_MAX - len(lines):
            raise Refused(400, "invalid config: too many nodes")
        numbers = range(first, last + 1)
        lines += [(f"{found['prefix']}{number:0{width}}", slots) for number in numbers]
    return lines
