"""The interface to tags: append, get, replace, delete, attributes, list.

Every operation on one tag is linearizable: no acknowledged append is lost and none is applied
twice. There is no order between two tags. The rules are in `head.py`, the consensus in
`registers/`. Blobs that a change names are pinned before it commits. Permissions are in
`tokens.py`: the tag's proposer checks a write together with its effect, the node that serves a read
checks that. Quotas are checked by the callers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

import msgspec

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_dht.blobs.identity import is_id
from peerdisco_dht.blobs.pins import TAG_OWNER
from peerdisco_dht.blobs.replica_sets import USUAL, check_replicas, check_setting
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import (
    Conflict,
    Denied,
    Forgotten,
    Limit,
    NoSuchTag,
    StorageError,
    TagDeleted,
    Unavailable,
)
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.registers.listing import list_names
from peerdisco_dht.registers.messages import (
    NamesRequest,
    Operation,
    OperationResponse,
    RegisterValue,
    Result,
)
from peerdisco_dht.registers.router import Router
from peerdisco_dht.registers.unconfirmed import read_unconfirmed
from peerdisco_dht.tags.deltas import RANGES_MAX, subtract
from peerdisco_dht.tags.head import (
    CONFLICT,
    DENIED,
    LIMIT,
    NO_SUCH_TAG,
    TAIL_MAX,
    Append,
    Comparison,
    DeleteTag,
    Delta,
    Entry,
    Event,
    Item,
    Replace,
    Segment,
    SegmentContent,
    SetAttribute,
    SetToken,
    TagHead,
    Undelete,
    Urls,
    check_attribute,
    check_name,
    count,
    entry_name,
    open_content,
    pack,
    segments,
)
from peerdisco_dht.tags.tokens import (
    ANONYMOUS,
    SALT_BYTES,
    Caller,
    Claim,
    Secret,
    TokenKind,
    check_caller,
    keep,
    may_read,
    may_write,
    reveal,
)

PREFIX = "t/"
"""The prefix of the names of tag registers, so that kinds never collide."""
SEGMENTS_AT_A_TIME = 8
SEGMENT_BYTES_MAX = 64 << 20
GLANCE_STEP_BYTES = 64 << 10
TAIL_CHARACTERS_MAX = 1 << 18
"""Entries whose URLs are longer than this in total go into segments, however few they are."""
UNIQUE_TRIES_MAX = 16
"""Maximum number of conflicts before an append of unique entries fails."""
RACE_PAUSE_S = 0.02
UNKNOWN_ACTION = "invalid _Request"
"""How the refusal begins when a proposer of an earlier release does not know an action."""

OpId = tuple[str, int]
"""A client's session, and the number of the operation within it."""


@dataclass(frozen=True, slots=True)
class TagInfo:
    """The result of a write.

    Attributes:
        version: The version that the write made, even if it was a retry; or the existing
            version when there was nothing to change.
    """

    name: str
    version: int


@dataclass(frozen=True, slots=True)
class Tag:
    """A tag, as a read returns it.

    Attributes:
        version: Grows with every change.
        urls: Newest entry first; an entry is the URLs of its replicas. Empty for a long tag that
            was requested with `brief`.
        modified: Wall time of the last change, for display.
        owner: The creator, as given by the caller.
        read_protected: Whether it has a read token.
        write_protected: Whether it has a write token.
    """

    name: str
    version: int
    urls: tuple[Urls, ...]
    attrs: Mapping[str, str]
    modified: float
    owner: str = ""
    read_protected: bool = False
    write_protected: bool = False
    entries: int = 0


@dataclass(frozen=True, slots=True)
class TagHistory:
    """The last changes of a tag, newest first.

    Attributes:
        owner: The creator, as given by the caller.
        events: The last changes, at most `head.HISTORY_MAX` of them.
    """

    name: str
    owner: str
    events: tuple[Event, ...]


