"""Pure rules for how the actions on a tag change its log of earlier versions.

`VersionedKind` lets `TagKind` decide an action, and then adds the superseded version to the head's
log. Both happen in one change of one register, so garbage collection always finds a removed entry
either in the tag or in its log.
"""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from peerdisco_common.codec import Message, convert, load
from peerdisco_dht.registers.value import Change, Decision, NoChange, Refuse
from peerdisco_dht.tags.head import (
    CONFLICT,
    DENIED,
    GENERATIONS_APART_MAX,
    LIMIT,
    NO_SUCH_TAG,
    TagKind,
    count,
    make_change,
)
from peerdisco_dht.tags.messages import (
    Action,
    Append,
    Comparison,
    DeletedTag,
    Delta,
    Entry,
    Event,
    Item,
    KeptVersion,
    LogPage,
    Replace,
    TagHead,
    VersionLog,
)
from peerdisco_dht.tags.tokens import Claim, may_write

RECENT_BYTES_MAX = 16 << 20
"""A head with this many bytes of versions refuses changes until they have moved into a page."""
VERSIONS_MAX = 100_000
LOG_BYTES_MAX = 256 << 20
"""If a tag's pages exceed this size or VERSIONS_MAX versions, the oldest versions are dropped."""
FIELD_BYTES = 16
"""The estimated size of a range, and of the framing of an entry."""
RECORD_BYTES = 128
"""The estimated size of a version without its delta, and of a reference to a segment."""


class Revert(Message, frozen=True, array_like=True, tag="revert"):
    """An action that restores the entries of an earlier version of a tag, even a deleted tag.

    Attributes:
        items: The entries to restore.
        target: The number of the version that is restored.
        comparison: How `items` differ from the current entries. The action is refused if the tag
            has changed since this comparison.
        origin: The deleted tag of the same name that the restored version belonged to, if any.
    """

    items: tuple[Item, ...]
    at: float
    claim: Claim
    target: int
    comparison: Comparison
    origin: DeletedTag | None = None


class DropVersions(Message, frozen=True, array_like=True, tag="drop-versions"):
    """An action that discards all earlier versions of a tag."""

    claim: Claim


class AddPage(Message, frozen=True, array_like=True, tag="page"):
    """An action that moves earlier versions out of a tag's record into a blob, called a page.

    Attributes:
        page: The reference to the new blob.
        pages: The tag's existing pages. The action has no effect if they have changed.
        merged: The number of the newest existing pages that the new page includes and replaces.
    """

    page: LogPage
    pages: tuple[LogPage, ...]
    merged: int


class Expire(Message, frozen=True, array_like=True, tag="expire"):
    """An action by which garbage collection reports that a tag's versions have expired.

    This covers the versions below `before`. They are dropped only when a second collection reports
    the same, so that a single jump of a clock cannot destroy them.
    """

    before: int
    generation: int


class Release(Message, frozen=True, array_like=True, tag="release"):
    """An action that drops a tag's versions below `before`, to meet the space budget."""

    before: int


class _Request(Message, frozen=True, array_like=True):
    """A wrapper around an action on a tag. Decoding the wrapper is faster than decoding a union."""

    action: Action | Revert | DropVersions | AddPage | Expire | Release


class VersionedKind(TagKind):
    """Applies actions to a tag, and keeps the tag's earlier versions.

    Args:
        starts_logs: Returns True if tags should begin to keep earlier versions. A tag that already
            keeps them always continues, because each version is stored as a difference from the
            next.
    """

    def __init__(self, starts_logs: Callable[[], bool]) -> None:
        self._starts_logs = starts_logs

    def apply(self, content: object | None, version: int, action: bytes) -> Decision:
        assert content is None or isinstance(content, TagHead)
        request = convert([load(action)], _Request).action
        if isinstance(request, DropVersions):
            return _drop(content, request)
        if isinstance(request, AddPage | Expire | Release):
            return _maintain(content, request)
        if isinstance(request, Revert):
            decision = _revert(content, version, request)
        else:
            decision = self.decide(content, version, request)
        if content is None or not isinstance(decision, Change) or decision.quiet:
            return decision
        changed = decision.content
        # A deleted head still has its entries. They are logged when its name is used again.
        if not isinstance(changed, TagHead) or changed.deleted:
            return decision
        if content.log is None and not self._starts_logs():
            return decision
        if content.log is not None and content.log.recent_bytes > RECENT_BYTES_MAX:
            return Refuse(f"{LIMIT}: cannot store its earlier versions yet; retry, or drop them")
        log = _extend_log(content, version, changed, request)
        if isinstance(request, Append | Replace) and request.is_internal:
            return Change(replace(changed, log=_prune(replace(log, first=version + 1))))
        return Change(replace(changed, log=log))


def latest_versions(head: TagHead, version: int, until: float) -> list[KeptVersion]:
    """Build the history records for a tag's current state, which a change is about to replace.

    For a live tag, this is only the current version. For a deleted tag, it is the deletion and the
    version before it. `until` is the time at which a change replaces these versions.
    """
    unrecorded = Event(version, head.modified, head.owner, "replace")
    events = head.history[: 2 if head.deleted else 1] or (unrecorded,)
    return [KeptVersion(event, until) for event in events]


def is_kept(log: VersionLog, kept: KeptVersion) -> bool:
    """Return True if an earlier version of a tag has not been dropped.

    A dropped version can remain in a blob that also stores newer versions.
    """
    return kept.event.version >= (log.first if kept.deleted is None else log.first_deleted)


