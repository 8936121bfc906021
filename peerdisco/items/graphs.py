"""Detection of the objects in a cyclic value that refer back to the whole value.

Such an object, like a tree node with a link to its parent, cannot be pickled without the whole
value. A call can therefore refer to the existing parcel immediately, instead of traversing the
graph again.
"""

from collections import defaultdict
from functools import cached_property
from types import SimpleNamespace

from peerdisco.items.drafts import Packed
from peerdisco.items.kinds import SCALARS
from peerdisco.program.pickling import Contents, new_pickler
from peerdisco.program.survey import DEFINITIONS

WALKED_MIN = 100
"""Cycles are analyzed only after a call has needlessly pickled this many objects of one value."""


class Graph:
    """Finds the objects inside a pickled value that refer back to that value, even indirectly."""

    def __init__(self, packed: Packed) -> None:
        self.packed = packed

    def is_reached_from(self, value: object) -> bool:
        """Return True if `value` is in the object graph and has a path back to the graph's root.

        Pickling such a value would also pickle the root.
        """
        return id(value) in self.packed.members and id(value) in self._leading_back

    @cached_property
    def _leading_back(self) -> set[int]:
        referrers = _referrers(self.packed.value)
        pending = [id(self.packed.value)]
        visited = set(pending)
        while pending:
            new = set(referrers[pending.pop()]) - visited
            visited |= new
            pending += new
        return visited


def _referrers(root: object) -> dict[int, list[int]]:
    """Map the id of each object within `root` to the ids of the objects that refer to it.

    The links are found by pickling each object, because `__getstate__` may omit some attributes.
    """
    referrers: dict[int, list[int]] = defaultdict(list)
    alive = {id(root): root}
    pending = [root]
    current = root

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
    alive.clear()  # The pickler's class would keep these objects alive until garbage collection.
    return referrers
