"""How a tag and the actions on it are stored.

A tag is a list of *entries*, newest first. As in Disco, an entry is a list of alternative URLs for
the same data. The tag's register holds its *head*, which contains the newest entries directly. The
older entries are in immutable blobs, called *segments*, so an append never rewrites the whole tag:

    head.items = [entry, entry, entry, segment of 257 entries, segment of 4,096 entries]

`Compact` replaces a run of entries, or of small segments, with one segment of the same content.
Users cannot see that change, and `compaction.py` decides when to make it.

A deleted tag keeps its head, and thereby its blobs, for a *quarantine* period. `Undelete` restores
it, but for other actions it does not exist, and a new tag of the same name supersedes it. The head
is discarded when two garbage collections have both found that the period is over (`EndQuarantine`).

`head.py` applies the actions. This module is pure.
"""

import msgspec

from peerdisco_common.codec import Message
from peerdisco_dht.blobs.replica_sets import USUAL
from peerdisco_dht.tags.tokens import NO_CLAIM, Claim, Secret, TokenKind

Urls = tuple[str, ...]


class Entry(Message, frozen=True, array_like=True, tag="e"):
    """One entry of a tag: a list of alternative URLs for the same data."""

    urls: Urls


class Segment(Message, frozen=True, array_like=True, tag="s"):
    """A reference to consecutive entries of a long tag that are stored in a separate blob.

    Attributes:
        blob: The ID of the blob, which contains an encoded SegmentContent.
        count: The number of entries in the blob.
        full: True if the segment is too large to be merged with its neighbor.
    """

    blob: str
    count: int
    full: bool = False


Item = Entry | Segment


class SegmentContent(Message, frozen=True, array_like=True):
    """The contents of a blob that stores part of a long tag: its entries, newest first."""

    entries: tuple[Urls, ...]


class Event(Message, frozen=True, array_like=True):
    """The record of one change in a tag's history.

    Attributes:
        version: The tag's version after the change.
        at: The wall time of the change, for display.
        by: The author, as given by the caller.
        what: `append`, `replace`, `revert`, `attribute`, `token`, `delete` or `undelete`.
        entries: The number of entries that were added.
        detail: For `attribute` and `token`, the name, with a leading minus if it was removed. For
            `append` and `replace`, the source of the entries, such as a job. For `revert`, the
            restored version.
        removed: The number of entries that were removed.
        creates: True if the change created the tag.
        summary: The writer's description of the change, for display.
        kind: How the writer has changed the tag's table, such as `upsert`. Storage ignores it.
    """

    version: int
    at: float
    by: str
    what: str
    entries: int = 0
    detail: str = ""
    removed: int = 0
    creates: bool = False
    summary: str = ""
    kind: str = ""


Range = tuple[int, int | None]
"""The start and the stop of a slice."""


class Delta(Message, frozen=True, array_like=True):
    """The entries of an earlier version of a tag, stored as a difference from the next version.

    For example, if [a, b, c] was replaced by [d, b, c], then `items` is [a]. The earlier version
    consists of the ranges (0, 1) and (2, 4) of the concatenation [a, d, b, c].

    Attributes:
        items: The entries that the next version lacks, or all entries if `ranges` is empty.
        ranges: The slices of `[*items, *next version]` that form the earlier version. They count
            entries rather than segments, so compaction does not affect them.
    """

    items: tuple[Item, ...] = ()
    ranges: tuple[Range, ...] = ()


class DeletedTag(Message, frozen=True, array_like=True):
    """The owner, attributes and tokens of a deleted tag, kept after its name has been reused."""

    owner: str
    attributes: dict[str, str]
    read_token: Secret | None
    write_token: Secret | None


class KeptVersion(Message, frozen=True, array_like=True):
    """An earlier version of a tag, which can still be read and restored.

    Attributes:
        event: The change that created this version.
        until: The wall time at which this version was superseded.
        delta: How its entries differ from the next version's, or None if they are the same.
        deleted: Set if this version belongs to a deleted tag whose name was reused. It holds that
            tag's owner and tokens, which protect this version and all older ones. Only the deletion
            and the version before it have this field set.
    """

    event: Event
    until: float
    delta: Delta | None = None
    deleted: DeletedTag | None = None


class LogPage(Message, frozen=True, array_like=True):
    """A reference to a blob that stores consecutive earlier versions of a tag.

    Attributes:
        newest: The highest version number in the blob.
        newest_deleted: The highest number among the last versions of deleted tags, or 0 if none.
        until: The latest wall time at which one of the versions was superseded.
        size: The estimated size of the blob in bytes.
    """

    blob: str
    newest: int
    newest_deleted: int
    until: float
    size: int


class VersionLog(Message, frozen=True, array_like=True):
    """The earlier versions of a tag, newest first: those in `recent`, then those in `pages`.

    Attributes:
        first: The number of the oldest version that is kept.
        first_deleted: Like `first`, but for the last version before each deletion of the tag. Those
            versions are exempt from the space limit, so this number may be lower.
        recent: The versions that are stored directly in the tag's record.
        recent_bytes: The estimated size of `recent`.
        pages: The blobs that store the older versions.
        due_before: Versions below this number have expired. They are dropped once a second garbage
            collection confirms that.
        due_in: The number of the garbage collection that set `due_before`.
    """

    first: int
    first_deleted: int
    recent: tuple[KeptVersion, ...] = ()
    recent_bytes: int = 0
    pages: tuple[LogPage, ...] = ()
    due_before: int = 0
    due_in: int = 0


