"""The routes of Disco's REST API for tags and garbage collection, under `/ddfs/`.

This is a stateless adapter for `/api/v1`. Tags have Disco's format, and errors are plain text with
Disco's status codes. peerdisco has no master and names blobs by their content, so a few things
differ:
- A blob's URL contains its hash. Any node can serve it, so its host is the responding node.
- `new_blob` returns a single URL (see `blobs.py`).
- Only the latest version of a tag can be read, and that requires the tag's read token.
- `gc_start` accepts GET only from programs, because a link on a web page must change nothing.
"""

import base64
import binascii
from collections.abc import Callable
from itertools import accumulate

import msgspec
from aiohttp import hdrs, web

from peerdisco.node.api.disco.blobs import check_name
from peerdisco.node.api.storage.tags import (
    ATTRIBUTE_BYTES_MAX,
    ATTRIBUTE_NAME_MAX,
    ENTRY_BYTES,
    TagsApi,
    prepare_entries,
)
from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco_common.rest.disco_urls import (
    as_disco,
    calendar,
    disco_entry,
    disco_tag_url,
    tag_id,
    without_port,
)
from peerdisco_common.rest.errors import ApiError, TooLarge
from peerdisco_common.rest.messages import Append, Replace, TagTokenKind, TagView
from peerdisco_common.rest.upkeep import CollectionAction
from peerdisco_common.urls import lists_code, unwrap_text, wrap_text
from peerdisco_dht.blobs.replica_sets import RESERVED
from peerdisco_webui.disco_errors import Refused, existing_tag
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, is_program, refuse_read_only
from peerdisco_webui.http.wire import Caller, caller_of, json_response, offload, read_items

LIST_PAGE = 10_000
PREFIX_PARTS = "abcdefgh"
"""Names for the path segments of a prefix, because a route needs a fixed number of segments."""
URLS = "ddfs:urls"
TOKENS = {"ddfs:read-token": TagTokenKind.READ, "ddfs:write-token": TagTokenKind.WRITE}


