"""Pure rules for the actions that change a tag's head. `messages.py` describes how it is stored.

`tags.py` sends these actions. `versions/rules.py` maintains the head's log of earlier versions.
"""

import re
from collections.abc import Sequence

import msgspec

from peerdisco_common.codec import BadMessage, Message, convert, decode, encode, load
from peerdisco_common.urls import BLOB, DISCO, TAG
from peerdisco_dht.blobs.replica_sets import raised
from peerdisco_dht.errors import BadName, Limit, Unavailable
from peerdisco_dht.registers.messages import RegisterValue
from peerdisco_dht.registers.value import Change, Decision, NoChange, Refuse, is_past
from peerdisco_dht.tags.messages import (
    Action,
    Append,
    Compact,
    DeleteTag,
    EndQuarantine,
    Entry,
    Event,
    Item,
    Replace,
    Segment,
    SetAttribute,
    SetToken,
    TagHead,
    Undelete,
    Urls,
)
from peerdisco_dht.tags.tokens import Claim, may_write

TAIL_MAX = 256
"""If a head holds more entries than this, the oldest are compacted into a segment."""
SEGMENT_ENTRIES_MAX = 4096
SEGMENT_CHARACTERS_MAX = 8 << 20
"""A segment ends once its URLs have this many characters; readers accept far more."""
ITEMS_MAX = 8192
"""A head with this many entries and segments refuses appends until it has been compacted."""
ATTRIBUTES_MAX = 1000
ATTRIBUTE_NAME_BYTES_MAX = 1024
ATTRIBUTE_VALUE_BYTES_MAX = 4096
NAME_MAX = 511
HISTORY_MAX = 32
"""Maximum number of changes in a tag's history."""
DETAIL_CHARACTERS_MAX = 80
GENERATIONS_APART_MAX = 8
"""Two garbage collections confirm an expiry only if their numbers differ by at most this."""

_DISCO_BLOB = re.compile(DISCO + r"[^/]+/ddfs/(?:(name=[^/]+)|[^/]+)/blob/[^/]+/([^/$]+)\$[^/$]*")
_NAME = re.compile(rf"[A-Za-z0-9_\-@:]{{1,{NAME_MAX}}}")


class _Request(Message, frozen=True, array_like=True):
    """A wrapper around an action on a tag. Decoding the wrapper is faster than decoding a union."""

    action: Action


NO_SUCH_TAG = "no such tag"
DENIED = "denied"
CONFLICT = "conflict"
LIMIT = "limit"
"""The reason for a refusal begins with one of these four prefixes, which selects the exception."""
TOO_MANY_ATTRIBUTES = f"{LIMIT}: too many attributes; a tag can have at most {ATTRIBUTES_MAX}"


def check_name(name: str) -> str:
    """Return `name` if it is a valid tag name, and raise BadName otherwise."""
    if not _NAME.fullmatch(name):
        raise BadName(f"invalid tag name {name!r:.80}: use 1-{NAME_MAX} of A-Z a-z 0-9 _ - @ :")
    return name


def check_attribute(name: str, value: str) -> None:
    """Raise BadName if an attribute's name is invalid, or Limit if its value is too long."""
    size = len(name.encode())
    if not 0 < size <= ATTRIBUTE_NAME_BYTES_MAX:
        raise BadName(f"invalid attribute name: use 1 to {ATTRIBUTE_NAME_BYTES_MAX} bytes")
    if len(value.encode()) > ATTRIBUTE_VALUE_BYTES_MAX:
        raise Limit(f"attribute value too long: at most {ATTRIBUTE_VALUE_BYTES_MAX} bytes")


def open_content(register: str, value: RegisterValue) -> TagHead | None:
    """Decode a tag from its stored value, including a deleted tag that can still be restored.

    Returns None if there is no tag. Raises Unavailable if the value cannot be decoded.
    """
    data = value.hidden if value.data is None else value.data
    if data is None:
        return None
    try:
        return decode(data, TagHead)
    except BadMessage as error:
        raise Unavailable(f"cannot decode {register}: {error}") from error


