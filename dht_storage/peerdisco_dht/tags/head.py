"""The head of a tag and the effect of its operations: pure.

A tag is a list of entries, newest first; an entry is the URLs of the replicas of one thing, as in
Disco. The head has the newest entries itself and names immutable segment blobs for the older ones,
so that an append never rewrites the whole tag. `Compact` replaces a run of entries, or of small
segments, by a segment with the same content; users cannot see it.

A deleted tag keeps its head for a quarantine, in which `Undelete` restores it; for all other
requests it does not exist. A new tag of its name supersedes it. The quarantine ends by a change of
the head, `EndQuarantine`, which two generations of the garbage collection must request when its
time is over; until then the head names its blobs.

`tags.py` sends these actions, and `compaction.py` decides when a tag is compacted. The head's log
of earlier versions is maintained by `versions/rules.py`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from peerdisco_common.codec import BadMessage, Message, convert, decode, encode, load
from peerdisco_common.urls import BLOB, DISCO, TAG
from peerdisco_dht.blobs.replica_sets import USUAL, raised
from peerdisco_dht.errors import BadName, Limit, Unavailable
from peerdisco_dht.registers.messages import RegisterValue
from peerdisco_dht.registers.value import Change, Decision, NoChange, Refuse, is_past
from peerdisco_dht.tags.tokens import NO_CLAIM, Claim, Secret, TokenKind, may_write

TAIL_MAX = 256
"""Entries in a head before the oldest of them are compacted into a segment."""
SEGMENT_ENTRIES_MAX = 4096
SEGMENT_CHARACTERS_MAX = 8 << 20
"""A segment ends once its URLs have this many characters; readers accept far more."""
ITEMS_MAX = 8192
"""Items (entries and segments) beyond which a head refuses to grow until it is compacted."""
ATTRIBUTES_MAX = 1000
ATTRIBUTE_NAME_BYTES_MAX = 1024
ATTRIBUTE_VALUE_BYTES_MAX = 4096
NAME_MAX = 511
HISTORY_MAX = 32
"""Maximum number of changes in a tag's history."""
DETAIL_CHARACTERS_MAX = 80
GENERATIONS_APART_MAX = 8
"""Two findings that a quarantine is over may be this many generations apart, dry runs included."""

_DISCO_BLOB = re.compile(DISCO + r"[^/]+/ddfs/(?:(name=[^/]+)|[^/]+)/blob/[^/]+/([^/$]+)\$[^/$]*")
_NAME = re.compile(rf"[A-Za-z0-9_\-@:]{{1,{NAME_MAX}}}")

Urls = tuple[str, ...]


class Entry(Message, frozen=True, array_like=True, tag="e"):
    """One entry: the URLs of its replicas."""

    urls: Urls


class Segment(Message, frozen=True, array_like=True, tag="s"):
    """A run of entries that is stored in a blob.

    Attributes:
        blob: Id of the blob; it contains an encoded SegmentContent.
        full: Whether it must not grow, since the URLs of its neighbour would not fit into it.
    """

    blob: str
    count: int
    full: bool = False


Item = Entry | Segment


class SegmentContent(Message, frozen=True, array_like=True):
    """What a segment blob holds: entries, newest first."""

    entries: tuple[Urls, ...]


class Event(Message, frozen=True, array_like=True):
    """One change of a tag, for its history.

    Attributes:
        version: The tag's version after the change.
        at: Wall time, for display.
        by: The author, as given by the caller.
        what: `append`, `replace`, `revert`, `attribute`, `token`, `delete` or `undelete`.
        entries: How many entries were added.
        detail: The attribute or token that was set; with a leading minus if it was removed.
            For `append` and `replace`, what has made the entries, if the caller has said so. For
            `revert`, the restored version.
        removed: How many entries the tag had before the change, and no longer has.
        creates: Whether the change created the tag.
    """

    version: int
    at: float
    by: str
    what: str
    entries: int = 0
    detail: str = ""
    removed: int = 0
    creates: bool = False


Range = tuple[int, int | None]
"""The start and the stop of a slice."""


class Delta(Message, frozen=True, array_like=True):
    """The entries of a version, described relative to those of the next version.

    Attributes:
        items: The entries that the next version lacks. Without `ranges`, all entries.
        ranges: The slices of `[*items, *next version]` that form the version. They count entries,
            so compaction does not affect them.
    """

    items: tuple[Item, ...] = ()
    ranges: tuple[Range, ...] = ()


