"""The routes of Disco's REST API for nodes, including its configuration table.

In Disco, the table defines which nodes belong to the cluster. peerdisco's nodes join by themselves,
so saving a table can only set their slots, take them out of service, or put them back. A node that
is out of service receives no tasks, and its data moves to other nodes.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

from aiohttp import web

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.cluster.nodes import NodesApi
from peerdisco.node.api.disco.wire import read_value
from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco.node.status.slots import SLOTS_MAX
from peerdisco_common.fault_tolerance import DRAINING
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
"""The maximum number of active jobs whose tasks `nodeinfo` lists."""
OUT = "taken out of the table of nodes"
NO_SLOTS = "has no slots in the table of nodes"
"""A node with 0 slots is paused with this reason, because jobs already wait for paused nodes."""
KIB = 1024
TABLE_MAX = 10_000
"""The maximum number of nodes in a table, after its ranges are expanded."""
NAME_CHARACTERS_MAX = 400
TAGS_PAGE = 1000

_RANGE = re.compile(r"(?P<prefix>.*?)(?P<first>[0-9]{1,9}):(?P<last>[0-9]{1,9})")

Table = tuple[tuple[str, str], ...]


class DiscoNodes:
    """Serves the routes for nodes under `/disco/`."""

    def __init__(
        self,
        storage: Storage,
        cluster: ClusterApi,
        nodes: NodesApi,
        storage_api: StorageApi,
        jobs: JobsApi,
    ) -> None:
        self._storage = storage
        self._cluster = cluster
        self._nodes = nodes
        self._storage_api = storage_api
        self._jobs = jobs
        self._tag_scan_lock = asyncio.Lock()

    def routes(self) -> tuple[Route, ...]:
        control = "/disco/ctrl"
        return (
            Route("GET", "/disco/version", self._handle_version, Access.READ),
            Route("GET", f"{control}/nodeinfo", self._handle_node_info, Access.READ),
            Route("GET", f"{control}/load_config_table", self._handle_load_table, Access.READ),
            Route("POST", f"{control}/save_config_table", self._handle_save_table, Access.ADMIN),
            Route("GET", f"{control}/get_blacklist", self._handle_list_paused, Access.READ),
            Route("POST", f"{control}/blacklist", self._handle_pause, Access.ADMIN),
            Route("POST", f"{control}/whitelist", self._handle_resume, Access.ADMIN),
            Route("GET", f"{control}/get_gc_blacklist", self._handle_list_draining, Access.READ),
            Route("POST", f"{control}/gc_blacklist", self._handle_drain, Access.ADMIN),
            Route("POST", f"{control}/gc_whitelist", self._handle_undrain, Access.ADMIN),
            Route("POST", "/ddfs/ctrl/hosted_tags", self._handle_hosted_tags, Access.WRITE),
        )

    async def _handle_version(self, _request: web.Request) -> web.StreamResponse:
        """Return the Disco version that this API implements. Clients compare it with their own."""
        return json_response(DISCO_VERSION)

    async def _handle_node_info(self, _request: web.Request) -> web.StreamResponse:
        await self._cluster.refresh()
        tasks = await self._list_running_jobs()
        return json_response(
            {
                member.name: _describe_node(member, tasks[member.name])
                for member in self._list_members()
            }
        )

    async def _handle_load_table(self, _request: web.Request) -> web.StreamResponse:
        return json_response(self._build_table())

    async def _handle_save_table(self, request: web.Request) -> web.StreamResponse:
        """Apply Disco's node table, which lists nodes with their numbers of task slots.

        Nodes that are not in the table stop receiving tasks and data.
        """
        lines = _expand_ranges(await read_value(request, Table))
        table = dict(lines)
        members = {member.name: member for member in self._list_members()}
        if len(table) < len(lines):
            raise Refused(400, "duplicate nodes")
        if not table:
            raise Refused(400, "invalid config: at least one node must remain")
        for name, slots in table.items():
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
            if self._is_out_of_service(member) == (name in table):
                await self._set_in_service(
                    member, LayoutAction.ADD if name in table else LayoutAction.DRAIN
                )
        # The members are read again, because the nodes that were put back have been resumed.
        for member in self._list_members():
            if member.name in table and member.id == members[member.name].id:
                await self._set_slots(member, int(table[member.name]))
        return json_response("table saved!")

    async def _set_slots(self, member: MemberView, slots: int) -> None:
        if slots == _count_slots(member):
            return
        if slots == 0:
            await self._nodes.pause(member.id, NO_SLOTS)
            return
        if slots != member.slots:
            await self._nodes.set_slots(member.id, slots)
        if member.paused == NO_SLOTS:
            await self._nodes.resume(member.id)

    async def _set_in_service(self, member: MemberView, action: LayoutAction) -> None:
        """Put a node into service if `action` is `ADD`, and otherwise take it out of service.

        A node that is out of service receives neither tasks nor data.
        """
        if self._storage.layout.node(member.id) is not None:
            await self._storage_api.change(LayoutRequest(action=action, node=member.id))
        if action is LayoutAction.ADD:
            await self._nodes.resume(member.id)
        elif member.state is not MemberState.DEAD:
            await self._nodes.pause(member.id, OUT)

    def _is_out_of_service(self, member: MemberView) -> bool:
        """Return True if a node receives neither tasks nor data."""
        stored = self._storage.layout.node(member.id)
        is_storing = stored is not None and stored.state is NodeState.UP
        return not is_storing and (_is_blacklisted(member) or member.state is MemberState.DEAD)

    async def _handle_list_paused(self, _request: web.Request) -> web.StreamResponse:
        """List the names of the nodes that receive no new tasks."""
        return json_response(
            [member.name for member in self._list_members() if _is_blacklisted(member)]
        )

    async def _handle_pause(self, request: web.Request) -> web.StreamResponse:
        if (name := await self._read_node_name(request)) is not None:
            await self._nodes.pause(name)
        return json_response("")

    async def _handle_resume(self, request: web.Request) -> web.StreamResponse:
        if (name := await self._read_node_name(request)) is not None:
            await self._nodes.resume(name)
        return json_response("")

    async def _handle_list_draining(self, _request: web.Request) -> web.StreamResponse:
        """List the names of the nodes whose data is being moved to other nodes."""
        layout = await self._storage_api.layout()
        return json_response([node.name for node in layout.nodes if node.state == DRAINING])

    async def _handle_drain(self, request: web.Request) -> web.StreamResponse:
        """Move all data off a node."""
        return await self._change_layout(request, LayoutAction.DRAIN)

    async def _handle_undrain(self, request: web.Request) -> web.StreamResponse:
        """Stop moving data off a node, and let it store data again."""
        return await self._change_layout(request, LayoutAction.ADD)

    async def _handle_hosted_tags(self, request: web.Request) -> web.StreamResponse:
        """List the tags that have data on a given node.

        A tag counts if the node stores a replica of the tag itself, or of any of its blobs.

        This reads all tags, so only one request is served at a time. Other clients retry.
        """
        name = await read_value(request, str)
        ids = [member.id for member in self._list_members() if member.name == name]
        if not ids:
            raise Refused(404, "Unknown host.")
        if self._tag_scan_lock.locked():
            raise Refused(503, "Temporary server error. Try again.")
        async with self._tag_scan_lock:
            return json_response(await _list_hosted_tags(self._storage, ids[0]))

    async def _change_layout(
        self, request: web.Request, action: LayoutAction
    ) -> web.StreamResponse:
        if (name := await self._read_node_name(request)) is not None:
            await self._storage_api.change(LayoutRequest(action=action, node=name))
        return json_response("")

    async def _read_node_name(self, request: web.Request) -> str | None:
        """Return the node name in a request's body, or None if no member has that name."""
        name = await read_value(request, str)
        return name if any(member.name == name for member in self._list_members()) else None

    def _list_members(self) -> list[MemberView]:
        return [
            member for member in self._cluster.members() if member.state is not MemberState.LEFT
        ]

    def _build_table(self) -> list[tuple[str, str]]:
        members = [member for member in self._list_members() if not self._is_out_of_service(member)]
        return [(member.name, str(_count_slots(member))) for member in members]

    async def _list_running_jobs(self) -> dict[str, list[str]]:
        """Map each node's name to the job names of the tasks that are running on that node."""
        tasks: dict[str, list[str]] = defaultdict(list)
        for job in (await self._jobs.active())[:JOBS_MAX]:
            # The job may have been purged by now, or be unreachable.
            with suppress(ApiError):
                for attempt in (await self._jobs.status(job)).attempts:
                    tasks[attempt.node].append(job)
        return tasks


