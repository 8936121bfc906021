"""The routes that read and change tags, including their attributes, tokens and history."""

import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from functools import partial

import msgspec
from aiohttp import hdrs, web

from peerdisco.dataflow.texts.compression import is_compressed
from peerdisco.dataflow.texts.streams import HEAD_BYTES
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.bodies import peek
from peerdisco.node.api.storage.chunks import LineTooLong, split_into_chunks
from peerdisco.node.api.storage.tags import (
    ATTRIBUTE_BYTES_MAX,
    ATTRIBUTE_NAME_MAX,
    TagsApi,
    prepare_entries,
)
from peerdisco_common.rest.errors import (
    BadRequest,
    Conflict,
    NotFound,
    PreconditionFailed,
)
from peerdisco_common.rest.messages import (
    Append,
    Attributes,
    AttributeValue,
    Chunked,
    Replace,
    Revert,
    TagHistory,
    TagPage,
    TagToken,
    TagTokenKind,
    TagView,
    TokenValue,
)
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
    caller_of,
    json_response,
    query_durability,
    query_flag,
    query_int,
    read_json,
    stream_text,
    tag_name,
)

LIST_DEFAULT = 1000
LIST_MAX = 10_000
VERSION_MAX = 10**18
SESSION_CHARACTERS_MAX = 64
SEQUENCE_MAX = 10**15


class TagRoutes:
    """Translates HTTP requests into calls of `TagsApi`."""

    def __init__(self, tags: TagsApi, blobs: BlobsApi) -> None:
        self._tags = tags
        self._blobs = blobs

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
        return json_response(
            await self._tags.list(
                request.query.get("prefix", ""),
                after=request.query.get("after", ""),
                limit=query_int(request, "limit", LIST_DEFAULT, least=1, most=LIST_MAX),
                deleted=query_flag(request, "deleted"),
            )
        )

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
        tag = await self._tags.tag(tag_name(request), stale_ok=stale_ok, caller=caller_of(request))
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
        return json_response(
            await self._tags.history(tag_name(request), before=before, caller=caller_of(request))
        )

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
        return json_response(
            await self._tags.read_version(name, int(version), caller=caller_of(request))
        )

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
        change = await read_json(request, Revert) if request.body_exists else Revert()
        return await _change_conditionally(request, self._tags.revert, change)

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
        await self._tags.drop_versions(tag_name(request), caller=caller_of(request))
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
        return await _change_conditionally(request, self._tags.append, change)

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
        return await _change_conditionally(request, self._tags.replace, change)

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
            await self._tags.delete(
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
        tag = await self._tags.undelete(tag_name(request), caller=caller_of(request))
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
        return json_response(TagToken(token=await self._tags.token(name, kind, caller_of(request))))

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
        await self._tags.set_token(name, kind, token, caller=caller_of(request))
        return web.Response(status=204)

    async def _read_brief(self, request: web.Request) -> TagView:
        return await self._tags.tag(
            tag_name(request), stale_ok=False, brief=True, caller=caller_of(request)
        )

    async def _change_attribute(self, request: web.Request, value: str | None) -> web.Response:
        _refuse_conditions(request)
        tag = await self._tags.set_attribute(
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
            async with aclosing(stream_text(request)) as pieces:
                head, body = await peek(pieces, HEAD_BYTES)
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
        tag = await self._tags.append(name, Append(urls=urls), caller=caller)
        return json_response(Chunked(tag=tag, blobs=tuple(blobs)), status=201)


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


async def _change_conditionally(
    request: web.Request,
    apply: Callable[..., Awaitable[TagView]],
    change: Append | Replace | Revert,
) -> web.Response:
    """Apply a change to the request's tag. `If-Match` takes precedence over `if_version`."""
    expected = expected_version(request.headers)
    if expected is not None:
        change = msgspec.structs.replace(change, if_version=expected)
    with _translate_failed_precondition(expected):
        tag = await apply(tag_name(request), change, caller=caller_of(request))
    return _build_tag_response(tag)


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