class DeletedTag(Message, frozen=True, array_like=True):
    """The properties of a deleted tag whose name a new tag has taken."""

    owner: str
    attributes: dict[str, str]
    read_token: Secret | None
    write_token: Secret | None


class KeptVersion(Message, frozen=True, array_like=True):
    """An earlier version of a tag.

    Attributes:
        event: The change that created it.
        until: The wall time at which it was superseded.
        delta: Its entries; None if they equal those of the next version.
        deleted: Set for a deletion and the version before it, if a new tag has taken the name.
            The tokens in it also protect the older versions.
    """

    event: Event
    until: float
    delta: Delta | None = None
    deleted: DeletedTag | None = None


class LogPage(Message, frozen=True, array_like=True):
    """A run of earlier versions that is stored in a blob.

    Attributes:
        newest: The highest version number in it.
        newest_deleted: The highest number of a version with `deleted`; 0 for none.
        until: The latest `until` of its versions.
        size: Its estimated size in bytes.
    """

    blob: str
    newest: int
    newest_deleted: int
    until: float
    size: int


class VersionLog(Message, frozen=True, array_like=True):
    """The earlier versions of a tag, newest first: `recent`, followed by those in `pages`.

    Attributes:
        first: All versions from this number on are kept.
        first_deleted: Versions with `deleted` are kept from this number on. The space budget does
            not apply to them, so it may be lower than `first`.
        recent_bytes: The estimated size of `recent`.
        due_before: The versions below this number were found expired by generation `due_in`.
    """

    first: int
    first_deleted: int
    recent: tuple[KeptVersion, ...] = ()
    recent_bytes: int = 0
    pages: tuple[LogPage, ...] = ()
    due_before: int = 0
    due_in: int = 0


class Comparison(Message, frozen=True, array_like=True):
    """How new entries differ from a version of the tag. The proposer cannot read segments.

    Attributes:
        removed: How many entries of that version the new ones lack.
        delta: That version relative to the new entries; None if it has to be kept whole.
    """

    version: int
    removed: int = 0
    is_equal: bool = False
    delta: Delta | None = None


class TagHead(Message, frozen=True, array_like=True):
    """The content of a tag's register.

    Attributes:
        items: Newest first.
        modified: Wall time of the last visible change, for display.
        owner: The creator, as given by the caller.
        read_token: Required of readers; None allows all.
        write_token: Required of writers; None allows all.
        history: The last changes, newest first.
        deleted: Whether the tag is in quarantine, since `modified`.
        over_in: The latest generation that found the quarantine over; 0 for none.
        log: The earlier versions; None if none is kept.
    """

    items: tuple[Item, ...] = ()
    attributes: dict[str, str] = msgspec.field(default_factory=dict)
    modified: float = 0.0
    owner: str = ""
    read_token: Secret | None = None
    write_token: Secret | None = None
    history: tuple[Event, ...] = ()
    deleted: bool = False
    over_in: int = 0
    log: VersionLog | None = None


class Append(Message, frozen=True, array_like=True, tag="append"):
    """Prepend items; creates the tag. Appending nothing to an existing tag is no change.

    Attributes:
        items: Newest first.
        at: Wall time, for display.
        if_version: Only if the tag has this version (0: does not exist).
        seen: Only if the register still has this version. It keeps growing when the tag is deleted,
            so a condition that fails once fails permanently.
        replicas: Requested minimum number of copies of what the tag names; USUAL for none.
        usual: The layout's number of copies, which a tag has without a request.
        is_internal: Whether the system makes the change for itself, and keeps no versions.
        source: What has made the entries, for the history.
    """

    items: tuple[Item, ...]
    at: float
    if_version: int | None = None
    claim: Claim = NO_CLAIM
    seen: int | None = None
    replicas: int = USUAL
    usual: int = USUAL
    is_internal: bool = False
    source: str = ""


class Replace(Message, frozen=True, array_like=True, tag="replace"):
    """Replace all items; creates the tag and keeps its attributes.

    Attributes:
        source: What has made the entries, for the history.
        comparison: Ignored if the tag has changed since it was made.
        as_append: Whether the history calls the change an append if it removes nothing.
        is_internal: As for `Append`.
    """

    items: tuple[Item, ...]
    at: float
    if_version: int | None = None
    claim: Claim = NO_CLAIM
    source: str = ""
    comparison: Comparison | None = None
    as_append: bool = False
    is_internal: bool = False


