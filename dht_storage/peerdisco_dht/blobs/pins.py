"""Pure rules for pins, which record the owners that still need a blob.

Equal content has one ID, so two jobs may produce the same blob. Deleting one job's output must not
delete the other's. Every upload therefore leaves a *pin*, made of its owner and a unique number. A
deletion releases those pins of one owner that the replica knows, and a blob without pins is
deleted.

Replicas merge their pins as an observed-remove set. A released pin stays released, and any other
pin keeps the blob, so a merge never loses an acknowledged upload. For example, merging the live
pins {a/1} with the live pins {b/2} and the released pins {a/1} leaves only b/2 live.

Pins decide only about immediate deletion. `collection/rules.py` explains how they relate to garbage
collection, and lists every way in which a copy is deleted.
"""

import hashlib

from peerdisco_common.codec import Message

LIVE_MAX = 64
"""A blob with more owners than this is marked as SHARED, and only garbage collection deletes it."""
GONE_MAX = 64
"""How many released pins are remembered. Forgetting one may revive a blob, but never loses one."""
SHARED = "*"
"""A pin that replaces all others when a blob has too many owners. It is never released."""
TAG_OWNER = "@tags"
"""The default owner of the pins that tags put on their blobs. These pins are never released, so
only garbage collection deletes such a blob, once no tag references it."""
SEGMENT_OWNER = "tags"
"""The owner of the pins that hold the segments of tags."""
_LABEL = "~"
_LABEL_DIGITS = 16


class Pins(Message, frozen=True, array_like=True):
    """The claims (pins) that owners such as jobs have on a blob, to keep it from deletion.

    Attributes:
        live: The names of the claims that are in force.
        gone: The names of claims that were dropped. They are kept so that a merge cannot revive
            them.
    """

    live: tuple[str, ...] = ()
    gone: tuple[str, ...] = ()


def pin(owner: str, number: str, tag: str = "") -> str:
    """Return the name of a new pin, which records that `owner` needs a blob.

    `number` must never have been used before. `tag` is the tag that a client's upload is meant for.
    """
    label = label_of_tag(tag) if tag and owner == TAG_OWNER else ""
    return f"{owner}/{number}{label}"


def label_of_tag(tag: str) -> str:
    """Return the suffix of the pins of uploads that are meant for `tag`.

    The label lets the deletion of a tag find the blobs of an upload that failed halfway.
    """
    return _LABEL + hashlib.sha256(tag.encode(errors="replace")).hexdigest()[:_LABEL_DIGITS]


def list_index_names(pins: Pins) -> list[str]:
    """Return the temporary owners and the tag labels under which a node indexes a blob."""
    labels = (name.partition(_LABEL)[2] for name in pins.live if owner_of(name) == TAG_OWNER)
    return [*owners_that_end(pins), *(_LABEL + label for label in labels if label)]


def owner_of(pin: str) -> str:
    """Return the owner's name from a pin name of the form "owner/number"."""
    return pin.rpartition("/")[0]


def owners_that_end(pins: Pins) -> list[str]:
    """Return the temporary owners of a blob, such as jobs.

    Tags are not included.
    """
    owners = map(owner_of, pins.live)
    return [owner for owner in owners if owner not in ("", TAG_OWNER, SEGMENT_OWNER)]


def merge(ours: Pins, theirs: Pins) -> Pins:
    """Merge two nodes' records of the claims (pins) that protect a blob from deletion.

    A claim that either node has dropped stays dropped. Each owner keeps only one claim, preferably
    the one in `ours`.
    """
    gone = sorted({*ours.gone, *theirs.gone})
    live: dict[str, str] = {}
    # With one pin per owner, an owner that deletes a blob and uploads it again can lose the copy on
    # a replica that missed the deletion, until repair sends another. Only the cache of task
    # outputs does this, and it may lose blobs. A purged job's name is refused for a day, and
    # TAG_OWNER never releases its pins.
    for name in (*ours.live, *theirs.live):
        if name == SHARED or name not in gone:
            live.setdefault(name if name == SHARED else owner_of(name) + "/", name)
    shared = SHARED in live or len(live) > LIVE_MAX
    pins = [SHARED] if shared else sorted(live.values())
    return Pins(tuple(pins), tuple(gone[-GONE_MAX:]))


def release(pins: Pins, owner: str) -> Pins:
    """Return a copy of a blob's `pins` in which the pins of `owner` are released."""
    released = [name for name in pins.live if name != SHARED and owner_of(name) == owner]
    live = tuple(name for name in pins.live if name not in released)
    gone = sorted({*pins.gone, *released})
    return Pins(live, tuple(gone[-GONE_MAX:]))