class TagKind:
    """Applies actions such as append, replace and delete to the stored state of a tag."""

    def load(self, data: bytes) -> object:
        return decode(data, TagHead)

    def dump(self, content: object) -> bytes:
        return encode(content)

    def is_hidden(self, content: object) -> bool:
        """Return True if the tag is deleted, but can still be restored."""
        return isinstance(content, TagHead) and content.deleted

    def first_version(self, forgotten: int) -> int:
        """Return the starting version for a new tag, which is above that of any erased tag.

        An erased tag may have had the same name. A conditional write that was meant for that tag
        must not succeed on the new one.
        """
        return forgotten

    def apply(self, content: object | None, version: int, action: bytes) -> Decision:
        assert content is None or isinstance(content, TagHead)
        return self.decide(content, version, convert([load(action)], _Request).action)

    def decide(self, content: TagHead | None, version: int, request: Action) -> Decision:
        """Check the caller's token, and return the effect of `request` on the tag `content`."""
        head = content if content is None or _applies_to(content, request) else None
        if head is not None and not _is_allowed(head, request):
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


def _applies_to(head: TagHead, request: Action) -> bool:
    """Return True if `request` can act on the tag.

    Most requests treat a deleted tag as nonexistent. The exceptions restore the tag or discard it
    permanently.
    """
    if not head.deleted or isinstance(request, Undelete | EndQuarantine):
        return True
    return isinstance(request, DeleteTag) and request.now


def _is_allowed(head: TagHead, request: Action) -> bool:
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
    head = head or _make_head(request.claim)
    items = (*request.items, *head.items)
    if len(items) > ITEMS_MAX:
        return Refuse(f"{LIMIT}: too many appends in a short time; retry in a moment")
    event = _make_event(
        version,
        request,
        "append",
        entries=count(request.items),
        detail=request.source,
        creates=creates,
    )
    return make_change(head, event, items=items, attributes=attributes)


def _replace(head: TagHead | None, version: int, request: Replace) -> Decision:
    refusal = _check_version(head, version, request.if_version)
    if refusal is not None:
        return refusal
    if len(request.items) > ITEMS_MAX:
        return Refuse(f"{LIMIT}: too many items")
    what = "replace"
    entries = count(request.items)
    present = count(head.items) if head is not None else 0
    # Without a valid comparison, all present entries count as removed.
    removed = present
    if request.comparison is not None and request.comparison.version == version:
        removed = request.comparison.removed
    if request.as_append and not removed:
        what = "append"
        entries -= present
    event = Event(
        version=version + 1,
        at=request.at,
        by=request.claim.name,
        what=what,
        entries=entries,
        detail=request.source,
        removed=removed,
        creates=head is None,
        summary=request.summary[:DETAIL_CHARACTERS_MAX],
        kind=request.kind[:DETAIL_CHARACTERS_MAX],
    )
    return make_change(head or _make_head(request.claim), event, items=request.items)


def _delete(head: TagHead | None, version: int, request: DeleteTag) -> Decision:
    refusal = _check_version(head, version, request.if_version)
    if refusal is not None:
        return refusal
    if head is None:
        return NoChange()
    # Releases without a quarantine send no time, and expect the deletion to be permanent.
    if request.now or not request.at:
        return Change(None)
    return make_change(head, _make_event(version, request, "delete"), deleted=True)


def _undelete(head: TagHead | None, version: int, request: Undelete) -> Decision:
    if head is None:
        return Refuse(NO_SUCH_TAG)
    if not head.deleted:
        return Refuse(f"{CONFLICT}: a tag of this name already exists")
    return make_change(head, _make_event(version, request, "undelete"), deleted=False, over_in=0)


