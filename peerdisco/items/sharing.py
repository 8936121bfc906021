"""`Sharer`: pickles a call as it is now, with references to the parcels that calls share.

An object counts as unchanged only within an *instant*, in which no code of the program runs.

One run of the pickler is enough unless the call's values have objects in common that it cannot
refer to on the way. `Sharer.pickled` lists these cases. Next: `packing.py`.
"""

from __future__ import annotations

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
    """A function or an initializer that was pickled in one instant, for any number of calls."""

    packed: Packed
    instant: int
    imports: Imports


class Sharer:
    """Pickles the items of one map, or the calls of one Executor; in one thread at a time.

    Args:
        copies: Whether parcels are copied, so that later changes by the program do not reach them.
        warn: Gets advice for the program's user.

    Attributes:
        is_used: Whether it has pickled anything in this instant.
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
        """The program may run from now on, so its objects will be compared again."""
        self._packer.next_instant()
        self.is_used = False

    def pinned(self, value: object, required_modules: Sequence[str] | None = None) -> Pinned:
        """Pickle a value now. Raises what pickling raises.

        With `required_modules` it is one pickle with all its functions, and with these modules.
        """
        packer = self._packer
        packer.next_call(packer.instant)
        self.is_used, self.by_value.recent_imports = True, {}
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
        """The pickle of a call, and the parcels that it refers to. Raises what pickling raises.

        The function may be `Pinned`; the classes of objects are then as at that time, too.
        """
        packer, self.is_used = self._packer, True
        pinned = function if type(function) is Pinned else None
        packer.next_call(pinned.instant if pinned else packer.instant)
        callee = pinned.packed if pinned else function
        draft = packer.write_call((callee, arguments, keywords), Draft(callee=callee))

        if pinned and pinned.instant != packer.instant and draft.has_part_of(pinned.packed):
            # As in `map(graph.visit, graph.walk())`: the part is as it is now, so all must be.
            callee = packer.pack_object(pinned.packed.value)
            draft = packer.write_call((callee, arguments, keywords), Draft(callee=callee))
        if draft.has_duplicates and not draft.shares_state():  # as in `f(rows[0], rows)`
            draft = packer.write_call((callee, arguments, keywords), draft.revised())
        if draft.shares_state():  # as in `f(rows, lambda: rows)`, which no reference can express
            draft = packer.write_call(packer.pack_call((callee, arguments, keywords)), Draft())

        packer.note_sent(draft)
        return b"".join(draft.parts), draft.parcels()