class DeleteTag(Message, frozen=True, array_like=True, tag="delete"):
    """Delete the tag; a later append starts a new one.

    Attributes:
        if_version: Only if the tag has this version (0: does not exist).
        at: Wall time, from which the quarantine counts.
        now: Delete without a quarantine; this also ends that of a tag that was deleted before.
    """

    claim: Claim = NO_CLAIM
    if_version: int | None = None
    at: float = 0.0
    now: bool = False


class Undelete(Message, frozen=True, array_like=True, tag="undelete"):
    """Restore a deleted tag as it was."""

    at: float
    claim: Claim = NO_CLAIM


class SetAttribute(Message, frozen=True, array_like=True, tag="attribute"):
    """Set an attribute of an existing tag, or remove it with None."""

    name: str
    value: str | None
    at: float
    claim: Claim = NO_CLAIM


class SetToken(Message, frozen=True, array_like=True, tag="token"):
    """Set a token of an existing tag, or remove it with None."""

    kind: TokenKind
    secret: Secret | None
    at: float
    claim: Claim = NO_CLAIM


class Compact(Message, frozen=True, array_like=True, tag="seal"):
    """Replace a run of items by a segment with the same content.

    Attributes:
        behind: How many items are older than the run.
        run: The entries to replace; the head must still have exactly these at that place.
        merged: The segments to replace, instead of `run`. Older nodes refuse such a request.
    """

    behind: int
    run: tuple[Urls, ...]
    segment: Segment
    merged: tuple[Segment, ...] = ()


class EndQuarantine(Message, frozen=True, array_like=True, tag="end"):
    """Discard a deleted tag's head, if a recent garbage collection has requested that too.

    Attributes:
        version: Only while the register has this version.
        generation: The generation of the garbage collection that finds the quarantine over.
    """

    version: int
    generation: int


WriteAction = Append | Replace | DeleteTag | Undelete | SetAttribute | SetToken
"""The actions that callers can request."""
Action = WriteAction | Compact | EndQuarantine


class _Request(Message, frozen=True, array_like=True):
    """An action as a field: the codec would analyse a bare union again for every message."""

    action: Action


NO_SUCH_TAG = "no such tag"
DENIED = "denied"
CONFLICT = "conflict"
LIMIT = "limit"
"""The prefixes of the reasons of refusals."""
TOO_MANY_ATTRIBUTES = f"{LIMIT}: too many attributes; a tag can have at most {ATTRIBUTES_MAX}"


def check_name(name: str) -> str:
    """Return the name if it is valid for a tag; raises BadName."""
    if not _NAME.fullmatch(name):
        raise BadName(f"invalid tag name {name!r:.80}: use 1-{NAME_MAX} of A-Z a-z 0-9 _ - @ :")
    return name


def check_attribute(name: str, value: str) -> None:
    """Raises BadName or Limit when an attribute is invalid."""
    size = len(name.encode())
    if not 0 < size <= ATTRIBUTE_NAME_BYTES_MAX:
        raise BadName(f"invalid attribute name: use 1 to {ATTRIBUTE_NAME_BYTES_MAX} bytes")
    if len(value.encode()) > ATTRIBUTE_VALUE_BYTES_MAX:
        raise Limit(f"attribute value too long: at most {ATTRIBUTE_VALUE_BYTES_MAX} bytes")


def open_content(register: str, value: RegisterValue) -> TagHead | None:
    """The head in a register's value, even a deleted one; raises Unavailable if unreadable."""
    data = value.hidden if value.data is None else value.data
    if data is None:
        return None
    try:
        return decode(data, TagHead)
    except BadMessage as error:
        raise Unavailable(f"cannot decode {register}: {error}") from error


