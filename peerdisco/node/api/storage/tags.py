"""The routes that read and change tags, including their attributes, tokens and history."""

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
from peerdisco.node.api.failures import translate_storage_errors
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
from peerdisco_webui.http.parameters import (
    AFTER,
    CONDITIONAL_CHANGE,
    CONDITIONS,
    DURABILITY,
    TAG_CHANGE,
    TAG_PREFIX,
    TAG_TOKEN,
    Count,
    Query,
    flag,
    page_limit,
)
from peerdisco_webui.http.routes import BYTES, Operation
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
"""The timeout of a quorum read whose caller can fall back to a stale tag, or do without the tag."""
LIST_DEFAULT = 1000
LIST_MAX = 10_000
CHANGES_MAX = 200
VERSION_MAX = 10**18
ATTRIBUTE_NAME_MAX = 1024
ATTRIBUTE_BYTES_MAX = 4096
ENTRY_CHARACTERS_MAX = 16384
ENTRY_BYTES = 80
"""The approximate size of an entry that consists of one blob URL."""
SESSION_CHARACTERS_MAX = 64
SEQUENCE_MAX = 10**15
_URL = re.compile(r"[a-z][a-z0-9+.\-]*:[^\x00-\x1f\x7f\ud800-\udfff]+")

CHUNK_BYTES = 32 << 20
"""A chunk ends at the first line end after this many bytes."""
LINE_BYTES_MAX = 32 << 20