@dataclass(frozen=True, slots=True)
class TagPage:
    """A page of tag names.

    Attributes:
        names: In order.
        next: Continue with `after=next`; None at the end.
        missing: Partitions that did not respond; names in them may be missing.
    """

    names: tuple[str, ...]
    next: str | None
    missing: tuple[int, ...]


class SegmentStore(Protocol):
    """Where segments are stored."""

    async def put_bytes(self, data: bytes) -> str:
        """Store a segment durably, and return its blob id."""

    async def read(self, blob: str, *, limit_bytes: int) -> bytes:
        """The content of a segment."""


class UrlPinner(Protocol):
    """Protects blobs that are about to be referenced from the garbage collection."""

    async def pin_urls(
        self, entries: Sequence[Sequence[str]], owner: str, *, missing_ok: bool = False
    ) -> None:
        """Pin every blob among the URLs; raises NoSuchBlob, BadName or Unavailable."""


class Tags:
    """The tags of the cluster, from any node.

    Methods raise BadName for an invalid tag name, Denied when the caller's token does not allow it,
    Unavailable when too few of a tag's replicas can be reached, and Forgotten when a retry came too
    late to be recognised.
    """

    def __init__(
        self, context: StorageContext, router: Router, segments: SegmentStore, pinner: UrlPinner
    ) -> None:
        self._context = context
        self._router = router
        self._segments = segments
        self._pinner = pinner

    async def append(
        self,
        name: str,
        urls: Sequence[Sequence[str]],
        *,
        unique: bool = False,
        if_version: int | None = None,
        op_id: OpId | None = None,
        replicas: int = USUAL,
        owner: str = TAG_OWNER,
        missing_ok: bool = False,
        caller: Caller = ANONYMOUS,
        is_internal: bool = False,
        source: str = "",
    ) -> TagInfo:
        """Prepend entries, in the given order; creates the tag.

        Blobs among the URLs must exist, unless `missing_ok`: NoSuchBlob is raised, and nothing is
        changed, when one does not. They are pinned for `owner`, so that no other owner's delete
        takes them away.

        With `unique`, entries that the tag has already, or that repeat, are left out (see
        `head.entry_name`); the new ones are prepended one by one, as Disco does, and so
        end up reversed. Raises Conflict when the tag does not have version `if_version` (0: does
        not exist). Giving the same `op_id` again never appends twice.

        With `replicas` the tag has at least that number of copies from now on. With `is_internal`
        it keeps no earlier versions. Its history notes the `source` of the entries.
        """
        check_name(name)
        if replicas != USUAL:
            check_replicas(str(replicas))
        claim = self._claim(caller)
        entries = [tuple(entry) for entry in urls]
        await self._pinner.pin_urls(entries, owner, missing_ok=missing_ok)
        usual = self._context.layouts.layout.replicas
        base = Append(
            (), self._context.wall_time(), if_version, claim, replicas=replicas, usual=usual
        )
        base = msgspec.structs.replace(base, is_internal=is_internal, source=source)
        if unique:
            return await self._append_unique(name, entries, base, op_id)
        action = msgspec.structs.replace(base, items=await self._items(entries))
        return await self._write(name, action, op_id)

    async def replace(
        self,
        name: str,
        urls: Sequence[Sequence[str]],
        *,
        if_version: int | None = None,
        op_id: OpId | None = None,
        owner: str = TAG_OWNER,
        missing_ok: bool = False,
        caller: Caller = ANONYMOUS,
        source: str = "",
        as_append: bool | None = None,
    ) -> TagInfo:
        """Replace all entries; creates the tag. Its history notes the `source` of the entries.

        Blobs are pinned as by `append`; with `missing_ok` missing ones are accepted. Raises
        Conflict when the tag does not have version `if_version` (0: does not exist).

        With `as_append` the history calls the change an append if it removes nothing. That is the
        default if the caller has read the tag, which `if_version` shows.
        """
        check_name(name)
        claim = self._claim(caller)
        await self._pinner.pin_urls(urls, owner, missing_ok=missing_ok)
        entries = [tuple(entry) for entry in urls]
        items = await self._items(entries)
        comparison = None
        if if_version != 0 and not self._context.is_internal_tag(name):
            version, head = await self._head(name, stale_ok=False)
            if head is not None and if_version in (None, version) and may_write(head, claim.token):
                comparison = await self._compare(head, version, entries)
        if as_append is None:
            as_append = bool(if_version)
        now = self._context.wall_time()
        action = Replace(items, now, if_version, claim, source, comparison, as_append)
        return await self._write(name, action, op_id)

    async def rewrite(
        self, name: str, urls: Sequence[Urls], version: int, *, caller: Caller = ANONYMOUS
    ) -> TagInfo:
        """Replace a version of a tag with entries that name only blobs which it names already.

        The blobs stay referenced throughout, so they need no pins. Raises Conflict if the tag has
        changed. This is for tags that the system manages, so no earlier version is kept.
        """
        items, claim = await self._items(urls), self._claim(caller)
        action = Replace(items, self._context.wall_time(), version, claim, is_internal=True)
        return await self._write(check_name(name), action, None)

    async def record(self, name: str, urls: Sequence[Sequence[str]], *, owner: str) -> TagInfo:
        """Replace a tag that belongs to an owner and records its blobs, even if they are gone."""
        return await self.replace(
            name, urls, owner=owner, missing_ok=True, caller=Caller(name=owner)
        )

    async def delete(
        self,
        name: str,
        *,
        now: bool = False,
        if_version: int | None = None,
        op_id: OpId | None = None,
        caller: Caller = ANONYMOUS,
    ) -> None:
        """Delete the tag; a missing one is no error.

        `undelete` restores it during its quarantine, until there is a new tag of its name. With
        `now` there is no quarantine, and that of a tag that was deleted before ends. Raises
        Conflict when the tag does not have version `if_version`.
        """
        now = now or not self._context.config.quarantine_s
        action = DeleteTag(self._claim(caller), if_version, self._context.wall_time(), now)
        await self._write(check_name(name), action, op_id)

    async def undelete(
        self, name: str, *, op_id: OpId | None = None, caller: Caller = ANONYMOUS
    ) -> TagInfo:
        """Restore a deleted tag with all that it had; requires permission to write it.

        Raises NoSuchTag when it is not, or no longer, in quarantine, and Conflict when there is a
        tag of that name.
        """
        action = Undelete(self._context.wall_time(), self._claim(caller))
        return await self._write(check_name(name), action, op_id)

    async def set_attribute(
        self,
        name: str,
        key: str,
        value: str,
        *,
        op_id: OpId | None = None,
        caller: Caller = ANONYMOUS,
    ) -> TagInfo:
        """Set an attribute of a tag; raises NoSuchTag, or Limit when a limit is exceeded."""
        check_name(name)
        check_attribute(key, value)
        check_setting(key, value)
        action = SetAttribute(key, value, self._context.wall_time(), self._claim(caller))
        return await self._write(name, action, op_id)

    async def delete_attribute(
        self, name: str, key: str, *, op_id: OpId | None = None, caller: Caller = ANONYMOUS
    ) -> TagInfo:
        """Remove an attribute; a missing one is no error. Raises NoSuchTag."""
        check_name(name)
        action = SetAttribute(key, None, self._context.wall_time(), self._claim(caller))
        return await self._write(name, action, op_id)

    async def set_token(
        self,
        name: str,
        kind: TokenKind,
        token: str | None,
        *,
        op_id: OpId | None = None,
        caller: Caller = ANONYMOUS,
    ) -> TagInfo:
        """Set one of the two tokens of a tag, or remove it with None. Raises NoSuchTag."""
        check_name(name)
        check_caller(Caller(token))
        action = SetToken(kind, self._kept(token), self._context.wall_time(), self._claim(caller))
        return await self._write(name, action, op_id)

    async def token(self, name: str, kind: TokenKind, *, caller: Caller = ANONYMOUS) -> str | None:
        """One of the two tokens of a tag, or None if it is not set.

        Raises Denied for a caller who may not read the tag, or not write it and asks for the write
        token, and Conflict where only a hash of the token is left.
        """
        _, head = await self._readable(name, caller, stale_ok=False)
        secret = head.read_token
        if kind is TokenKind.WRITE:
            secret = head.write_token
            if not may_write(head, caller.token):
                raise _may_not_write(name)
        if secret is None:
            return None
        token = reveal(secret, caller.token, self._context.token_key)
        if token is None:
            raise Conflict(
                f"the {kind.value} token of tag {name!r} cannot be read: it was set by an older "
                "release, or before the cluster got a new secret; set it again"
            )
        return token

    async def get(
        self, name: str, *, brief: bool = False, stale_ok: bool = False, caller: Caller = ANONYMOUS
    ) -> Tag:
        """The whole tag; raises NoSuchTag.

        With `brief` a tag with segments comes without its URLs, and costs no more than a short one.
        With `stale_ok` any reachable replica will do; the response may be old, or contain a write
        that was never acknowledged.
        """
        version, head = await self._readable(name, caller, stale_ok=stale_ok)
        items = () if brief and segments(head) else head.items
        return Tag(
            name,
            version,
            await self._expand(items),
            dict(head.attributes),
            head.modified,
            head.owner,
            head.read_token is not None,
            head.write_token is not None,
            count(head.items),
        )

    async def history(self, name: str, *, caller: Caller = ANONYMOUS) -> TagHistory:
        """The last changes of a tag, also of one in quarantine; raises NoSuchTag."""
        head = open_content(name, await self._router.read(PREFIX + check_name(name)))
        head = _readable(name, head, caller)
        return TagHistory(name, head.owner, head.history)

    async def exists(self, name: str) -> bool:
        _, head = await self._head(check_name(name), stale_ok=False)
        return head is not None

    async def list(
        self, prefix: str = "", *, after: str = "", limit: int = 1000, deleted: bool = False
    ) -> TagPage:
        """List the tags that begin with `prefix`, in order; with `deleted`, those in quarantine.

        Raises Unavailable when no node responds; partitions that did not respond are named in the
        page.
        """
        if prefix:
            check_name(prefix)
        request = NamesRequest(PREFIX + prefix, PREFIX + after if after else "", max(1, limit))
        page = await list_names(
            self._context.epochs,
            self._context.layouts,
            self._context.config,
            request,
            hidden=deleted,
        )
        names = tuple(name.removeprefix(PREFIX) for name in page.names)
        following = page.next.removeprefix(PREFIX) if page.next is not None else None
        return TagPage(names, following, page.missing)

    async def named(self, head: TagHead) -> Sequence[str]:
        """Ids of all blobs that a head names: those of its entries, then its segments.

        Raises StorageError when they cannot be determined.
        """
        blobs: list[str] = []
        for start in range(0, len(head.items), SEGMENTS_AT_A_TIME):
            entries = await self._expand(head.items[start : start + SEGMENTS_AT_A_TIME])
            async for entry in in_steps(entries):
                blobs += ids_in(entry)
        return [*blobs, *segments(head)]

    async def attributes(self, name: str) -> Mapping[str, str]:
        """Attributes of a tag as any replica knows them; none without a readable tag."""
        try:
            _, head = await self._head(check_name(name), stale_ok=True)
        except Unavailable:
            return {}
        return dict(head.attributes) if head is not None else {}

    async def contents(self, name: str) -> tuple[str, Sequence[str]] | None:
        """A tag's owner and blob ids, without checking tokens; None if there is no such tag."""
        _, head = await self._head(name, stale_ok=False)
        return (head.owner, await self.named(head)) if head is not None else None

    async def read_unconfirmed(self, names: Sequence[str]) -> dict[str, tuple[str, Sequence[str]]]:
        """Read the owners and blob ids of many tags cheaply, for display; some may be left out."""
        found: dict[str, tuple[str, Sequence[str]]] = {}
        values = await read_unconfirmed(self._context, [PREFIX + name for name in names])
        work = 0
        for register, data in values.items():
            with suppress(BadMessage, Unavailable):
                head = open_content(register, decode(data, RegisterValue))
                if head is not None and not head.deleted and not segments(head):
                    urls = (url for one in head.items if isinstance(one, Entry) for url in one.urls)
                    found[register.removeprefix(PREFIX)] = head.owner, ids_in(urls)
            if (work := work + len(data)) > GLANCE_STEP_BYTES:
                work = 0
                await asyncio.sleep(0)
        return found

    async def entries(self, name: str) -> tuple[int, Sequence[Urls]]:
        """A tag's version and entries, for internal use without tokens; 0 if it is missing."""
        version, head = await self._head(check_name(name), stale_ok=False)
        return (0, ()) if head is None else (version, await self._expand(head.items))

    async def links(self, name: str) -> Sequence[str]:
        """The URLs of a tag's entries that have no blob, for internal use without tokens."""
        _, head = await self._head(name, stale_ok=False)
        urls: list[str] = []
        async for entry in in_steps(await self._expand(head.items) if head is not None else ()):
            urls += () if ids_in(entry) else entry
        return urls

    async def _append_unique(
        self, name: str, entries: Sequence[Urls], base: Append, op_id: OpId | None
    ) -> TagInfo:
        """Read the tag, skip the entries that it has, and append on condition that it is unchanged.

        All attempts are one operation. That is safe since the condition of a failed one, `seen`,
        never holds again; and when nothing is left to append, the register has to remember that
        too.
        """
        new: dict[object, Urls] = {}
        for entry in entries:
            new.setdefault(entry_name(entry), entry)
        for attempt in range(UNIQUE_TRIES_MAX):
            version, head = await self._head(name, stale_ok=False)
            if not (version or attempt):
                # Only a guess at the proposer's first version, which is 0 in earlier releases.
                version = self._context.layouts.layout.forgetting.version
            current = await self._expand(head.items) if head is not None else ()
            known = dict.fromkeys(map(entry_name, current))
            fresh = [entry for key, entry in reversed(new.items()) if key not in known]
            action = msgspec.structs.replace(base, items=await self._items(fresh))
            if base.if_version is None:
                found = version if head is not None else 0
                action = msgspec.structs.replace(action, if_version=found, seen=version)
            try:
                return await self._write(name, action, op_id)
            except Conflict:
                if base.if_version is not None:
                    raise
                await asyncio.sleep(self._context.rng.uniform(0, RACE_PAUSE_S))
        raise Unavailable(f"too many concurrent changes of tag {name}; retry")

    async def _compare(self, head: TagHead, version: int, entries: Sequence[Urls]) -> Comparison:
        """Compare a head with the entries that will replace its own."""
        try:
            present = await self._expand(head.items)
            removed, ranges = await subtract(present, entries)
            delta = None
            if len(removed) < len(present) and len(ranges) <= RANGES_MAX:
                delta = Delta(await self._items(removed), tuple(ranges))
        except StorageError:  # a tag whose segments are lost can still be replaced
            return Comparison(version, count(head.items))
        return Comparison(version, len(removed), present == tuple(entries), delta)

    async def _write(self, name: str, action: Message, op_id: OpId | None) -> TagInfo:
        encoded, at = encode(action), int(self._context.wall_time())
        operation = (
            Operation(encoded, *op_id, at) if op_id else self._router.make_operation(encoded, at)
        )
        response = await self._router.submit(PREFIX + name, operation)
        _raise_refusal(name, response)
        return TagInfo(name, response.version)

    def _claim(self, caller: Caller) -> Claim:
        check_caller(caller)
        return Claim(caller.token, self._kept(caller.token), caller.name)

    def _kept(self, token: str | None) -> Secret | None:
        if token is None:
            return None
        return keep(token, self._context.entropy(SALT_BYTES), self._context.token_key)

    async def _readable(self, name: str, caller: Caller, *, stale_ok: bool) -> tuple[int, TagHead]:
        read = self._router.read_stale if stale_ok else self._router.read
        value = await read(PREFIX + check_name(name))
        head = open_content(name, value)
        if head is not None and head.deleted:
            raise TagDeleted(name)
        return value.version, _readable(name, head, caller)

    async def _head(self, name: str, *, stale_ok: bool) -> tuple[int, TagHead | None]:
        """Read a tag's version and head; the head is None if the tag is missing or deleted."""
        read = self._router.read_stale if stale_ok else self._router.read
        value = await read(PREFIX + name)
        head = open_content(name, value)
        return value.version, head if head is not None and not head.deleted else None

    async def _items(self, entries: Sequence[Urls]) -> tuple[Item, ...]:
        """Turn entries into items of a head; a large batch is stored as segments right away."""
        characters = sum(len(url) for entry in entries for url in entry)
        if len(entries) <= TAIL_MAX and characters <= TAIL_CHARACTERS_MAX:
            return tuple(Entry(entry) for entry in entries)
        items: list[Item] = []
        for part in pack(entries):
            blob = await self._segments.put_bytes(encode(SegmentContent(part)))
            items.append(Segment(blob, len(part)))
        return tuple(items)

    async def _expand(self, items: Sequence[Item]) -> tuple[Urls, ...]:
        """Return the entries of these items in order, reading their segments."""
        wanted = list(dict.fromkeys(item.blob for item in items if isinstance(item, Segment)))
        contents: dict[str, tuple[Urls, ...]] = {}
        for start in range(0, len(wanted), SEGMENTS_AT_A_TIME):
            some = wanted[start : start + SEGMENTS_AT_A_TIME]
            for blob, content in (await ask_all(some, self._segment)).items():
                if isinstance(content, Exception):
                    raise Unavailable(f"segment {blob}: {content}")
                contents[blob] = content
        urls: list[Urls] = []
        for item in items:
            urls += [item.urls] if isinstance(item, Entry) else contents[item.blob]
        return tuple(urls)

    async def _segment(self, blob: str) -> tuple[Urls, ...]:
        try:
            data = await self._segments.read(blob, limit_bytes=SEGMENT_BYTES_MAX)
        except StorageError as error:
            raise ConnectionError(str(error)) from error
        return decode(data, SegmentContent).entries