def _end_quarantine(head: TagHead | None, version: int, request: EndQuarantine) -> Decision:
    # The tag may have been restored and deleted again, which starts a new quarantine.
    if head is None or not head.deleted or version != request.version:
        return Refuse(f"{CONFLICT}: the tag has changed")
    if is_over(head, request.generation):
        return Change(None, quiet=True)
    if head.over_in == request.generation:
        return NoChange()
    return Change(msgspec.structs.replace(head, over_in=request.generation), quiet=True)


def is_over(head: TagHead, generation: int) -> bool:
    """Return True if a deleted tag's period for restoring it is confirmed to be over.

    A recent, earlier garbage collection must have recorded that the period has ended.

    `generation` is the number of the current collection.
    """
    return 0 < head.over_in < generation <= head.over_in + GENERATIONS_APART_MAX


def _make_head(claim: Claim) -> TagHead:
    """Create the initial state of a new tag.

    The creator's token becomes both the read token and the write token.
    """
    return TagHead(owner=claim.name, read_token=claim.secret, write_token=claim.secret)


def _make_event(
    version: int,
    request: Append | Replace | DeleteTag | Undelete | SetAttribute | SetToken,
    what: str,
    *,
    entries: int = 0,
    detail: str = "",
    creates: bool = False,
) -> Event:
    return Event(
        version=version + 1,
        at=request.at,
        by=request.claim.name,
        what=what,
        entries=entries,
        detail=detail,
        creates=creates,
    )


def make_change(head: TagHead, event: Event, **fields: object) -> Change:
    """Return a Change that updates fields of a tag, and adds the event to the tag's history."""
    fields |= {"modified": event.at, "history": (event, *head.history[: HISTORY_MAX - 1])}
    return Change(msgspec.structs.replace(head, **fields))


def _check_version(head: TagHead | None, version: int, expected: int | None) -> Refuse | None:
    current = version if head is not None and not head.deleted else 0
    if expected is None or expected == current:
        return None
    reason = f"{CONFLICT}: the current version is {current}, not {expected}"
    return Refuse(reason, permanent=is_past(expected, version))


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
    event = _make_event(version, request, "attribute", detail=detail[:DETAIL_CHARACTERS_MAX])
    return make_change(head, event, attributes=attributes)


def _set_token(head: TagHead | None, version: int, request: SetToken) -> Decision:
    if head is None:
        return Refuse(NO_SUCH_TAG)
    detail = request.kind.value if request.secret is not None else f"-{request.kind.value}"
    event = _make_event(version, request, "token", detail=detail)
    return make_change(head, event, **{f"{request.kind.value}_token": request.secret})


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
    """Return the number of a tag's entries in `items`, including those stored in separate blobs."""
    return sum(item.count if isinstance(item, Segment) else 1 for item in items)


def segments(head: TagHead) -> list[str]:
    """Return the IDs of the blobs in which a long tag stores its older entries."""
    return [item.blob for item in head.items if isinstance(item, Segment)]


def entry_name(entry: Urls) -> object:
    """Return the key that identifies a tag entry when a `unique` append looks for duplicates.

    For a blob that has a Disco URL, the key is the file's name without directories or timestamp. A
    second upload of the same file is then a duplicate, as in Disco.

    For any other blob or tag, the key is the first URL. For anything else, it is all of the URLs.
    """
    for url in entry:
        blob = _DISCO_BLOB.fullmatch(url)
        if blob is not None:
            # Disco's names drop some characters, so the file's original name is preferred.
            return blob[1] or blob[2]
    first = entry[0] if entry else ""
    return first if first.startswith((BLOB, TAG)) else entry


def pack(urls: Sequence[Urls]) -> list[tuple[Urls, ...]]:
    """Split a list of a tag's entries into consecutive groups that each fit into one blob."""
    segments: list[tuple[Urls, ...]] = []
    run: list[Urls] = []
    characters = 0
    for entry in urls:
        run.append(entry)
        characters += sum(map(len, entry))
        if len(run) == SEGMENT_ENTRIES_MAX or characters >= SEGMENT_CHARACTERS_MAX:
            segments.append(tuple(run))
            run = []
            characters = 0
    return [*segments, tuple(run)] if run else segments