class TagsApi:
    """Reads and changes the cluster's tags. The public methods raise ApiError.

    Attributes:
        changes: The tags that were most recently changed through this node, oldest first. Each
            value contains the event loop's time of the change, and whether the tag still exists.
    """

    def __init__(self, storage: Storage, blobs: BlobsApi) -> None:
        self._storage = storage
        self._blobs = blobs
        self.changes: BoundedDict[str, tuple[float, bool]] = BoundedDict(CHANGES_MAX)

    @Operation(
        "list_tags",
        "GET /api/v1/tags",
        Access.READ,
        parameters=(
            TAG_PREFIX,
            AFTER,
            page_limit(LIST_DEFAULT, LIST_MAX),
            flag("deleted", "List the deleted tags that can be restored."),
        ),
        returns=TagPage,
    )
    async def _handle_list(self, request: web.Request) -> web.Response:
        """List tag names in order."""
        page = await self.list(
            request.query.get("prefix", ""),
            after=request.query.get("after", ""),
            limit=query_int(request, "limit", LIST_DEFAULT, least=1, most=LIST_MAX),
            deleted=query_flag(request, "deleted"),
        )
        return json_response(page)

    @Operation(
        "get_tag",
        "GET /api/v1/tags/{name}",
        Access.READ,
        parameters=(
            flag("stale_ok", "Accept an outdated version if most of the tag's replicas are down."),
            TAG_TOKEN,
            *CONDITIONS,
        ),
        returns={200: TagView, 304: None},
        errors=(412,),
    )
    async def _handle_show(self, request: web.Request) -> web.Response:
        """Read a tag."""
        if "version" in request.query:
            raise BadRequest("to read a version, request /api/v1/tags/{name}/versions/{version}")
        stale_ok = query_flag(request, "stale_ok")
        tag = await self.tag(tag_name(request), stale_ok=stale_ok, caller=caller_of(request))
        return _build_conditional_response(request, tag)

    @Operation(
        "get_tag_history",
        "GET /api/v1/tags/{name}/history",
        Access.READ,
        parameters=(Query("before", "The `next` value of the previous page.", Count), TAG_TOKEN),
        returns=TagHistory,
    )
    async def _handle_history(self, request: web.Request) -> web.Response:
        """List a tag's last 32 changes, or older retained versions with `before`.

        Each entry contains the time, the user, the change and whether the version is `readable`.
        """
        before = query_int(request, "before", 0, most=VERSION_MAX)
        history = await self.history(tag_name(request), before=before, caller=caller_of(request))
        return json_response(history)

    @Operation(
        "get_tag_version",
        "GET /api/v1/tags/{name}/versions/{version}",
        Access.READ,
        parameters=(TAG_TOKEN,),
        returns=TagView,
    )
    async def _handle_show_version(self, request: web.Request) -> web.Response:
        """Read an earlier version of a tag, or return status 404 if it was not retained."""
        name = tag_name(request)
        version = request.match_info["version"]
        if not re.fullmatch("[0-9]{1,18}", version):
            raise BadRequest(f"invalid version {version[:40]!r}: expected a whole number")
        storage_caller = _to_storage_caller(caller_of(request))
        with translate_storage_errors(f"tag {name!r}"):
            tag = await self._storage.tags.get_version(name, int(version), caller=storage_caller)
        return json_response(_describe_tag(tag))

    @Operation(
        "revert_tag",
        "POST /api/v1/tags/{name}/revert",
        Access.WRITE,
        parameters=CONDITIONAL_CHANGE,
        body=(Revert, None),
        returns=TagView,
        errors=(412,),
    )
    async def _handle_revert(self, request: web.Request) -> web.Response:
        """Make an earlier version of a tag current again, as a new version.

        By default, this restores the version before the last change. With `If-Match` or
        `if_version`, the tag is changed only if it still has that version.
        """
        name = tag_name(request)
        caller = caller_of(request)
        change = await read_json(request, Revert) if request.body_exists else Revert()
        expected = expected_version(request.headers)
        storage_caller = _to_storage_caller(caller)
        with _translate_failed_precondition(expected), translate_storage_errors(f"tag {name!r}"):
            info = await self._storage.tags.revert(
                name,
                change.version,
                if_version=change.if_version if expected is None else expected,
                op_id=caller.operation,
                caller=storage_caller,
                admit=partial(self._storage.admit, name, storage_caller.name),
            )
        return _build_tag_response(await self._read_after_write(info, storage_caller))

    @Operation(
        "drop_tag_versions",
        "DELETE /api/v1/tags/{name}/versions",
        Access.WRITE,
        parameters=TAG_CHANGE,
    )
    async def _handle_drop_versions(self, request: web.Request) -> web.Response:
        """Delete the earlier versions of a tag."""
        if expected_version(request.headers) is not None:
            raise BadRequest("versions cannot be dropped conditionally: remove If-Match")
        name = tag_name(request)
        caller = caller_of(request)
        storage_caller = _to_storage_caller(caller)
        with translate_storage_errors(f"tag {name!r}"):
            await self._storage.tags.drop_versions(
                name, op_id=caller.operation, caller=storage_caller
            )
        return web.Response(status=204)

    @Operation(
        "append_to_tag",
        "POST /api/v1/tags/{name}",
        Access.WRITE,
        parameters=CONDITIONAL_CHANGE,
        body=Append,
        returns=TagView,
        errors=(412,),
    )
    async def _handle_append(self, request: web.Request) -> web.Response:
        """Add entries to the front of a tag.

        With `If-Match` or the body's `if_version`, the tag is changed only if it still has that
        version. `replicas` raises the tag's replication factor, but never lowers it.
        """
        change = await read_json(request, Append)
        change = msgspec.structs.replace(change, urls=await prepare_entries(change.urls))
        if len(change.session) > SESSION_CHARACTERS_MAX or not 0 <= change.sequence < SEQUENCE_MAX:
            raise BadRequest(
                f"invalid operation id: a session has at most {SESSION_CHARACTERS_MAX} "
                "characters, an operation number at most 15 digits"
            )
        expected = expected_version(request.headers)
        if expected is not None:
            change = msgspec.structs.replace(change, if_version=expected)
        with _translate_failed_precondition(expected):
            tag = await self.append(tag_name(request), change, caller=caller_of(request))
        return _build_tag_response(tag)

    @Operation(
        "replace_tag",
        "PUT /api/v1/tags/{name}",
        Access.WRITE,
        parameters=CONDITIONAL_CHANGE,
        body=Replace,
        returns=TagView,
        errors=(412,),
    )
    async def _handle_replace(self, request: web.Request) -> web.Response:
        """Replace all entries of a tag.

        With `If-Match` or the body's `if_version`, the tag is changed only if it still has that
        version.
        """
        change = await read_json(request, Replace)
        change = msgspec.structs.replace(change, urls=await prepare_entries(change.urls))
        expected = expected_version(request.headers)
        if expected is not None:
            change = msgspec.structs.replace(change, if_version=expected)
        with _translate_failed_precondition(expected):
            tag = await self.replace(tag_name(request), change, caller=caller_of(request))
        return _build_tag_response(tag)

    @Operation(
        "delete_tag",
        "DELETE /api/v1/tags/{name}",
        Access.WRITE,
        parameters=(flag("now", "Delete the tag permanently."), *CONDITIONAL_CHANGE),
        errors=(412,),
    )
    async def _handle_delete(self, request: web.Request) -> web.Response:
        """Delete a tag."""
        expected = expected_version(request.headers)
        now = query_flag(request, "now")
        with _translate_failed_precondition(expected):
            await self.delete(
                tag_name(request), now=now, if_version=expected, caller=caller_of(request)
            )
        return web.Response(status=204)

    @Operation(
        "undelete_tag",
        "POST /api/v1/tags/{name}/undelete",
        Access.WRITE,
        parameters=TAG_CHANGE,
        returns=TagView,
    )
    async def _handle_undelete(self, request: web.Request) -> web.Response:
        """Restore a deleted tag."""
        tag = await self.undelete(tag_name(request), caller=caller_of(request))
        return _build_tag_response(tag)

    @Operation(
        "list_attributes",
        "GET /api/v1/tags/{name}/attributes",
        Access.READ,
        parameters=(TAG_TOKEN,),
        returns=Attributes,
    )
    async def _handle_list_attributes(self, request: web.Request) -> web.Response:
        """List a tag's attributes."""
        tag = await self._read_brief(request)
        return json_response(Attributes(attributes=tag.attributes))

    @Operation(
        "get_attribute",
        "GET /api/v1/tags/{name}/attributes/{key}",
        Access.READ,
        parameters=(TAG_TOKEN,),
        returns=AttributeValue,
    )
    async def _handle_get_attribute(self, request: web.Request) -> web.Response:
        """Read an attribute of a tag."""
        key = _parse_attribute_name(request)
        tag = await self._read_brief(request)
        if key not in tag.attributes:
            raise NotFound(f"tag {tag.name} has no attribute {key!r}")
        return json_response(AttributeValue(value=tag.attributes[key]))

    @Operation(
        "set_attribute",
        "PUT /api/v1/tags/{name}/attributes/{key}",
        Access.WRITE,
        parameters=TAG_CHANGE,
        body=AttributeValue,
        returns=TagView,
    )
    async def _handle_set_attribute(self, request: web.Request) -> web.Response:
        """Set an attribute of a tag."""
        value = (await read_json(request, AttributeValue)).value
        if len(value.encode()) > ATTRIBUTE_BYTES_MAX:
            raise BadRequest(
                f"attribute value too long: at most {ATTRIBUTE_BYTES_MAX} bytes are allowed"
            )
        return await self._change_attribute(request, value)

    @Operation(
        "delete_attribute",
        "DELETE /api/v1/tags/{name}/attributes/{key}",
        Access.WRITE,
        parameters=TAG_CHANGE,
        returns=TagView,
    )
    async def _handle_delete_attribute(self, request: web.Request) -> web.Response:
        """Delete an attribute of a tag."""
        return await self._change_attribute(request, None)

    @Operation(
        "get_tag_token",
        "GET /api/v1/tags/{name}/tokens/{kind}",
        Access.WRITE,
        parameters=(TAG_TOKEN,),
        returns=TagToken,
    )
    async def _handle_get_token(self, request: web.Request) -> web.Response:
        """Read a tag's read token or write token."""
        name = tag_name(request)
        kind = _parse_token_kind(request)
        return json_response(TagToken(token=await self.token(name, kind, caller_of(request))))

    @Operation(
        "set_tag_token",
        "PUT /api/v1/tags/{name}/tokens/{kind}",
        Access.WRITE,
        parameters=TAG_CHANGE,
        body=TokenValue,
        summary="Set a tag's read token or write token.",
    )
    @Operation(
        "remove_tag_token",
        "DELETE /api/v1/tags/{name}/tokens/{kind}",
        Access.WRITE,
        parameters=TAG_CHANGE,
        summary="Remove a tag's read token or write token.",
    )
    async def _handle_set_token(self, request: web.Request) -> web.Response:
        """Set a tag's read or write token for PUT, or remove the token for DELETE."""
        _refuse_conditions(request)
        name = tag_name(request)
        kind = _parse_token_kind(request)
        token = None
        if request.method == hdrs.METH_PUT:
            token = (await read_json(request, TokenValue)).token
        await self.set_token(name, kind, token, caller=caller_of(request))
        return web.Response(status=204)

    async def _read_brief(self, request: web.Request) -> TagView:
        return await self.tag(
            tag_name(request), stale_ok=False, brief=True, caller=caller_of(request)
        )

    async def _change_attribute(self, request: web.Request, value: str | None) -> web.Response:
        _refuse_conditions(request)
        tag = await self.set_attribute(
            tag_name(request), _parse_attribute_name(request), value, caller=caller_of(request)
        )
        return _build_tag_response(tag)

    @Operation(
        "append_text",
        "POST /api/v1/tags/{name}/chunks",
        Access.WRITE,
        parameters=(DURABILITY, *TAG_CHANGE),
        body=BYTES,
        returns={201: Chunked},
    )
    async def _handle_chunks(self, request: web.Request) -> web.Response:
        """Split a text at line ends, store the chunks, and add them to the front of the tag.

        The text may have the `Content-Encoding` gzip or deflate. A compressed file that is sent
        without that header becomes a single blob, which one task decompresses and reads.
        """
        name = tag_name(request)
        # These are parsed first, so that an invalid request is rejected before anything is stored.
        caller = caller_of(request)
        durability = query_durability(request)
        try:
            async with aclosing(stream_text(request)) as rest:
                head = await _read_head(rest)
                body = _prepend(head, rest)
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
                    async with aclosing(split_into_chunks(body)) as chunks:
                        blobs = [await put(chunk) async for chunk in chunks]
        except LineTooLong as error:
            raise BadRequest(f"{error}; store the data as one blob instead") from None
        urls = tuple((blob.url,) for blob in blobs)
        tag = await self.append(name, Append(urls=urls), caller=caller)
        return json_response(Chunked(tag=tag, blobs=tuple(blobs)), status=201)

    async def tag(
        self, name: str, *, stale_ok: bool, brief: bool = False, caller: Caller = ANONYMOUS
    ) -> TagView:
        """Read a tag.

        Raises Unavailable if a majority of its replicas cannot be reached, unless `stale_ok` is
        set.

        With `brief`, a long tag is returned without its entries, which is as fast as reading a
        short tag.
        """
        storage_caller = _to_storage_caller(caller)
        with translate_storage_errors(f"tag {name!r}"):
            if not stale_ok:
                return _describe_tag(
                    await self._storage.tags.get(name, brief=brief, caller=storage_caller)
                )
            # The timeout is meant to detect missing replicas. It covers only a brief read, because
            # loading all entries of a long tag may take longer.
            stale = False
            try:
                async with asyncio.timeout(FRESH_TIMEOUT_S):
                    tag = await self._storage.tags.get(name, brief=True, caller=storage_caller)
            except (Unavailable, TimeoutError):
                stale = True
                tag = await self._storage.tags.get(
                    name, brief=True, stale_ok=True, caller=storage_caller
                )
            if len(tag.urls) < tag.entries and not brief:
                tag = await self._storage.tags.get(name, stale_ok=stale, caller=storage_caller)
            return _describe_tag(tag, stale=stale)

    async def history(
        self, name: str, *, before: int = 0, caller: Caller = ANONYMOUS
    ) -> TagHistory:
        """Return the change history of a tag.

        By default this lists the latest changes. With `before`, it lists the retained versions
        whose numbers are lower than `before`.
        """
        with translate_storage_errors(f"tag {name!r}"):
            history = await self._storage.tags.versions(
                name, before=before, caller=_to_storage_caller(caller)
            )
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
                summary=event.summary,
            )
            for event, readable in history.versions
        )
        return TagHistory(name=name, owner=history.owner, events=events, next=history.next)

    async def append(self, name: str, change: Append, *, caller: Caller = ANONYMOUS) -> TagView:
        """Add entries to the front of a tag, and create the tag if it does not exist.

        Returns the tag with the version that this change has created. A long tag is returned
        without its entries. If the tag cannot be read afterwards, only its name and version are
        set.
        """
        op_id = (change.session, change.sequence) if change.session else caller.operation
        storage_caller = _to_storage_caller(caller)
        with translate_storage_errors(f"tag {name!r}"):
            await self._storage.admit(name, storage_caller.name, change.urls)
            info = await self._storage.tags.append(
                name,
                change.urls,
                unique=change.unique,
                if_version=change.if_version,
                op_id=op_id,
                replicas=change.replicas,
                owner=change.owner or TAG_OWNER,
                source=caller.run,
                caller=storage_caller,
            )
            return await self._read_after_write(info, storage_caller, brief=change.brief)

    async def replace(self, name: str, change: Replace, *, caller: Caller = ANONYMOUS) -> TagView:
        """Replace all entries of a tag. Raises Conflict if `change.if_version` is outdated."""
        storage_caller = _to_storage_caller(caller)
        with translate_storage_errors(f"tag {name!r}"):
            await self._storage.admit(name, storage_caller.name, change.urls)
            info = await self._storage.tags.replace(
                name,
                change.urls,
                if_version=change.if_version,
                op_id=caller.operation,
                caller=storage_caller,
                as_append=change.as_append,
                source=caller.run,
            )
            return await self._read_after_write(info, storage_caller)

    async def delete(
        self,
        name: str,
        *,
        now: bool = False,
        if_version: int | None = None,
        caller: Caller = ANONYMOUS,
    ) -> None:
        """Delete a tag if it exists. With `now`, the tag cannot be restored."""
        storage_caller = _to_storage_caller(caller)
        op_id = caller.operation
        with translate_storage_errors(f"tag {name!r}"), suppress(NoSuchTag):
            await self._storage.delete_tag(
                name, now=now, if_version=if_version, op_id=op_id, caller=storage_caller
            )
        self.changes.put(name, (asyncio.get_running_loop().time(), False))

    async def undelete(self, name: str, *, caller: Caller = ANONYMOUS) -> TagView:
        """Restore a deleted tag. Raises Conflict if a new tag has taken its name."""
        storage_caller = _to_storage_caller(caller)
        with translate_storage_errors(f"tag {name!r}"):
            await self._storage.admit(name, storage_caller.name)
            try:
                info = await self._storage.tags.undelete(
                    name, op_id=caller.operation, caller=storage_caller
                )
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
            return await self._read_after_write(info, storage_caller)

    async def list(self, prefix: str, *, after: str, limit: int, deleted: bool = False) -> TagPage:
        """Return up to `limit` sorted tag names that start with `prefix` and sort after `after`.

        With `deleted`, this lists the deleted tags that can still be restored.
        """
        with translate_storage_errors("the tag list"):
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
        """Set an attribute of an existing tag, or delete the attribute if `value` is None."""
        storage_caller = _to_storage_caller(caller)
        op_id = caller.operation
        with translate_storage_errors(f"tag {name!r}"):
            if value is None:
                info = await self._storage.tags.delete_attribute(
                    name, key, op_id=op_id, caller=storage_caller
                )
            else:
                info = await self._storage.tags.set_attribute(
                    name, key, value, op_id=op_id, caller=storage_caller
                )
            return await self._read_after_write(info, storage_caller)

    async def token(self, name: str, kind: TagTokenKind, caller: Caller = ANONYMOUS) -> str | None:
        """Return a tag's read or write token, or None if that token is not set."""
        storage_caller = _to_storage_caller(caller)
        with translate_storage_errors(f"tag {name!r}"):
            return await self._storage.tags.token(
                name, TokenKind(kind.value), caller=storage_caller
            )

    async def set_token(
        self, name: str, kind: TagTokenKind, token: str | None, *, caller: Caller = ANONYMOUS
    ) -> None:
        """Set a token of an existing tag, or remove the token if `token` is None."""
        storage_caller = _to_storage_caller(caller)
        op_id = caller.operation
        with translate_storage_errors(f"tag {name!r}"):
            await self._storage.tags.set_token(
                name, TokenKind(kind.value), token, op_id=op_id, caller=storage_caller
            )

    async def _read_after_write(
        self, info: TagInfo, storage_caller: StorageCaller, *, brief: bool = False
    ) -> TagView:
        """Read a tag that was just written, in order to return it to the client.

        The time of the write is also recorded.

        With `brief`, or if the tag cannot be read, the result has only a name and a version. A
        failed read is not an error, because an error would make the client repeat the write.

        The returned version is always the version that this write has created. A client that based
        its next write on a later version would overwrite changes that it has not seen.
        """
        self.changes.put(info.name, (asyncio.get_running_loop().time(), True))
        if not brief:
            with suppress(Denied, NoSuchTag, Unavailable, TimeoutError):
                async with asyncio.timeout(FRESH_TIMEOUT_S):
                    tag = await self._storage.tags.get(info.name, brief=True, caller=storage_caller)
                return _describe_tag(dataclasses.replace(tag, version=info.version))
        return TagView(name=info.name, version=info.version)


