"""REST of tags: list, read, append, replace, delete, attributes, tokens, history, and chunking."""

from __future__ import annotations

import asyncio
import dataclasses
import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from functools import partial

import msgspec
from aiohttp import hdrs, web

from peerdisco.dataflow.texts.compression import is_compressed
from peerdisco.dataflow.texts.streams import HEAD_BYTES
from peerdisco.node.api.failures import translated
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.disco_urls import stored_entry
from peerdisco_common.rest.errors import (
    BadRequest,
    Conflict,
    NotFound,
    PreconditionFailed,
    TooLarge,
)
from peerdisco_common.rest.messages import (
    Append,
    Attributes,
    AttributeValue,
    Chunked,
    Replace,
    Revert,
    TagEvent,
    TagHistory,
    TagPage,
    TagToken,
    TagTokenKind,
    TagView,
    TokenValue,
)
from peerdisco_dht import (
    TAG_OWNER,
    Denied,
    NoSuchTag,
    Storage,
    Tag,
    TagInfo,
    TokenKind,
    Unavailable,
)
from peerdisco_dht import Caller as StorageCaller
from peerdisco_dht import Conflict as StorageConflict
from peerdisco_webui.http.conditions import check_match, expected_version, not_modified
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import (
    ANONYMOUS,
    Caller,
    caller_of,
    json_response,
    offload,
    query_durability,
    query_flag,
    query_int,
    read_json,
    stream_text,
    tag_name,
)

FRESH_TIMEOUT_S = 1.0
"""The timeout of a quorum read where a stale tag, or none, is acceptable."""
LIST_DEFAULT, LIST_MAX = 1000, 10_000
CHANGES_MAX = 200
VERSION_MAX = 10**18
ATTRIBUTE_NAME_MAX = 1024
ATTRIBUTE_BYTES_MAX = 4096
ENTRY_CHARACTERS_MAX = 16384
ENTRY_BYTES = 80
"""The size of an entry that is only a blob's URL."""
SESSION_CHARACTERS_MAX, SEQUENCE_MAX = 64, 10**15
_URL = re.compile(r"[a-z][a-z0-9+.\-]*:[^\x00-\x1f\x7f\ud800-\udfff]+")

CHUNK_BYTES = 32 << 20
"""A chunk ends at the first line end after this many bytes."""
LINE_BYTES_MAX = 32 << 20