def ids_in(urls: Iterable[str]) -> list[str]:
    """Ids of the blobs among URLs."""
    ids = (blob_id(url) for url in urls if url.startswith(BLOB))
    return [blob for blob in ids if is_id(blob)]


def _readable(name: str, head: TagHead | None, caller: Caller) -> TagHead:
    if head is None:
        raise NoSuchTag(name)
    if not may_read(head, caller.token):
        raise Denied(f"missing or wrong read token for tag {name!r}")
    return head


def _may_not_write(name: str) -> Denied:
    return Denied(f"missing or wrong write token for tag {name!r}")


def _raise_refusal(name: str, response: OperationResponse) -> None:
    match response.result:
        case Result.APPLIED | Result.KEPT:
            return
        case Result.FORGOTTEN:
            raise Forgotten(
                f"cannot tell whether this operation on tag {name!r} was applied earlier: read "
                "the tag before you retry"
            )
        case Result.REFUSED:
            reason = response.output.decode()
            if reason.startswith(NO_SUCH_TAG):
                raise NoSuchTag(name)
            if reason.startswith(DENIED):
                raise _may_not_write(name)
            if reason.startswith(CONFLICT):
                raise Conflict(f"tag {name}: {reason}")
            if reason.startswith(UNKNOWN_ACTION):
                raise Conflict(
                    f"a node that stores tag {name!r} runs a release without this operation: "
                    "upgrade all nodes"
                )
            raise Limit(f"tag {name}: {reason.removeprefix(LIMIT)}")