def _parse_token_kind(request: web.Request) -> TagTokenKind:
    try:
        return TagTokenKind(request.match_info["kind"])
    except ValueError:
        raise NotFound("unknown token: a tag has a `read` and a `write` token") from None


def _parse_attribute_name(request: web.Request) -> str:
    key = request.match_info["key"]
    if len(key.encode()) > ATTRIBUTE_NAME_MAX:
        raise BadRequest(f"attribute name too long: at most {ATTRIBUTE_NAME_MAX} bytes are allowed")
    return key


async def prepare_entries(urls: Sequence[Sequence[str]]) -> tuple[tuple[str, ...], ...]:
    """Validate tag entries and convert them for storage, without blocking the event loop."""
    return await offload(len(urls) * ENTRY_BYTES, convert_entries, urls)


def convert_entries(urls: Sequence[Sequence[str]]) -> tuple[tuple[str, ...], ...]:
    """Convert tag entries to the form in which they are stored.

    In that form, a blob's own URL precedes its Disco URL.

    Raises BadRequest or TooLarge for an invalid entry.
    """
    for replicas in urls:
        if not replicas:
            raise BadRequest("invalid entry: each entry must be a list of at least one URL")
        if sum(map(len, replicas)) > ENTRY_CHARACTERS_MAX:
            raise TooLarge(
                f"entry too long: its URLs may have {ENTRY_CHARACTERS_MAX} characters in total; "
                "store larger data as a blob"
            )
        for url in replicas:
            if _URL.fullmatch(url) is None:
                raise BadRequest(f"invalid URL in an entry: {url!r:.100}")
    return tuple(stored_entry(replicas) for replicas in urls)


