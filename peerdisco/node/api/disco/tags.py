"""Disco's REST API for DDFS, under `/ddfs/`, for programs that were written for Disco.

Tags have Disco's format, and errors are plain text with Disco's codes. This is a stateless adapter
over `/api/v1`. Differences, because there is no master and blobs are named by their content:

- URLs of blobs contain the hash. Any node serves them, so their host is the
  node that responds.
- `new_blob` returns one URL (`blobs.py`).
- Only the latest incarnation of a tag can be read, with the read token of the tag.
- `gc_start` takes a GET from programs only: a link on a web page must not change anything.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable
from itertools import accumulate
from typing import TypeVar

import msgspec
from aiohttp import hdrs, web

from peerdisco.node.api.disco.blobs import checked_name
from peerdisco.node.api.storage.tags import (
    ATTRIBUTE_BYTES_MAX,
    ATTRIBUTE_NAME_MAX,
    ENTRY_BYTES,
    TagsApi,
    checked_entries,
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
from peerdisco_webui.disco_errors import Refused, existing_tag
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, is_program, refuse_read_only
from peerdisco_webui.http.wire import Caller, caller_of, json_response, offload, read_items

T = TypeVar("T")

LIST_PAGE = 10_000
PREFIX_PARTS = "abcdefgh"
"""Names for the segments of a prefix in a path: a route has a fixed number of them."""
URLS = "ddfs:urls"
TOKENS = {"ddfs:read-token": TagTokenKind.READ, "ddfs:write-token": TagTokenKind.WRITE}
RESERVED = "ddfs:"


class DiscoTags:
    """Handlers of tags and of garbage collection below `/ddfs/`.

    Args:
        verify: Returns the access that a cluster token grants. Basic credentials that are not a
            cluster token are taken as a tag's token.
    """

    def __init__(self, tags: TagsApi, storage: StorageApi, verify: Callable[[str], Access]) -> None:
        self._tags = tags
        self._storage = storage
        self._verify = verify

    def routes(self) -> tuple[Route, ...]:
        tag, attribute = "/ddfs/tag/{name}", "/ddfs/tag/{name}/{attribute}"
        return (
            *(
                Route("GET", f"/ddfs/tags{prefix}{end}", self.tags, Access.READ)
                for prefix in accumulate((f"/{{{part}}}" for part in PREFIX_PARTS), initial="")
                for end in ("", "/")
            ),
            Route("GET", "/ddfs/{volume}/tag/{hash}/{id}", self.incarnation, Access.READ),
            Route("GET", tag, self.get, Access.READ),
            Route("POST", tag, self.append, Access.WRITE),
            Route("PUT", tag, self.put, Access.WRITE),
            Route("DELETE", tag, self.delete, Access.WRITE),
            Route("GET", attribute, self.get_attribute, Access.READ),
            Route("PUT", attribute, self.put_attribute, Access.WRITE),
            Route("DELETE", attribute, self.delete_attribute, Access.WRITE),
            Route("GET", "/ddfs/ctrl/gc_status", self.gc_status, Access.READ),
            Route("GET", "/ddfs/ctrl/gc_stats", self.gc_stats, Access.READ),
            Route("GET", "/ddfs/ctrl/gc_start", self.gc_start, Access.ADMIN),
            Route("POST", "/ddfs/ctrl/gc_start", self.gc_start, Access.ADMIN),
            Route("GET", "/ddfs/ctrl/safe_gc_blacklist", self.safe_gc_blacklist, Access.READ),
        )

    def who(self, request: web.Request) -> Caller:
        """Identify a request's caller, with the tag token from Disco's Basic credentials."""
        token = _basic_token(request)
        is_login = bool(token) and self._verify(token or "") > Access.PUBLIC
        return caller_of(request, None if is_login else token)

    # -- tags

    async def tags(self, request: web.Request) -> web.StreamResponse:
        """List the tag names with a prefix, in which slashes stand for colons."""
        parts = [request.match_info.get(key, "") for key in PREFIX_PARTS]
        prefix = ":".join(":".join(part.split("/")) for part in parts if part).strip(":")
        if prefix:
            checked_name(prefix)
        names: list[str] = []
        after = ""
        while True:
            page = await self._tags.list(prefix, after=after, limit=LIST_PAGE)
            if page.missing:
                raise Refused(500, "Internal server error: too_many_failed_nodes")
            names += page.names
            if not (after := page.next):
                return json_response(names)

    async def get(self, request: web.Request) -> web.StreamResponse:
        return _tag_response(request, await self._tag(request, _name_of(request)))

    async def incarnation(self, request: web.Request) -> web.StreamResponse:
        """The tag by the URL that a write returned, which is valid until the next write."""
        wanted = request.match_info["id"]
        tag = await self._tag(request, checked_name(wanted.partition("$")[0]))
        # A caller that may write but not read was not given the modification time.
        if wanted not in (tag_id(tag), tag_id(msgspec.structs.replace(tag, modified=0.0))):
            raise Refused(404, "Tag not found.")
        return _tag_response(request, tag)

    async def append(self, request: web.Request) -> web.StreamResponse:
        """Prepend URLs; `update` skips those that the tag has, and `delayed` is ignored."""
        name, urls = _name_of(request), await _urls(request)
        change = Append(urls=urls, unique=request.query.get("update", "") != "")
        return _write_response(
            request, await self._tags.append(name, change, caller=self.who(request))
        )

    async def put(self, request: web.Request) -> web.StreamResponse:
        name, urls = _name_of(request), await _urls(request)
        change = Replace(urls=urls)
        return _write_response(
            request, await self._tags.replace(name, change, caller=self.who(request))
        )

    async def delete(self, request: web.Request) -> web.StreamResponse:
        await self._tags.delete(_name_of(request), caller=self.who(request))
        return json_response("deleted")

    # -- attributes

    async def get_attribute(self, request: web.Request) -> web.StreamResponse:
        """An attribute; null for a token that is not set."""
        name, attribute = _name_of(request), request.match_info["attribute"]
        if attribute in TOKENS:
            refuse_read_only(request)
            with existing_tag():
                token = await self._tags.token(name, TOKENS[attribute], self.who(request))
            return json_response(token)
        tag = await self._tag(request, name, brief=attribute != URLS)
        if attribute == URLS:
            return json_response(_outward(request, tag))
        if attribute not in tag.attributes:
            raise Refused(404, "Tag attribute not found.")
        return json_response(tag.attributes[attribute])

    async def put_attribute(self, request: web.Request) -> web.StreamResponse:
        """Set an attribute, a token, or all URLs."""
        name, attribute = _name_of(request), _attribute_of(request)
        who = self.who(request)
        if attribute == URLS:
            change = Replace(urls=await _urls(request))
            return _write_response(request, await self._tags.replace(name, change, caller=who))
        value = await _body(request, str)
        if attribute in TOKENS:
            with existing_tag():
                await self._tags.set_token(name, TOKENS[attribute], value, caller=who)
            return json_response([])
        if len(value.encode("utf-8", "surrogatepass")) > ATTRIBUTE_BYTES_MAX:
            raise Refused(403, "Attribute value too big.")
        try:
            with existing_tag():
                tag = await self._tags.set_attribute(name, attribute, value, caller=who)
        except TooLarge:
            raise Refused(403, "Too many attributes") from None
        return _write_response(request, tag)

    async def delete_attribute(self, request: web.Request) -> web.StreamResponse:
        """Delete an attribute or a token, if it exists."""
        name, attribute, who = _name_of(request), _attribute_of(request), self.who(request)
        if attribute == URLS:
            raise Refused(403, "Invalid attribute key or value")
        with existing_tag():
            if attribute in TOKENS:
                await self._tags.set_token(name, TOKENS[attribute], None, caller=who)
            else:
                await self._tags.set_attribute(name, attribute, None, caller=who)
        return json_response("deleted")

    # -- garbage collection

    async def gc_status(self, request: web.Request) -> web.StreamResponse:
        """The phase of the running garbage collection; empty if none runs."""
        del request
        view = await self._storage.collection()
        return json_response(view.phase if view.running else "")

    async def gc_stats(self, request: web.Request) -> web.StreamResponse:
        """What the newest collection kept and deleted: [files, bytes].

        A dry run has no timestamp.
        """
        del request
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

    async def gc_start(self, request: web.Request) -> web.StreamResponse:
        if request.method != hdrs.METH_POST and not is_program(request):
            raise Refused(405, "Send a POST")
        view = await self._storage.collection()
        if view.running:
            return json_response("GC is waiting")
        await self._storage.collect(CollectionAction.RUN)
        return json_response("GC has started")

    async def safe_gc_blacklist(self, request: web.Request) -> web.StreamResponse:
        """Nodes that are leaving and no longer hold any needed data."""
        del request
        layout = await self._storage.layout()
        leaving = [node for node in layout.nodes if node.state != "up"]
        return json_response([node.name for node in leaving if node.leaving_blobs == 0])

    async def _tag(self, request: web.Request, name: str, *, brief: bool = False) -> TagView:
        if lists_code(name):
            refuse_read_only(request)
        with existing_tag():
            return await self._tags.tag(name, stale_ok=False, brief=brief, caller=self.who(request))


def _basic_token(request: web.Request) -> str | None:
    """Read a tag's token as Disco sends it: as the Basic password of the user `token`."""
    scheme, _, value = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        user, colon, token = base64.b64decode(value.strip(), validate=True).decode().partition(":")
    except (binascii.Error, UnicodeDecodeError):
        return None
    return token if colon and user == "token" else None