async def _list_hosted_tags(storage: Storage, node: str) -> list[str]:
    """Return the sorted names of the tags that have data on a given node.

    A tag counts if the node stores the tag itself, or any of its blobs.

    The blobs of tags with a read token are not checked.
    """
    found: list[str] = []
    after: str | None = ""
    with translate_storage_errors("the tags"):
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
    except NoSuchTag, Denied:
        return False
    blobs = (blob_id(url) for urls in entries for url in urls if url.startswith(BLOB))
    return any(node in storage.blobs.replica_set(blob) for blob in blobs)


def _count_slots(member: MemberView) -> int:
    return 0 if member.paused == NO_SLOTS else member.slots


def _is_blacklisted(member: MemberView) -> bool:
    return member.paused not in ("", NO_SLOTS)


def _describe_node(member: MemberView, tasks: Sequence[str]) -> dict[str, object]:
    used = member.total_bytes - member.free_bytes if member.total_bytes > 0 else 0
    succeeded, transient, failed = member.ended
    info: dict[str, object] = {
        "job_ok": succeeded,
        "data_error": transient,
        "error": failed,
        "max_workers": _count_slots(member),
        "connected": member.state is MemberState.ALIVE,
        "blacklisted": _is_blacklisted(member),
        "diskfree": max(0, member.free_bytes) // KIB,
        "diskused": used // KIB,
    }
    return {**info, "tasks": tasks} if tasks else info


def _expand_ranges(table: Table) -> list[tuple[str, str]]:
    """Expand the host ranges in Disco's node table. `node01:30` becomes thirty nodes."""
    lines: list[tuple[str, str]] = []
    for name, slots in table:
        if len(name) > NAME_CHARACTERS_MAX:
            raise Refused(400, f"invalid config: the name {name:.20}... is too long for a node")
        if len(lines) >= TABLE_MAX:
            raise Refused(400, "invalid config: too many nodes")
        match = _RANGE.fullmatch(name)
        if match is None:
            lines.append((name, slots))
            continue
        first = int(match["first"])
        last = int(match["last"])
        width = len(match["last"])
        if last < first:
            raise Refused(400, "invalid config")
        if last - first >= TABLE_MAX - len(lines):
            raise Refused(400, "invalid config: too many nodes")
        numbers = range(first, last + 1)
        lines += [(f"{match['prefix']}{number:0{width}}", slots) for number in numbers]
    return lines