class TagsApi:
    """The tags of the cluster.

    Attributes:
        changes: The tags most recently changed at this node, oldest first, each with the loop's
            time and whether it still exists.
    """

    def __init__(self, storage: Storage, blobs: BlobsApi) -> None:
        self._storage = storage
        self._blobs = blobs
        self.changes: BoundedDict[str, tuple[float, bool]] = BoundedDict(CHANGES_MAX)

    def routes(self) -> tuple[Route, ...]:
        tag = "/api/v1/tags/{name}"
        attribute, token = f"{tag}/attributes/{{key}}", f"{tag}/tokens/{{kind}}"
        return (
            Route("GET", "/api/v1/tags", self._list, Access.READ),
            Route("GET", tag, self._show, Access.READ),
            Route("POST", tag, self._append, Access.WRITE),
            Route("PUT", tag, self._replace, Access.WRITE),
            Route("DELETE", tag, self._delete, Access.WRITE),
            Route("POST", f"{tag}/chunks", self._chunk, Access.WRITE),
            Route("POST", f"{tag}/undelete", self._undelete, Access.WRITE),
            Route("GET", f"{tag}/history", self._history, Access.READ),
            Route("POST", f"{tag}/revert", self._revert, Access.WRITE),
            Route("GET", f"{tag}/versions/{{version}}", self._show_version, Access.READ),
            Route("DELETE", f"{tag}/versions", self._drop_versions, Access.WRITE),
            Route("GET", token, self._get_token, Access.WRITE),
            Route("PUT", token, self._set_token, Access.WRITE),
            Route("DELETE", token, self._set_token, Access.WRITE),
            Route("GET", f"{tag}/attributes", self._attributes, Access.READ),
            Route("GET", attribute, self._get_attribute, Access.READ),
            Route("PUT", attribute, self._set_attribute, Access.WRITE),
            Route("DELETE", attribute, self._delete_attribute, Access.WRITE),
        )

    async def _list(self, request: web.Request) -> web.Response:
        """List tag names in order, selected by `prefix`, `after`, `limit` and `deleted`."""
        page = await self.list(
            request.query.get("prefix", ""),
            after=request.query.get("after", ""),
            limit=query_int(request, "limit", LIST_DEFAULT, least=1, most=LIST_MAX),
            deleted=query_flag(request, "deleted"),
        )
        return json_response(page)

    async def _show(self, request: web.Request) -> web.Response:
        """Respond with a tag; `stale_ok` accepts a read from a minority of its replicas."""
        if "version" in request.query:
            raise BadRequest("to read a version, request /api/v1/tags/{name}/versions/{version}")
        stale_ok = query_flag(request, "stale_ok")
        tag = await self.tag(tag_name(request), stale_ok=stale_ok, caller=caller_of(request))
        return _conditional(request, tag)

    async def _history(self, request: web.Request) -> web.Response:
        before = query_int(request, "before", 0, most=VERSION_MAX)
        history = await self.history(tag_name(request), before=before, caller=caller_of(request))
        return json_response(history)

    async def _show_version(self, request: web.Request) -> web.Response:
        """Respond with the entries that the tag had in a version."""
        name, version = tag_name(request), request.match_info["version"]
        if not re.fullmatch("[0-9]{1,18}", version):
            raise BadRequest(f"invalid version {version[:40]!r}: expected a whole number")
        who = _caller(caller_of(request))
        with translated(f"tag {name!r}"):
            tag = await self._storage.tags.get_version(name, int(version), caller=who)
        return json_response(_view(tag))

    async def _revert(self, request: web.Request) -> web.Response:
        """Restore a version as a new change, if `If-Match` or `if_version` in the body hold."""
        name, caller = tag_name(request), caller_of(request)
        change = await read_json(request, Revert) if request.body_exists else Revert()
        expected, who = expected_version(request.headers), _caller(caller)
        with _precondition(expected), translated(f"tag {name!r}"):
            info = await self._storage.tags.revert(
                name,
                change.version,
                if_version=change.if_version if expected is None else expected,
                op_id=caller.operation,
                caller=who,
                admit=partial(self._storage.admit, name, who.name),
            )
        return _tag_response(await self._written(info, who))

    async def _drop_versions(self, request: web.Request) -> web.Response:
        """Release the earlier versions of the tag."""
        if expected_version(request.headers) is not None:
            raise BadRequest("versions cannot be dropped conditionally: remove If-Match")
        name, caller = tag_name(request), caller_of(request)
        who = _caller(caller)
        with translated(f"tag {name!r}"):
            await self._storage.tags.drop_versions(name, op_id=caller.operation, caller=who)
        return web.Response(status=204)

    async def _append(self, request: web.Request) -> web.Response:
        """Prepend URLs, if `If-Match` or `if_version` in the body hold."""
        change = await read_json(request, Append)
        change = msgspec.structs.replace(change, urls=await checked_entries(change.urls))
        if len(change.session) > SESSION_CHARACTERS_MAX or not 0 <= change.sequence < SEQUENCE_MAX:
            raise BadRequest(
                f"invalid operation id: a session has at most {SESSION_CHARACTERS_MAX} "
                "characters, an operation number at most 15 digits"
            )
        expected = expected_version(request.headers)
        if expected is not None:
            change = msgspec.structs.replace(change, if_version=expected)
        with _precondition(expected):
            tag = await self.append(tag_name(request), change, caller=caller_of(request))
        return _tag_response(tag)

    async def _replace(self, request: web.Request) -> web.Response:
        """Replace all URLs, if `If-Match` or `if_version` in the body hold."""
        change = await read_json(request, Replace)
        change = msgspec.structs.replace(change, urls=await checked_entries(change.urls))
        expected = expected_version(request.headers)
        if expected is not None:
            change = msgspec.structs.replace(change, if_version=expected)
        with _precondition(expected):
            tag = await self.replace(tag_name(request), change, caller=caller_of(request))
        return _tag_response(tag)

    async def _delete(self, request: web.Request) -> web.Response:
        """Delete the tag, if `If-Match` holds; `now` deletes it permanently."""
        expected, now = expected_version(request.headers), query_flag(request, "now")
        with _precondition(expected):
            await self.delete(
                tag_name(request), now=now, if_version=expected, caller=caller_of(request)
            )
        return web.Response(status=204)

    async def _undelete(self, request: web.Request) -> web.Response:
        tag = await self.undelete(tag_name(request), caller=caller_of(request))
        return _tag_response(tag)

    async def _attributes(self, request: web.Request) -> web.Response:
        tag = await self._read(request)
        return json_response(Attributes(attributes=tag.attributes))

    async def _get_attribute(self, request: web.Request) -> web.Response:
        key = _attribute_name(request)
        tag = await self._read(request)
        if key not in tag.attributes:
            raise NotFound(f"tag {tag.name} has no attribute {key!r}")
        return json_response(AttributeValue(value=tag.attributes[key]))

    async def _set_attribute(self, request: web.Request) -> web.Response:
        value = (await read_json(request, AttributeValue)).value
        if len(value.encode()) > ATTRIBUTE_BYTES_MAX:
            raise BadRequest(
                f"attribute value too long: at most {ATTRIBUTE_BYTES_MAX} bytes are allowed"
            )
        return await self._change_attribute(request, value)

    async def _delete_attribute(self, request: web.Request) -> web.Response:
        return await self._change_attribute(request, None)

    async def _get_token(self, request: web.Request) -> web.Response:
        name, kind = tag_name(request), _token_kind(request)
        return json_response(TagToken(token=await self.token(name, kind, caller_of(request))))

    async def _set_token(self, request: web.Request) -> web.Response:
        """Set the read or the write token, or remove it."""
        _refuse_conditions(request)
        name, kind, token = tag_name(request), _token_kind(request), None
        if request.method == hdrs.METH_PUT:
            token = (await read_json(request, TokenValue)).token
        await self.set_token(name, kind, token, caller=caller_of(request))
        return web.Response(status=204)

    async def _read(self, request: web.Request) -> TagView:
        return await self.tag(
            tag_name(request), stale_ok=False, brief=True, caller=caller_of(request)
        )

    async def _change_attribute(self, request: web.Request, value: str | None) -> web.Response:
        _refuse_conditions(request)
        tag = await self.set_attribute(
            tag_name(request), _attribute_name(request), value, caller=caller_of(request)
        )
        return _tag_response(tag)

    async def _chunk(self, request: web.Request) -> web.Response:
        """Split a text at line ends, store the chunks, and add them to the front of the tag.

        A compressed file is stored whole and unchanged; jobs read its contents.
        """
        name = tag_name(request)
        # Invalid headers are refused before anything is stored.
        caller, durability = caller_of(request), query_durability(request)
        try:
            async with aclosing(stream_text(request)) as rest:
                head = await _head_of(rest)
                body = _joined(head, rest)
                if is_compressed(head[:HEAD_BYTES]):
                    blobs = [
                        await self._blobs.put(
                            body, replicas=None, tag=name, durability=durability, caller=caller
                        )
                    ]
                else:
                    put = partial(
                        self._blobs.put_lines, tag=name, durability=durability, caller=caller
                    )
                    async with aclosing(chunks_of_lines(body)) as chunks:
                        blobs = [await put(chunk) async for chunk in chunks]
        except LineTooLong as error:
            raise BadRequest(f"{error}; store the data as one blob instead") from None
        urls = tuple((blob.url,) for blob in blobs)
        tag = await self.append(name, Append(urls=urls), caller=caller)
        return json_response(Chunked(tag=tag, blobs=tuple(blobs)), status=201)

    async def tag(
        self, name: str, *, stale_ok: bool, brief: bool = False, caller: Caller = ANONYMOUS
    ) -> TagView:
        """Read a tag. Without a majority raises Unavailable, unless `stale_ok` is set.

        With `brief` a long tag is returned without its URLs, as quickly as a short one.
        """
        who = _caller(caller)
        with translated(f"tag {name!r}"):
            if not stale_ok:
                return _view(await self._storage.tags.get(name, brief=brief, caller=who))
            # The timeout is for the replicas; expanding a long tag may take longer.
            stale = False
            try:
                async with asyncio.timeout(FRESH_TIMEOUT_S):
                    tag = await self._storage.tags.get(name, brief=True, caller=who)
            except (Unavailable, TimeoutError):
                stale = True
                tag = await self._storage.tags.get(name, brief=True, stale_ok=True, caller=who)
            if len(tag.urls) < tag.entries and not brief:
                tag = await self._storage.tags.get(name, stale_ok=stale, caller=who)
            return _view(tag, stale=stale)

    async def history(
        self, name: str, *, before: int = 0, caller: Caller = ANONYMOUS
    ) -> TagHistory:
        """List the latest changes of a tag, or with `before` its kept versions below that."""
        with translated(f"tag {name!r}"):
            history = await self._storage.tags.versions(name, before=before, caller=_caller(caller))
        events = tuple(
            TagEvent(
                version=event.version,
                at=event.at,
                by=event.by,
                what=event.what,
                entries=event.entries,
                detail="" if event.what in ("append", "replace") else event.detail,
                job=event.detail if event.what in ("append", "replace") else "",
                removed=event.removed,
                readable=readable,
            )
            for event, readable in history.versions
        )
        return TagHistory(name=name, owner=history.owner, events=events, next=history.next)

    async def append(self, name: str, change: Append, *, caller: Caller = ANONYMOUS) -> TagView:
        """Prepend URLs, creating the tag if it does not exist.

        This and the other changes return the brief form of the tag after the change, with the
        version that the change made: if the tag has changed since, a write that requires this
        version is refused. If the tag cannot be read, the result has only name and version.
        """
        op_id = (change.session, change.sequence) if change.session else caller.operation
        who = _caller(caller)
        with translated(f"tag {name!r}"):
            await self._storage.admit(name, who.name, change.urls)
            info = await self._storage.tags.append(
                name,
                change.urls,
                unique=change.unique,
                if_version=change.if_version,
                op_id=op_id,
                replicas=change.replicas,
                owner=change.owner or TAG_OWNER,
                source=caller.run,
                caller=who,
            )
            return await self._written(info, who, brief=change.brief)

    async def replace(self, name: str, change: Replace, *, caller: Caller = ANONYMOUS) -> TagView:
        """Replace all URLs; Conflict if `if_version` is not the current one."""
        who = _caller(caller)
        with translated(f"tag {name!r}"):
            await self._storage.admit(name, who.name, change.urls)
            info = await self._storage.tags.replace(
                name,
                change.urls,
                if_version=change.if_version,
                op_id=caller.operation,
                caller=who,
                as_append=change.as_append,
                source=caller.run,
            )
            return await self._written(info, who)

    async def delete(
        self,
        name: str,
        *,
        now: bool = False,
        if_version: int | None = None,
        caller: Caller = ANONYMOUS,
    ) -> None:
        """Delete the tag, if it exists; with `now` permanently."""
        who, op_id = _caller(caller), caller.operation
        with translated(f"tag {name!r}"), suppress(NoSuchTag):
            await self._storage.tags.delete(
                name, now=now, if_version=if_version, op_id=op_id, caller=who
            )
        self.changes.put(name, (asyncio.get_running_loop().time(), False))

    async def undelete(self, name: str, *, caller: Caller = ANONYMOUS) -> TagView:
        """Restore a deleted tag; Conflict if a new one has its name."""
        who = _caller(caller)
        with translated(f"tag {name!r}"):
            await self._storage.admit(name, who.name)
            try:
                info = await self._storage.tags.undelete(name, op_id=caller.operation, caller=who)
            except NoSuchTag:
                raise NotFound(
                    f"no deleted tag {name!r} to restore: it never existed, was "
                    "purged, or was deleted too long ago"
                ) from None
            except StorageConflict as error:
                raise Conflict(
                    f"{error}; `peerdisco ddfs history {name}` lists the versions that "
                    "`peerdisco ddfs revert` can restore"
                ) from None
            return await self._written(info, who)

    async def list(self, prefix: str, *, after: str, limit: int, deleted: bool = False) -> TagPage:
        """Names that begin with the prefix, in order, after `after`.

        With `deleted`, those of deleted tags that can be restored.
        """
        with translated("the tag list"):
            page = await self._storage.tags.list(prefix, after=after, limit=limit, deleted=deleted)
        return TagPage(
            names=tuple(page.names),
            next=page.next or "",
            missing=len(page.missing),
            partitions=tuple(page.missing),
        )

    async def set_attribute(
        self, name: str, key: str, value: str | None, *, caller: Caller = ANONYMOUS
    ) -> TagView:
        """Set an attribute of an existing tag, or delete it with None."""
        who, op_id = _caller(caller), caller.operation
        with translated(f"tag {name!r}"):
            if value is None:
                info = await self._storage.tags.delete_attribute(name, key, op_id=op_id, caller=who)
            else:
                info = await self._storage.tags.set_attribute(
                    name, key, value, op_id=op_id, caller=who
                )
            return await self._written(info, who)

    async def token(self, name: str, kind: TagTokenKind, caller: Caller = ANONYMOUS) -> str | None:
        """A tag's read or write token; None if it is not set."""
        which, who = TokenKind(kind.value), _caller(caller)
        with translated(f"tag {name!r}"):
            return await self._storage.tags.token(name, which, caller=who)

    async def set_token(
        self, name: str, kind: TagTokenKind, token: str | None, *, caller: Caller = ANONYMOUS
    ) -> None:
        """Set a token of an existing tag, or remove it with None."""
        who, op_id = _caller(caller), caller.operation
        with translated(f"tag {name!r}"):
            await self._storage.tags.set_token(
                name, TokenKind(kind.value), token, op_id=op_id, caller=who
            )

    async def _written(self, info: TagInfo, who: StorageCaller, *, brief: bool = False) -> TagView:
        """The tag after a write; with `brief`, or if it cannot be read, only name and version.

        The tag or its replicas may be gone already. The write has succeeded nevertheless, and an
        error would make the client repeat it. The version is always that of this write: continuing
        from a later one would overwrite changes that the client has not seen.
        """
        self.changes.put(info.name, (asyncio.get_running_loop().time(), True))
        if not brief:
            with suppress(Denied, NoSuchTag, Unavailable, TimeoutError):
                async with asyncio.timeout(FRESH_TIMEOUT_S):
                    tag = await self._storage.tags.get(info.name, brief=True, caller=who)
                return _view(dataclasses.replace(tag, version=info.version))
        return TagView(name=info.name, version=info.version)


