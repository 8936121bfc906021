"""Pickling of one call, with references to the objects that several calls share.

An object is assumed to be unchanged only within an *instant*, in which no user code runs.

One run of the pickler is usually enough. More runs are needed if the function and arguments overlap
in certain ways, which `Sharer.pickled` lists. `packing.py` runs the pickler.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from peerdisco.items.drafts import Draft, Packed
from peerdisco.items.packing import Packer
from peerdisco.items.parcels import Parcel, Role
from peerdisco.program.by_value import ByValue
from peerdisco.program.libraries import Imports
from peerdisco.program.survey import DEFINITIONS


@dataclass(frozen=True, slots=True)
class Pinned:
    """A function or initializer that is pickled once and then reused for many calls."""

    packed: Packed
    instant: int
    imports: Imports


class Sharer:
    """Pickles the calls of one map or Executor, sending objects that they share only once.

    This class is not thread-safe.

    Args:
        copies: Whether to copy large buffers, so that later mutation does not affect the calls.
        warn: A callback that shows a warning to the user.

    Attributes:
        is_used: Whether anything has been pickled since the last call of `next_instant`.
    """

    def __init__(
        self,
        by_value: ByValue | None = None,
        *,
        copies: bool = False,
        warn: Callable[[str], object] = lambda _: None,
    ) -> None:
        self.by_value = by_value or ByValue()
        self._packer = Packer(self.by_value, copies=copies, warn=warn)
        self.is_used = False

    def next_instant(self) -> None:
        """Record that user code may run now, so cached objects must be checked for changes."""
        self._packer.next_instant()
        self.is_used = False

    def pinned(self, value: object, required_modules: Sequence[str] | None = None) -> Pinned:
        """Pickle a function or initializer now, for reuse in many calls.

        If `required_modules` is given, the pickle includes all the value's functions and those
        modules. Pickling errors propagate.
        """
        packer = self._packer
        packer.next_call(packer.instant)
        self.is_used = True
        self.by_value.recent_imports = {}
        with self.by_value.generators.in_function():
            if required_modules is not None:
                packed = packer.pack_whole(value, Role.DEFINITION, required_modules)
            elif isinstance(value, DEFINITIONS):
                packed = packer.pack_definition(value, is_argument=False)
            else:
                packed = packer.pack_object(value)
        return Pinned(packed, packer.instant, self.by_value.recent_imports)

    def pickled(
        self, function: object, arguments: tuple[Any, ...], keywords: Mapping[str, Any] | None
    ) -> tuple[bytes, list[Parcel]]:
        """Pickle a call, and return its bytes and the shared objects that it refers to.

        If the function is `Pinned`, the arguments' classes are also sent as they were when it was
        pinned. Pickling errors propagate.
        """
        packer = self._packer
        self.is_used = True
        pinned = function if type(function) is Pinned else None
        packer.next_call(pinned.instant if pinned else packer.instant)
        callee = pinned.packed if pinned else function
        draft = packer.write_call((callee, arguments, keywords), Draft(callee=callee))

        if pinned and pinned.instant != packer.instant and draft.has_part_of(pinned.packed):
            # An argument is part of the function's object, as in `map(graph.visit, graph.walk())`.
            # The argument must be current, so pickle the whole object again.
            callee = packer.pack_object(pinned.packed.value)
            draft = packer.write_call((callee, arguments, keywords), Draft(callee=callee))
        # An object came before its container, as in `f(rows[0], rows)`.
        if draft.has_duplicates and not draft.shares_state():
            draft = packer.write_call((callee, arguments, keywords), draft.revised())
        # A closure shares an object with an argument, as in `f(rows, lambda: rows)`. No reference
        # can express that, so pickle the call as one unit.
        if draft.shares_state():
            draft = packer.write_call(packer.pack_call((callee, arguments, keywords)), Draft())

        packer.note_sent(draft)
        return b"".join(draft.parts), draft.parcels()