async def _body(request: web.Request, kind: type[T]) -> T:
    body = await read_items(request)
    try:
        try:
            return msgspec.json.decode(body, type=kind)
        except msgspec.ValidationError:
            msgspec.json.decode(body, type=msgspec.Raw)  # raises if the body is not even JSON
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise Refused(403, "Invalid request body.") from None
    raise Refused(403, "Invalid attribute key or value" if kind is str else "Invalid url object")


def _name_of(request: web.Request) -> str:
    return checked_name(request.match_info["name"])


def _attribute_of(request: web.Request) -> str:
    attribute = request.match_info["attribute"]
    if len(attribute.encode("utf-8", "surrogatepass")) > ATTRIBUTE_NAME_MAX:
        raise Refused(403, "Attribute name too big.")
    if attribute.startswith(RESERVED) and attribute != URLS and attribute not in TOKENS:
        raise Refused(404, "Tag attribute not found.")
    return attribute


async def _urls(request: web.Request) -> tuple[tuple[str, ...], ...]:
    entries = await _body(request, tuple[tuple[str, ...], ...])
    try:
        return await checked_entries(await offload(len(entries) * ENTRY_BYTES, _wrapped, entries))
    except ApiError:
        raise Refused(403, "Invalid url object") from None


def _wrapped(entries: tuple[tuple[str, ...], ...]) -> list[tuple[str, ...]]:
    return [tuple(map(wrap_text, entry)) for entry in entries]


def _tag_response(request: web.Request, tag: TagView) -> web.Response:
    return json_response({**as_disco(tag), "urls": _outward(request, tag)})


def _outward(request: web.Request, tag: TagView) -> list[list[str]]:
    """A tag's entries in the form that Disco's programs read."""
    host = without_port(request.host)
    return [list(map(unwrap_text, disco_entry(host, entry))) for entry in tag.urls]


def _write_response(request: web.Request, tag: TagView) -> web.Response:
    """Respond with the URL of the tag's new incarnation."""
    return json_response([disco_tag_url(without_port(request.host), tag)])