class Comparison(Message, frozen=True, array_like=True):
    """How the new entries of a tag differ from the entries that they replace.

    The writer computes this in advance, because the node that commits the change cannot read the
    blobs in which a long tag's entries are stored.

    Attributes:
        version: The version of the tag that was compared.
        removed: The number of old entries that are not among the new entries.
        is_equal: True if the old and new entries are the same.
        delta: The old entries as a difference from the new, or None if they must be kept in full.
    """

    version: int
    removed: int = 0
    is_equal: bool = False
    delta: Delta | None = None


class TagHead(Message, frozen=True, array_like=True):
    """The replicated state of a tag.

    Attributes:
        items: The entries, newest first. In a long tag, references to blobs replace the older ones.
        modified: The wall time of the last change that users can see.
        owner: The tag's creator, as given by the caller.
        read_token: The token that readers need, or None if anyone may read.
        write_token: The token that writers need, or None if anyone may write.
        history: The latest changes, newest first.
        deleted: True if the tag was deleted at the time `modified`, and can still be restored.
        over_in: The number of the last garbage collection which found that the time to restore the
            deleted tag is over, or 0.
        log: The earlier versions, or None if none are kept.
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
    """An action that adds entries to the front of a tag, and creates the tag if necessary.

    Attributes:
        items: The new entries, newest first.
        at: The wall time, for the tag's history.
        if_version: Append only if the tag has this version. 0 means that it must not exist.
        claim: The caller's name and token.
        seen: Append only if the tag's register has this version. That version keeps growing when
            the tag is deleted, so a condition that has failed once fails forever.
        replicas: The minimum number of copies for the tag's blobs, or USUAL to leave it unchanged.
        usual: The cluster's default number of copies.
        is_internal: True if the system makes the change, and no earlier version should be kept.
        source: What produced the entries, such as a job, for the tag's history.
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
    """An action that replaces all entries of a tag, and creates the tag if necessary.

    The tag keeps its attributes. Fields that are not listed here are as in `Append`.

    Attributes:
        comparison: How the new entries differ from the old. Ignored if the tag has changed since.
        as_append: True if the history should show an append, provided that nothing is removed.
        summary, kind: See `Event`.
    """

    items: tuple[Item, ...]
    at: float
    if_version: int | None = None
    claim: Claim = NO_CLAIM
    source: str = ""
    comparison: Comparison | None = None
    as_append: bool = False
    is_internal: bool = False
    summary: str = ""
    kind: str = ""


class DeleteTag(Message, frozen=True, array_like=True, tag="delete"):
    """An action that deletes a tag. By default, the tag can be restored for some time.

    Attributes:
        if_version: Delete only if the tag has this version. 0 means that it must not exist.
        at: The wall time at which the period for restoring the tag begins.
        now: True to delete the tag permanently, even if it is already deleted and restorable.
    """

    claim: Claim = NO_CLAIM
    if_version: int | None = None
    at: float = 0.0
    now: bool = False


class Undelete(Message, frozen=True, array_like=True, tag="undelete"):
    """An action that restores a deleted tag, with its entries, attributes and tokens."""

    at: float
    claim: Claim = NO_CLAIM


class SetAttribute(Message, frozen=True, array_like=True, tag="attribute"):
    """An action that sets an attribute of an existing tag, or removes it if `value` is None."""

    name: str
    value: str | None
    at: float
    claim: Claim = NO_CLAIM


class SetToken(Message, frozen=True, array_like=True, tag="token"):
    """An action that sets a tag's read or write token, or removes it if `secret` is None."""

    kind: TokenKind
    secret: Secret | None
    at: float
    claim: Claim = NO_CLAIM


class Compact(Message, frozen=True, array_like=True, tag="seal"):
    """An action that shrinks a tag's record by moving consecutive entries into a blob.

    It is refused unless the tag still has exactly these items at this position.

    Attributes:
        behind: The number of older items that follow the replaced ones. Appends do not change it.
        run: The entries to replace.
        segment: The reference to the blob that now contains the entries.
        merged: References to small blobs to replace instead of `run`.
    """

    behind: int
    run: tuple[Urls, ...]
    segment: Segment
    merged: tuple[Segment, ...] = ()


class EndQuarantine(Message, frozen=True, array_like=True, tag="end"):
    """An action that records that a deleted tag is now too old to be restored.

    Garbage collection submits this action.

    The tag is discarded only when a second collection reports the same. A single jump of a clock
    therefore cannot destroy it.

    Attributes:
        version: The action applies only if the tag still has this version.
        generation: The number of the garbage collection.
    """

    version: int
    generation: int


WriteAction = Append | Replace | DeleteTag | Undelete | SetAttribute | SetToken
"""The actions that callers can request."""
Action = WriteAction | Compact | EndQuarantine