def _build_tag_response(tag: TagView) -> web.Response:
    response = json_response(tag)
    if not tag.stale:
        response.headers[hdrs.ETAG] = f'"{tag.version}"'
    return response


def _build_conditional_response(request: web.Request, tag: TagView) -> web.Response:
    """Respond with a tag, or with status 304 if the client already has this version."""
    if not tag.stale:
        check_match(request.headers, str(tag.version))
        if not_modified(request.headers, str(tag.version)):
            return web.Response(status=304, headers={hdrs.ETAG: f'"{tag.version}"'})
    return _build_tag_response(tag)


def _refuse_conditions(request: web.Request) -> None:
    if expected_version(request.headers) is not None:
        raise BadRequest(
            "conditional requests are not supported for attributes and tokens: remove If-Match "
            "and If-None-Match"
        )


@contextmanager
def _translate_failed_precondition(expected: int | None) -> Iterator[None]:
    """Turn a Conflict from the `with` block into status 412, if the request had `If-Match`."""
    try:
        yield
    except Conflict as error:
        if expected is None:
            raise
        raise PreconditionFailed(error.detail) from error


def _to_storage_caller(caller: Caller) -> StorageCaller:
    token = caller.token
    # A shell whose encoding is not UTF-8 produces lone surrogates, which cannot be stored.
    if token is not None:
        token = token.encode(errors="backslashreplace").decode()
    return StorageCaller(token, caller.user)