class TagKind:
    """The `Kind` of the registers of tags."""

    def load(self, data: bytes) -> object:
        return decode(data, TagHead)

    def dump(self, content: object) -> bytes:
        return encode(content)

    def is_hidden(self, content: object) -> bool:
        """Whether the tag is deleted and can be restored."""
        return isinstance(content, TagHead) and content.deleted

    def first_version(self, forgotten: int) -> int:
        """No version of a name recurs, so a condition on an earlier tag of that name fails."""
        return forgotten

    def apply(self, content: object | None, version: int, action: bytes) -> Decision:
        assert content is None or isinstance(content, TagHead)
        return self.decide(content, version, convert([load(action)], _Request).action)

    def decide(self, content: TagHead | None, version: int, request: Action) -> Decision:
        """Decide what a decoded action does to the head."""
        head = content if content is None or _concerns(content, request) else None
        if head is not None and not _allowed(head, request):
            return Refuse(DENIED)
        match request:
            case Append():
                return _append(head, version, request)
            case Replace():
                return _replace(head, version, request)
            case DeleteTag():
                return _delete(head, version, request)
            case Undelete():
                return _undelete(head, version, request)
            case SetAttribute():
                return _set_attribute(head, version, request)
            case SetToken():
                return _set_token(head, version, request)
            case Compact():
                return _compact(head, request)
            case EndQuarantine():
                return _end_quarantine(head, version, request)


def _concerns(head: TagHead, request: Action) -> bool:
    """Whether a request applies to this head; for most, a tag in quarantine does not exist."""
    if not head.deleted or isinstance(request, Undelete | EndQuarantine):
        return True
    return isinstance(request, DeleteTag) and request.now


def _allowed(head: TagHead, request: Action) -> bool:
    return isinstance(request, Compact | EndQuarantine) or may_write(head, request.claim.token)


def _append(head: TagHead | None, version: int, request: Append) -> Decision:
    if request.seen is not None and request.seen != version:
        return Refuse(f"{CONFLICT}: the tag has changed", permanent=True)
    refusal = _check_version(head, version, request.if_version)
    if refusal is not None:
        return refusal
    current = head.attributes if head is not None else None
    attributes = raised(current, request.replicas, request.usual)
    if head is not None and not request.items and attributes == current:
        return NoChange()
    if attributes != current and len(attributes) > ATTRIBUTES_MAX:
        return Refuse(TOO_MANY_ATTRIBUTES)
    creates = head is None
    head = head or _created(request.claim)
    items = (*request.items, *head.items)
    if len(items) > ITEMS_MAX:
        return Refuse(f"{LIMIT}: too many appends in a short time; retry in a moment")
    event = _event(
        version,
        request,
        "append",
        entries=count(request.items),
        detail=request.source,
        creates=creates,
    )
    return _changed(head, event, items=items, attributes=attributes)


def _replace(head: TagHead | None, version: int, request: Replace) -> Decision:
    refusal = _check_version(head, version, request.if_version)
    if refusal is not None:
        return refusal
    if len(request.items) > ITEMS_MAX:
        return Refuse(f"{LIMIT}: too many items")
    what, entries = "replace", count(request.items)
    removed = present = count(head.items) if head is not None else 0
    if request.comparison is not None and request.comparison.version == version:
        removed = request.comparison.removed
    if request.as_append and not removed:
        what, entries = "append", entries - present
    author, creates = request.claim.name, head is None
    event = Event(version + 1, request.at, author, what, entries, request.source, removed, creates)
    return _changed(head or _created(request.claim), event, items=request.items)


def _delete(head: TagHead | None, version: int, request: DeleteTag) -> Decision:
    refusal = _check_version(head, version, request.if_version)
    if refusal is not None:
        return refusal
    if head is None:
        return NoChange()
    if request.now or not request.at:  # nodes that know no quarantine send no time
        return Change(None)
    return _changed(head, _event(version, request, "delete"), deleted=True)


def _undelete(head: TagHead | None, version: int, request: Undelete) -> Decision:
    if head is None:
        return Refuse(NO_SUCH_TAG)
    if not head.deleted:
        return Refuse(f"{CONFLICT}: a tag of this name already exists")
    return _changed(head, _event(version, request, "undelete"), deleted=False, over_in=0)


def _end_quarantine(head: TagHead | None, version: int, request: EndQuarantine) -> Decision:
    if head is None or not head.deleted or version != request.version:
        return Refuse(f"{CONFLICT}: the tag has changed")
    if is_over(head, request.generation):
        return Change(None, quiet=True)
    if head.over_in == request.generation:
        return NoChange()
    return Change(msgspec.structs.replace(head, over_in=request.generation), quiet=True)


def is_over(head: TagHead, generation: int) -> bool:
    """Whether an earlier generation, not long ago, found the quarantine over as well."""
    return 0 < head.over_in < generation <= head.over_in + GENERATIONS_APART_MAX