class DiscoTags:
    """Serves the routes for tags and garbage collection under `/ddfs/`.

    Args:
        verify: Returns the access level that a cluster token grants. A Basic password that is not a
            cluster token is treated as the token of a tag.
    """

    def __init__(self, tags: TagsApi, storage: StorageApi, verify: Callable[[str], Access]) -> None:
        self._tags = tags
        self._storage = storage
        self._verify = verify

    def routes(self) -> tuple[Route, ...]:
        tag = "/ddfs/tag/{name}"
        attribute = "/ddfs/tag/{name}/{attribute}"
        return (
            *(
                Route("GET", f"/ddfs/tags{prefix}{end}", self._handle_list, Access.READ)
                for prefix in accumulate((f"/{{{part}}}" for part in PREFIX_PARTS), initial="")
                for end in ("", "/")
            ),
            Route("GET", "/ddfs/{volume}/tag/{hash}/{id}", self._handle_get_version, Access.READ),
            Route("GET", tag, self._handle_get, Access.READ),
            Route("POST", tag, self._handle_append, Access.WRITE),
            Route("PUT", tag, self._handle_replace, Access.WRITE),
            Route("DELETE", tag, self._handle_delete, Access.WRITE),
            Route("GET", attribute, self._handle_get_attribute, Access.READ),
            Route("PUT", attribute, self._handle_set_attribute, Access.WRITE),
            Route("DELETE", attribute, self._handle_delete_attribute, Access.WRITE),
            Route("GET", "/ddfs/ctrl/gc_status", self._handle_gc_status, Access.READ),
            Route("GET", "/ddfs/ctrl/gc_stats", self._handle_gc_stats, Access.READ),
            Route("GET", "/ddfs/ctrl/gc_start", self._handle_gc_start, Access.ADMIN),
            Route("POST", "/ddfs/ctrl/gc_start", self._handle_gc_start, Access.ADMIN),
            Route("GET", "/ddfs/ctrl/safe_gc_blacklist", self._handle_list_drained, Access.READ),
        )

    def identify_caller(self, request: web.Request) -> Caller:
        """Return who sent a request, including any tag token in its HTTP Basic credentials."""
        token = _parse_basic_token(request)
        is_login = bool(token) and self._verify(token or "") > Access.PUBLIC
        return caller_of(request, None if is_login else token)

    # -- tags

    async def _handle_list(self, request: web.Request) -> web.StreamResponse:
        """List the tag names that start with a prefix, in which slashes stand for colons."""
        parts = [request.match_info.get(key, "") for key in PREFIX_PARTS]
        prefix = ":".join(":".join(part.split("/")) for part in parts if part).strip(":")
        if prefix:
            check_name(prefix)
        names: list[str] = []
        after = ""
        while True:
            page = await self._tags.list(prefix, after=after, limit=LIST_PAGE)
            if page.missing:
                raise Refused(500, "Internal server error: too_many_failed_nodes")
            names += page.names
            after = page.next
            if not after:
                return json_response(names)

    async def _handle_get(self, request: web.Request) -> web.StreamResponse:
        return _build_tag_response(request, await self._read_tag(request, _parse_tag_name(request)))

    async def _handle_get_version(self, request: web.Request) -> web.StreamResponse:
        """Respond with the version of a tag that the request's URL names.

        Clients receive such a URL in the response to a tag write.

        The status is 404 if the tag has changed since then.
        """
        requested_id = request.match_info["id"]
        tag = await self._read_tag(request, check_name(requested_id.partition("$")[0]))
        # A caller that may write but not read was not given the modification time.
        if requested_id not in (tag_id(tag), tag_id(msgspec.structs.replace(tag, modified=0.0))):
            raise Refused(404, "Tag not found.")
        return _build_tag_response(request, tag)

    async def _handle_append(self, request: web.Request) -> web.StreamResponse:
        """Add entries to the front of a tag.

        With the query parameter `update`, duplicate entries are skipped. The parameter `delayed` is
        ignored.
        """
        name = _parse_tag_name(request)
        urls = await _read_entries(request)
        change = Append(urls=urls, unique=request.query.get("update", "") != "")
        return _build_write_response(
            request, await self._tags.append(name, change, caller=self.identify_caller(request))
        )

    async def _handle_replace(self, request: web.Request) -> web.StreamResponse:
        name = _parse_tag_name(request)
        change = Replace(urls=await _read_entries(request))
        return _build_write_response(
            request, await self._tags.replace(name, change, caller=self.identify_caller(request))
        )

    async def _handle_delete(self, request: web.Request) -> web.StreamResponse:
        await self._tags.delete(_parse_tag_name(request), caller=self.identify_caller(request))
        return json_response("deleted")

    # -- attributes

    async def _handle_get_attribute(self, request: web.Request) -> web.StreamResponse:
        """Return an attribute, a token or the entries of a tag. A token that is not set is null."""
        name = _parse_tag_name(request)
        attribute = request.match_info["attribute"]
        if attribute in TOKENS:
            refuse_read_only(request)
            with existing_tag():
                token = await self._tags.token(
                    name, TOKENS[attribute], self.identify_caller(request)
                )
            return json_response(token)
        tag = await self._read_tag(request, name, brief=attribute != URLS)
        if attribute == URLS:
            return json_response(_to_disco_entries(request, tag))
        if attribute not in tag.attributes:
            raise Refused(404, "Tag attribute not found.")
        return json_response(tag.attributes[attribute])

    async def _handle_set_attribute(self, request: web.Request) -> web.StreamResponse:
        """Set an attribute, a token or the entries of a tag."""
        name = _parse_tag_name(request)
        attribute = _parse_attribute(request)
        if attribute == URLS:
            return await self._handle_replace(request)
        caller = self.identify_caller(request)
        value = await _read_json(request, str)
        if attribute in TOKENS:
            with existing_tag():
                await self._tags.set_token(name, TOKENS[attribute], value, caller=caller)
            return json_response([])
        if len(value.encode("utf-8", "surrogatepass")) > ATTRIBUTE_BYTES_MAX:
            raise Refused(403, "Attribute value too big.")
        try:
            with existing_tag():
                tag = await self._tags.set_attribute(name, attribute, value, caller=caller)
        except TooLarge:
            raise Refused(403, "Too many attributes") from None
        return _build_write_response(request, tag)

    async def _handle_delete_attribute(self, request: web.Request) -> web.StreamResponse:
        """Delete an attribute or a token, if it exists."""
        name = _parse_tag_name(request)
        attribute = _parse_attribute(request)
        caller = self.identify_caller(request)
        if attribute == URLS:
            raise Refused(403, "Invalid attribute key or value")
        with existing_tag():
            if attribute in TOKENS:
                await self._tags.set_token(name, TOKENS[attribute], None, caller=caller)
            else:
                await self._tags.set_attribute(name, attribute, None, caller=caller)
        return json_response("deleted")

    # -- garbage collection

    async def _handle_gc_status(self, _request: web.Request) -> web.StreamResponse:
        """Return the phase of the running garbage collection, or "" if none is running."""
        view = await self._storage.collection()
        return json_response(view.phase if view.running else "")

    async def _handle_gc_stats(self, _request: web.Request) -> web.StreamResponse:
        """Report how much data the latest garbage collection has kept and deleted.

        Each amount is a pair of [files, bytes].

        The report of a dry run has no timestamp.
        """
        view = await self._storage.collection()
        if view.running or not view.generation:
            return json_response("")
        counts = {tally.verdict: [tally.copies, tally.bytes] for tally in view.tallies}
        nothing = [0, 0]
        stats = {
            "Tags kept": [view.registers, 0],
            "Tags deleted": nothing,
            "Blobs kept": counts.get("keep", nothing),
            "Blobs deleted": counts.get("remove", nothing),
        }
        if view.dry_run or not view.began_at:
            return json_response({"stats": stats})
        return json_response({"timestamp": calendar(view.began_at), "stats": stats})

    async def _handle_gc_start(self, request: web.Request) -> web.StreamResponse:
        if request.method != hdrs.METH_POST and not is_program(request):
            raise Refused(405, "Send a POST")
        view = await self._storage.collection()
        if view.running:
            return json_response("GC is waiting")
        await self._storage.collect(CollectionAction.RUN)
        return json_response("GC has started")

    async def _handle_list_drained(self, _request: web.Request) -> web.StreamResponse:
        """List the nodes that are being drained and no longer store any data that is needed."""
        layout = await self._storage.layout()
        leaving = [node for node in layout.nodes if node.state != "up"]
        return json_response([node.name for node in leaving if node.leaving_blobs == 0])

    async def _read_tag(self, request: web.Request, name: str, *, brief: bool = False) -> TagView:
        if lists_code(name):
            refuse_read_only(request)
        with existing_tag():
            return await self._tags.tag(
                name, stale_ok=False, brief=brief, caller=self.identify_caller(request)
            )