def _describe_tag(tag: Tag, *, stale: bool = False) -> TagView:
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
    """Raised when a line of an upload exceeds the length limit, so it is probably not text."""


async def _read_head(pieces: AsyncIterator[bytes]) -> bytes:
    """Read enough bytes from the start of a stream to recognize its format."""
    head = b""
    while len(head) < HEAD_BYTES and (piece := await anext(pieces, None)) is not None:
        head += piece
    return head


async def _prepend(head: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield head
    async for piece in rest:
        yield piece


async def split_into_chunks(
    source: AsyncIterator[bytes], size: int = CHUNK_BYTES, line_max: int = LINE_BYTES_MAX
) -> AsyncGenerator[bytes, None]:
    """Split a stream of text into chunks of whole lines.

    Every chunk except the last has at least `size` bytes.

    A missing final newline is added, because other texts may follow in the same tag. Only one chunk
    is held in memory, and an empty stream yields nothing. Raises LineTooLong if a line extends more
    than `line_max` bytes beyond `size`.
    """
    chunk = bytearray()
    async for piece in source:
        search_from = max(len(chunk), size - 1)
        chunk += piece
        while (end := chunk.find(b"\n", search_from) + 1) > 0:
            yield bytes(chunk[:end])
            del chunk[:end]
            search_from = size - 1
        if len(chunk) > size + line_max:
            raise LineTooLong(f"line too long: at most {line_max} bytes are allowed")
    if chunk:
        yield bytes(chunk if chunk.endswith(b"\n") else chunk + b"\n")