def _created(claim: Claim) -> TagHead:
    """Make the head of a new tag, with its creator's token as both read and write token."""
    return TagHead(owner=claim.name, read_token=claim.secret, write_token=claim.secret)


def _event(
    version: int,
    request: Append | Replace | DeleteTag | Undelete | SetAttribute | SetToken,
    what: str,
    *,
    entries: int = 0,
    detail: str = "",
    creates: bool = False,
) -> Event:
    return Event(version + 1, request.at, request.claim.name, what, entries, detail, 0, creates)


def _changed(head: TagHead, event: Event, **fields: object) -> Change:
    """Return a Change that replaces fields of the head and adds the event to its history."""
    history = (event, *head.history[: HISTORY_MAX - 1])
    fields |= {"modified": event.at, "history": history}
    return Change(msgspec.structs.replace(head, **fields))


def _check_version(head: TagHead | None, version: int, expected: int | None) -> Refuse | None:
    current = version if head is not None and not head.deleted else 0
    if expected is None or expected == current:
        return None
    reason = f"{CONFLICT}: the current version is {current}, not {expected}"
    return Refuse(reason, is_past(expected, version))


def _set_attribute(head: TagHead | None, version: int, request: SetAttribute) -> Decision:
    if head is None:
        return Refuse(NO_SUCH_TAG)
    attributes = dict(head.attributes)
    if request.value is None:
        if attributes.pop(request.name, None) is None:
            return NoChange()
    else:
        try:
            check_attribute(request.name, request.value)
        except (BadName, Limit) as error:
            raise BadMessage(str(error)) from None
        attributes[request.name] = request.value
    if len(attributes) > ATTRIBUTES_MAX:
        return Refuse(TOO_MANY_ATTRIBUTES)
    detail = request.name if request.value is not None else f"-{request.name}"
    event = _event(version, request, "attribute", detail=detail[:DETAIL_CHARACTERS_MAX])
    return _changed(head, event, attributes=attributes)


def _set_token(head: TagHead | None, version: int, request: SetToken) -> Decision:
    if head is None:
        return Refuse(NO_SUCH_TAG)
    detail = request.kind.value if request.secret is not None else f"-{request.kind.value}"
    event = _event(version, request, "token", detail=detail)
    return _changed(head, event, **{f"{request.kind.value}_token": request.secret})


def _compact(head: TagHead | None, request: Compact) -> Decision:
    if head is None:
        return Refuse(NO_SUCH_TAG)
    run: tuple[Item, ...] = request.merged or tuple(Entry(urls) for urls in request.run)
    end = len(head.items) - request.behind
    start = end - len(run)
    if start < 0 or not run or head.items[start:end] != run:
        return Refuse(f"{CONFLICT}: these entries no longer exist")
    items = (*head.items[:start], request.segment, *head.items[end:])
    return Change(msgspec.structs.replace(head, items=items), quiet=True)


def count(items: Sequence[Item]) -> int:
    """How many entries the items stand for."""
    return sum(item.count if isinstance(item, Segment) else 1 for item in items)


def segments(head: TagHead) -> list[str]:
    """Ids of the blobs that contain older entries."""
    return [item.blob for item in head.items if isinstance(item, Segment)]


def entry_name(entry: Urls) -> object:
    """The key by which `append unique` compares entries.

    As in Disco: for one of its blobs the name without directories and timestamp, so that a second
    upload of the same file counts as the same; for a tag its name. Disco's names drop some
    characters, so the file's original name is preferred. Entries of other URLs are the same when
    all their URLs are.
    """
    for url in entry:
        blob = _DISCO_BLOB.fullmatch(url)
        if blob is not None:
            return blob[1] or blob[2]
    first = entry[0] if entry else ""
    return first if first.startswith((BLOB, TAG)) else entry


def pack(urls: Sequence[Urls]) -> list[tuple[Urls, ...]]:
    """Split entries into the contents of segments, in order."""
    segments: list[tuple[Urls, ...]] = []
    run: list[Urls] = []
    characters = 0
    for entry in urls:
        run.append(entry)
        characters += sum(map(len, entry))
        if len(run) == SEGMENT_ENTRIES_MAX or characters >= SEGMENT_CHARACTERS_MAX:
            segments.append(tuple(run))
            run, characters = [], 0
    return [*segments, tuple(run)] if run else segments
