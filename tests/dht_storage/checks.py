"""Builds the results of repair's checks, as node "a" sees them."""

from peerdisco_dht.blobs.messages import BlobRow, Copy, Role, Stored, Where
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.repair.rules import Check, View

HELD = Stored(Copy.HELD)
MISSING = Stored(Copy.MISSING)
FULL = Stored(Copy.FULL)


def make_view(me="a", down="", **fields):
    """Each node is a zone of its own, unless `zone_of` is given."""
    return View(me, **{"zone_of": str, "down": tuple(down), **fields})


def make_check(view, blob="x", *, replicas="abc", stand_ins="", role=Role.REPLICA, **responses):
    """Nodes are single letters. A replica without a keyword argument is silent."""
    row = BlobRow(1, Where.INLINE, role, Pins())
    held = [node for node, stored in responses.items() if stored.copy is Copy.HELD]
    return Check(view, blob, row, (*replicas,), (*replicas,), responses, (*held, *stand_ins))