def _token_kind(request: web.Request) -> TagTokenKind:
    try:
        return TagTokenKind(request.match_info["kind"])
    except ValueError:
        raise NotFound("unknown token: a tag has a `read` and a `write` token") from None


def _attribute_name(request: web.Request) -> str:
    key = request.match_info["key"]
    if len(key.encode()) > ATTRIBUTE_NAME_MAX:
        raise BadRequest(f"attribute name too long: at most {ATTRIBUTE_NAME_MAX} bytes are allowed")
    return key


async def checked_entries(urls: Sequence[Sequence[str]]) -> tuple[tuple[str, ...], ...]:
    """Check entries and convert them like `stored_entries`, without blocking the loop."""
    return await offload(len(urls) * ENTRY_BYTES, stored_entries, urls)


def stored_entries(urls: Sequence[Sequence[str]]) -> tuple[tuple[str, ...], ...]:
    """Entries in their stored form: a Disco URL is preceded by that of its blob.

    Raises BadRequest or TooLarge for entries that no tag may have.
    """
    for replicas in urls:
        if not replicas:
            raise BadRequest("invalid entry: each entry must be a list of at least one URL")
        if sum(map(len, replicas)) > ENTRY_CHARACTERS_MAX:
            raise TooLarge(
                f"entry too long: its URLs may have {ENTRY_CHARACTERS_MAX} characters in total; "
                "store more as a blob"
            )
        for url in replicas:
            if _URL.fullmatch(url) is None:
                raise BadRequest(f"invalid URL in an entry: {url!r:.100}")
    return tuple(stored_entry(replicas) for replicas in urls)


