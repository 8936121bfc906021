"""The operations on tags that the REST API, Disco's API and the web UI share."""

import asyncio
import dataclasses
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from peerdisco.node.api.failures import translate_storage_errors
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.disco_urls import stored_entry
from peerdisco_common.rest.errors import (
    BadRequest,
    Conflict,
    NotFound,
    TooLarge,
)
from peerdisco_common.rest.messages import (
    Append,
    Replace,
    Revert,
    TagEvent,
    TagHistory,
    TagPage,
    TagTokenKind,
    TagView,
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
from peerdisco_webui.http.wire import (
    ANONYMOUS,
    Caller,
    offload,
)

FRESH_TIMEOUT_S = 1.0
"""The timeout of a quorum read whose caller can fall back to a stale tag, or do without the tag."""
CHANGES_MAX = 200
ATTRIBUTE_NAME_MAX = 1024
ATTRIBUTE_BYTES_MAX = 4096
ENTRY_CHARACTERS_MAX = 16384
ENTRY_BYTES = 80
"""The approximate size of an entry that consists of one blob URL."""
_URL = re.compile(r"[a-z][a-z0-9+.\-]*:[^\x00-\x1f\x7f\ud800-\udfff]+")


class TagsApi:
    """Reads and changes the cluster's tags. The public methods raise ApiError.

    Attributes:
        changes: The tags that were most recently changed through this node, oldest first. Each
            value contains the event loop's time of the change, and whether the tag still exists.
    """

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self.changes: BoundedDict[str, tuple[float, bool]] = BoundedDict(CHANGES_MAX)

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
            except Unavailable, TimeoutError:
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
                kind=event.kind,
            )
            for event, readable in history.versions
        )
        return TagHistory(name=name, owner=history.owner, events=events, next=history.next)

    async def read_version(self, name: str, version: int, *, caller: Caller) -> TagView:
        """Read an earlier version of a tag. Raises NotFound if the version was not retained."""
        with translate_storage_errors(f"tag {name!r}"):
            tag = await self._storage.tags.get_version(
                name, version, caller=_to_storage_caller(caller)
            )
        return _describe_tag(tag)

    async def revert(self, name: str, change: Revert, *, caller: Caller) -> TagView:
        """Make an earlier version current. Raises Conflict if `change.if_version` is outdated."""
        storage_caller = _to_storage_caller(caller)
        with translate_storage_errors(f"tag {name!r}"):
            info = await self._storage.tags.revert(
                name,
                change.version,
                if_version=change.if_version,
                op_id=caller.operation,
                caller=storage_caller,
                admit=partial(self._storage.admit, name, storage_caller.name),
            )
        self._storage.lost_blobs.check_soon(name)
        return await self._read_after_write(info, storage_caller)

    async def drop_versions(self, name: str, *, caller: Caller) -> None:
        """Delete the earlier versions of a tag."""
        with translate_storage_errors(f"tag {name!r}"):
            await self._storage.tags.drop_versions(
                name, op_id=caller.operation, caller=_to_storage_caller(caller)
            )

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
                summary=change.summary,
                kind=change.kind,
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
        with translate_storage_errors(f"tag {name!r}"), suppress(NoSuchTag):
            await self._storage.delete_tag(
                name,
                now=now,
                if_version=if_version,
                op_id=caller.operation,
                caller=_to_storage_caller(caller),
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
            self._storage.lost_blobs.check_soon(name)
            return await self._read_after_write(info, storage_caller)

    async def list(self, prefix: str, *, after: str, limit: int, deleted: bool = False) -> TagPage:
        """Return up to `limit` sorted tag names that start with `prefix` and sort after `after`.

        With `deleted`, this lists the deleted tags that can still be restored.
        """
        with translate_storage_errors("the tag list"):
            self._storage.tags.check_listing(prefix)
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
        with translate_storage_errors(f"tag {name!r}"):
            return await self._storage.tags.token(
                name, TokenKind(kind.value), caller=_to_storage_caller(caller)
            )

    async def set_token(
        self, name: str, kind: TagTokenKind, token: str | None, *, caller: Caller = ANONYMOUS
    ) -> None:
        """Set a token of an existing tag, or remove the token if `token` is None."""
        with translate_storage_errors(f"tag {name!r}"):
            await self._storage.tags.set_token(
                name,
                TokenKind(kind.value),
                token,
                op_id=caller.operation,
                caller=_to_storage_caller(caller),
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
