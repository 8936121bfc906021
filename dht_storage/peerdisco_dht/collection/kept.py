"""Summarizes what a garbage collection keeps, why and until when. This module is pure."""

from collections.abc import Iterable

from peerdisco_dht.collection.messages import Kept, Restorable

REASONS_MAX = 30
"""Reasons can name tags and jobs. Further reasons are counted together."""
RESTORABLE_MAX = 10


def merge_kept(entries: Iterable[Kept]) -> tuple[Kept, ...]:
    """Add up the entries that have the same reason, and return the largest totals first."""
    totals: dict[str, Kept] = {}
    for entry in entries:
        has_room = entry.reason in totals or len(totals) < REASONS_MAX
        reason = entry.reason if has_room else "needed for other reasons"
        total = totals.get(reason, Kept(reason, 0, 0))
        totals[reason] = Kept(
            reason=reason,
            copies=total.copies + entry.copies,
            size=total.size + entry.size,
            until=max(total.until, entry.until),
        )
    return tuple(sorted(totals.values(), key=lambda total: -total.size))


def select_largest(tags: Iterable[Restorable]) -> tuple[Restorable, ...]:
    """Return the few tags that keep the most blobs only so that they can be restored."""
    return tuple(sorted(tags, key=lambda tag: (-tag.blobs, tag.name))[:RESTORABLE_MAX])