def _tag_response(tag: TagView) -> web.Response:
    response = json_response(tag)
    if not tag.stale:
        response.headers[hdrs.ETAG] = f'"{tag.version}"'
    return response


def _conditional(request: web.Request, tag: TagView) -> web.Response:
    """The tag, or 304 if the client has this version; a stale tag has no ETag."""
    if not tag.stale:
        check_match(request.headers, str(tag.version))
        if not_modified(request.headers, str(tag.version)):
            return web.Response(status=304, headers={hdrs.ETAG: f'"{tag.version}"'})
    return _tag_response(tag)


def _refuse_conditions(request: web.Request) -> None:
    if expected_version(request.headers) is not None:
        raise BadRequest(
            "conditional requests are not supported for attributes and tokens: remove If-Match "
            "and If-None-Match"
        )


@contextmanager
def _precondition(expected: int | None) -> Iterator[None]:
    """Convert a conflict with a version from a header into a failed precondition."""
    try:
        yield
    except Conflict as error:
        if expected is None:
            raise
        raise PreconditionFailed(error.detail) from error


def _caller(caller: Caller) -> StorageCaller:
    token = caller.token
    if token is not None:  # a shell that is not in UTF-8 produces lone surrogates
        token = token.encode(errors="backslashreplace").decode()
    return StorageCaller(token, caller.user)


