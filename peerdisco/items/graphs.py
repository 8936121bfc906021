"""`Graph`: finds the members of a parcel that lead back to its whole value.

Such a member, like a node with a link to its parent, cannot be pickled without all the rest. A call
can refer to it at once, instead of walking through the graph until it meets the parcel's value.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property
from types import SimpleNamespace

from peerdisco.items.drafts import Packed
from peerdisco.items.kinds import SCALARS
from peerdisco.program.pickling import Contents, new_pickler
from peerdisco.program.survey import DEFINITIONS

WALKED_MIN = 100
"""A call that has pickled fewer members before it met their holder is no reason for a search."""


class Graph:
    """A parcel of this instant whose value may have cycles."""

    def __init__(self, packed: Packed) -> None:
        self.packed = packed

    def is_reached_from(self, value: object) -> bool:
        """Whether a value is a member whose pickle would contain the whole graph."""
        return id(value) in self.packed.members and id(value) in self._leading_back

    @cached_property
    def _leading_back(self) -> set[int]:
        referrers = _referrers(self.packed.value)
        pending = [id(self.packed.value)]
        found = set(pending)
        while pending:
            new = set(referrers[pending.pop()]) - found
            found |= new
            pending += new
        return found


def _referrers(root: object) -> dict[int, list[int]]:
    """For the id of each object within `root`, the ids of those whose pickles refer to it.

    Each is pickled alone. Only the pickler knows the links: `__getstate__` may leave some out.
    """
    referrers: dict[int, list[int]] = defaultdict(list)
    alive, pending, current = {id(root): root}, [root], root

    def note_link(value: object) -> bool | None:
        if value is current or type(value) in SCALARS:
            return None
        if not isinstance(value, (str, bytes, *DEFINITIONS)):
            referrers[id(value)].append(id(current))
            if id(value) not in alive:
                alive[id(value)] = value
                pending.append(value)
        return True

    nowhere = SimpleNamespace(write=lambda _: None)
    pickler = new_pickler(nowhere, Contents(), note_link, lambda _: None)
    while pending:
        current = pending.pop()
        pickler.dump(current)
        pickler.clear_memo()
    alive.clear()  # the pickler's class holds it until it is collected
    return referrers