def _parse_basic_token(request: web.Request) -> str | None:
    """Return the tag token in a request, which Disco sends as the password of the user `token`."""
    scheme, _, value = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        user, colon, token = base64.b64decode(value.strip(), validate=True).decode().partition(":")
    except binascii.Error, UnicodeDecodeError:
        return None
    return token if colon and user == "token" else None


async def _read_json[T](request: web.Request, kind: type[T]) -> T:
    body = await read_items(request)
    try:
        try:
            return msgspec.json.decode(body, type=kind)
        except msgspec.ValidationError:
            msgspec.json.decode(body, type=msgspec.Raw)  # This raises if the body is not JSON.
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        raise Refused(403, "Invalid request body.") from None
    raise Refused(403, "Invalid attribute key or value" if kind is str else "Invalid url object")


def _parse_tag_name(request: web.Request) -> str:
    return check_name(request.match_info["name"])


def _parse_attribute(request: web.Request) -> str:
    attribute = request.match_info["attribute"]
    if len(attribute.encode("utf-8", "surrogatepass")) > ATTRIBUTE_NAME_MAX:
        raise Refused(403, "Attribute name too big.")
    if attribute.startswith(RESERVED) and attribute != URLS and attribute not in TOKENS:
        raise Refused(404, "Tag attribute not found.")
    return attribute


async def _read_entries(request: web.Request) -> tuple[tuple[str, ...], ...]:
    entries = await _read_json(request, tuple[tuple[str, ...], ...])
    try:
        return await prepare_entries(
            await offload(len(entries) * ENTRY_BYTES, _wrap_entries, entries)
        )
    except ApiError:
        raise Refused(403, "Invalid url object") from None


def _wrap_entries(entries: tuple[tuple[str, ...], ...]) -> list[tuple[str, ...]]:
    return [tuple(map(wrap_text, entry)) for entry in entries]


def _build_tag_response(request: web.Request, tag: TagView) -> web.Response:
    return json_response({**as_disco(tag), "urls": _to_disco_entries(request, tag)})


def _to_disco_entries(request: web.Request, tag: TagView) -> list[list[str]]:
    """Convert a tag's entries to the form that Disco's programs read."""
    host = without_port(request.host)
    return [list(map(unwrap_text, disco_entry(host, entry))) for entry in tag.urls]


def _build_write_response(request: web.Request, tag: TagView) -> web.Response:
    """Respond with the URL of the tag's new version."""
    return json_response([disco_tag_url(without_port(request.host), tag)])