def _view(tag: Tag, *, stale: bool = False) -> TagView:
    return TagView(
        name=tag.name,
        version=tag.version,
        urls=tag.urls,
        attributes=dict(tag.attrs),
        stale=stale,
        owner=tag.owner,
        modified=tag.modified,
        read_protected=tag.read_protected,
        write_protected=tag.write_protected,
        entries=tag.entries,
    )


class LineTooLong(ValueError):
    """A line exceeds LINE_BYTES_MAX; the stream is probably not text."""


async def _head_of(pieces: AsyncIterator[bytes]) -> bytes:
    """The first pieces of a stream: enough to recognise its format."""
    head = b""
    while len(head) < HEAD_BYTES and (piece := await anext(pieces, None)) is not None:
        head += piece
    return head


async def _joined(head: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield head
    async for piece in rest:
        yield piece


async def chunks_of_lines(
    source: AsyncIterator[bytes], size: int = CHUNK_BYTES, line_max: int = LINE_BYTES_MAX
) -> AsyncGenerator[bytes, None]:
    """Chunks of at least `size` bytes that end with a line end; the last one may be smaller.

    A missing final newline is added, since other texts may follow in the same tag.

    Holds one chunk in memory. An empty stream yields nothing. Raises LineTooLong.
    """
    chunk = bytearray()
    async for piece in source:
        searched = max(len(chunk), size - 1)
        chunk += piece
        while (end := chunk.find(b"\n", searched) + 1) > 0:
            yield bytes(chunk[:end])
            del chunk[:end]
            searched = size - 1
        if len(chunk) > size + line_max:
            raise LineTooLong(f"line too long: at most {line_max} bytes are allowed")
    if chunk:
        yield bytes(chunk if chunk.endswith(b"\n") else chunk + b"\n")