def estimate_bytes(versions: Sequence[KeptVersion]) -> int:
    """Estimate how many bytes the given versions of a tag take when they are encoded."""
    size = RECORD_BYTES * len(versions)
    for kept in versions:
        if kept.deleted is not None:
            size += sum(len(key) + len(value) for key, value in kept.deleted.attributes.items())
        if kept.delta is not None:
            size += FIELD_BYTES * len(kept.delta.ranges)
            size += sum(map(_item_bytes, kept.delta.items))
    return size


def _item_bytes(item: Item) -> int:
    return FIELD_BYTES + sum(map(len, item.urls)) if isinstance(item, Entry) else RECORD_BYTES


def _extend_log(
    head: TagHead, version: int, changed: TagHead, request: Action | Revert
) -> VersionLog:
    """Return a tag's version history with the state `head` added as its newest version.

    `changed` is the new state that replaces `head`.
    """
    delta: Delta | None
    if head.deleted and isinstance(request, Append | Replace):
        # A new tag takes the name. The deleted tag's tokens must go on protecting its entries.
        deleted = DeletedTag(head.owner, head.attributes, head.read_token, head.write_token)
        latest = latest_versions(head, version, head.modified)
        added = [replace(kept, deleted=deleted) for kept in latest]
        delta = Delta(head.items)
    else:
        added = latest_versions(head, version, changed.modified)
        delta = _make_delta(head, version, request)
    added[-1] = replace(added[-1], delta=delta)
    oldest = added[-1].event.version
    log = head.log or VersionLog(first=oldest, first_deleted=oldest)
    size = log.recent_bytes + estimate_bytes(added)
    return replace(log, recent=(*added, *log.recent), recent_bytes=size)


def _make_delta(head: TagHead, version: int, request: Action | Revert) -> Delta | None:
    """Return the difference that undoes the effect of `request` on a tag's entries.

    The result is None if the request does not change the entries.
    """
    if isinstance(request, Append) and request.items:
        return Delta(ranges=((count(request.items), None),))
    if not isinstance(request, Replace | Revert) or request.items == head.items:
        return None
    comparison = request.comparison
    if comparison is None or comparison.version != version:
        return Delta(head.items)
    return None if comparison.is_equal else comparison.delta or Delta(head.items)


def _revert(head: TagHead | None, version: int, request: Revert) -> Decision:
    origin = request.origin
    if head is None or version != request.comparison.version:
        return Refuse(f"{CONFLICT}: the tag has changed meanwhile", permanent=True)
    token = request.claim.token
    if not may_write(head, token) or (origin is not None and not may_write(origin, token)):
        return Refuse(DENIED)
    if origin is not None:
        # The entries of a protected tag must not come back unprotected.
        head = replace(
            head,
            attributes=origin.attributes | head.attributes,
            read_token=head.read_token or origin.read_token,
            write_token=head.write_token or origin.write_token,
        )
    event = Event(
        version=version + 1,
        at=request.at,
        by=request.claim.name,
        what="revert",
        entries=count(request.items),
        detail=str(request.target),
        removed=request.comparison.removed,
    )
    return make_change(head, event, items=request.items, deleted=False, over_in=0)


def _drop(head: TagHead | None, request: DropVersions) -> Decision:
    if head is None:
        return Refuse(NO_SUCH_TAG)
    if not may_write(head, request.claim.token):
        return Refuse(DENIED)
    if head.deleted:  # its last entries would stay readable
        return Refuse(
            f"{CONFLICT}: it is deleted; `peerdisco ddfs rm --now` drops all its versions"
        )
    return Change(replace(head, log=None), quiet=True)


def _maintain(head: TagHead | None, request: AddPage | Expire | Release) -> Decision:
    if head is None or head.log is None:
        return NoChange()
    match request:
        case AddPage():
            log = _add_page(head.log, request)
        case Expire():
            log = _expire(head.log, request)
        case Release():
            log = replace(head.log, first=max(head.log.first, request.before))
    return Change(replace(head, log=_prune(log)), quiet=True)


def _add_page(log: VersionLog, request: AddPage) -> VersionLog:
    recent = tuple(kept for kept in log.recent if kept.event.version > request.page.newest)
    if log.pages != request.pages or len(recent) == len(log.recent):
        return log
    pages = (request.page, *log.pages[request.merged :])
    first = max(log.first, request.page.newest + 1 - VERSIONS_MAX)
    size = 0
    for page in pages:
        size += page.size
        if size > LOG_BYTES_MAX:
            first = max(first, page.newest + 1)
    return replace(log, recent=recent, pages=pages, first=first)


def _expire(log: VersionLog, request: Expire) -> VersionLog:
    if request.generation <= log.due_in:
        return log
    if request.generation <= log.due_in + GENERATIONS_APART_MAX:
        # Drop only the versions that both garbage collections have found expired.
        agreed = min(log.due_before, request.before)
        log = replace(
            log, first=max(log.first, agreed), first_deleted=max(log.first_deleted, agreed)
        )
    return replace(log, due_before=request.before, due_in=request.generation)


def _prune(log: VersionLog) -> VersionLog | None:
    """Remove the versions and pages that are no longer retained. Return None if none remain."""
    recent = tuple(kept for kept in log.recent if is_kept(log, kept))
    pages = tuple(
        page
        for page in log.pages
        if page.newest >= log.first or page.newest_deleted >= log.first_deleted
    )
    if not recent and not pages:
        return None
    return replace(log, recent=recent, recent_bytes=estimate_bytes(recent), pages=pages)
