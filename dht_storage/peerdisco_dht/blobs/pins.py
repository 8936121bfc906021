"""Which owners still need a blob: pure rules.

Equal content has one id, so two jobs may have made the same blob, and deleting the output of one
must not delete that of the other. Every put leaves a *pin*: its owner and a unique number. A delete
releases the pins of one owner that the replica knows, and a blob without pins is deleted. Replicas
merge their pins: a released pin stays released, and an unreleased one holds the blob (an
observed-remove set), so a merge never loses an acknowledged put.
"""

from __future__ import annotations

from peerdisco_common.codec import Message

LIVE_MAX = 64
"""Most owners that are tracked for a blob; with more, it stays until garbage collection."""
GONE_MAX = 64
"""Released pins remembered; forgetting one can bring a blob back, but never lose one."""
SHARED = "*"
"""The pin that stands for more owners than can be distinguished; never released."""
TAG_OWNER = "@tags"
"""The owner of the pins of tags' blobs; only the garbage collection releases them."""
SEGMENT_OWNER = "tags"
"""The owner of the pins that hold the segments of tags."""


class Pins(Message, frozen=True, array_like=True):
    """The pins of a blob, sorted: those that are `live` hold it, those `gone` were released."""

    live: tuple[str, ...] = ()
    gone: tuple[str, ...] = ()


def pin(owner: str, number: str) -> str:
    """Make the name of a pin for an owner; `number` must never have been used before."""
    return f"{owner}/{number}"


def owner_of(pin: str) -> str:
    """The owner of a pin."""
    return pin.rpartition("/")[0]


def owners_that_end(pins: Pins) -> list[str]:
    """The owners of live pins, except the shared one and those of tags, which never end."""
    owners = map(owner_of, pins.live)
    return [owner for owner in owners if owner not in ("", TAG_OWNER, SEGMENT_OWNER)]


def merge(ours: Pins, theirs: Pins) -> Pins:
    """Merge the pins of two replicas. Each owner keeps one live pin, preferably from `ours`.

    So an owner that deletes a blob and then puts it again can lose the copy of a replica that
    missed the delete, until repair sends another. Only caches do this, which may lose blobs:
    a job's claims end with its purge, after which its name is refused, and those of tags end only
    with garbage collection.
    """
    gone = sorted({*ours.gone, *theirs.gone})
    live: dict[str, str] = {}
    for each in (*ours.live, *theirs.live):
        if each == SHARED or each not in gone:
            live.setdefault(each if each == SHARED else owner_of(each) + "/", each)
    shared = SHARED in live or len(live) > LIVE_MAX
    pins = [SHARED] if shared else sorted(live.values())
    return Pins(tuple(pins), tuple(gone[-GONE_MAX:]))


def release(pins: Pins, owner: str) -> Pins:
    """Return the pins with those of one owner moved from `live` to `gone`."""
    mine = [each for each in pins.live if each != SHARED and owner_of(each) == owner]
    live = tuple(each for each in pins.live if each not in mine)
    gone = sorted({*pins.gone, *mine})
    return Pins(live, tuple(gone[-GONE_MAX:]))
