"""The *key* of an item: a hash of its arguments, by which a resumed map finds its earlier result.

It is the `ValueHash` of the item as `stand_ins.py` loads it, so an ordinary map need not record it.
Two items have the same key only if a worker would build them in the same way, regardless of which
of their values were pickled separately, as parcels. Next: `resumption.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any

from blake3 import blake3

from peerdisco.client.items.stand_ins import Built, StandInClass, StandIns
from peerdisco.items.blocks import BlockContent, ItemSetup
from peerdisco.items.kinds import SCALARS, SHARED_BYTES_MIN
from peerdisco.items.parcels import KEY_BYTES, VALUE, Loaded, Reference, Role, Table, trailer_of
from peerdisco.program.value_hash import Parts, ValueHash, encoded

Read = Callable[[str], bytes]
"""A function that returns the content of the blob at a URL."""

_DEFINITION = "definition"


class _Unreadable(Exception):
    """Reading a blob has failed, which says nothing about an item."""


@dataclass(slots=True, eq=False)
class _Parcel(Loaded):
    """A separately pickled value, loaded with stand-ins.

    Attributes:
        within: This parcel and those nested in it, by the ids of their values.
        holders: The parcels whose parts it refers to.
        walked: The parcel's hash, and the walk that has computed it.
    """

    within: dict[int, _Parcel] = field(default_factory=dict)
    holders: set[Reference] = field(default_factory=set)
    walked: tuple[bytes, _Walk] | None = None


_Cache = dict[Reference, _Parcel | None]


class ItemKeys:
    """Computes the keys of items, which may belong to several jobs.

    A parcel is read and hashed only once for all consecutive blocks that have it.

    Args:
        ignored: The number of each item's leading arguments that are left out of its key.
    """

    def __init__(self, read: Read, ignored: int = 0) -> None:
        self._read = read
        self._ignored = ignored
        self._stand_ins = StandIns()
        self.plain = self._stand_ins.plain
        self._table: Table = {}
        self._function: Reference | None = None
        self._cache: _Cache = {}

    def of_block(self, data: bytes, setup: ItemSetup) -> list[bytes | None]:
        """Return each item's key, or None if it has none. Raises ZstdError and errors of `read`."""
        content = BlockContent.of(data, self.plain)
        self._table, self._function = setup.table | content.table, setup.function
        self._cache = {at: one for at, one in self._cache.items() if at[0] in self._table}
        try:
            return [self._key(one) for _, group in content.groups for one in self.plain(group)]
        except _Unreadable as error:
            raise error.args[0] from None

    def _key(self, entry: Any) -> bytes | None:
        if type(entry) is tuple:
            with suppress(ValueError):  # raised for numpy numbers, which take the slow path
                return blake3(encoded(entry[self._ignored :])).digest(KEY_BYTES)
        item, holders = _Parcel(), list[Any]()
        try:
            arguments = entry
            if type(entry) is bytearray:
                arguments = self.plain(bytes(entry))
            elif type(entry) is bytes:
                _, arguments, _ = self._stand_ins.load(entry, self._of_call(item, holders))[0]
            arguments = tuple(arguments[self._ignored :])
            if not holders and all(map(_is_small, arguments)):
                return blake3(encoded(arguments)).digest(KEY_BYTES)
            return _Walk(item.within).of((holders, arguments))[-KEY_BYTES:]
        except (_Unreadable, MemoryError):
            raise
        except Exception:  # the item cannot be loaded with stand-ins alone
            return None

    def _of_call(self, item: _Parcel, holders: list[Any]) -> Callable[[Any], Any]:
        """Return the loader of persistent ids for one call; it skips the map's function.

        If the call refers to a part of its function, or of a blob, that whole parcel counts and
        goes into `holders`. A blob is then hashed once, and not for each of its parts.
        """
        reached: set[Reference] = set()
        function: Reference | None = None

        def outside(given: Any) -> Any:
            nonlocal function
            if function is None:  # it comes first
                function = given
                if given == self._function:
                    return None
            elif len(given) == 3:
                reached.add(given)
            elif (holder := given[0][0]) not in reached:
                reached.add(holder)
                if holder == function or isinstance(self._table[holder[0]], str):
                    holders.append(self._outside(item, self._cache, holder))
            return self._outside(item, self._cache, given)

        return outside

    def _outside(self, outer: _Parcel, cache: _Cache, given: Any) -> Any:
        if type(given) is int:  # within a shared value
            return self._stand_ins.new("shared", given)
        if type(given) is list:  # an `Alias`
            return given[0]
        if len(given) == 2:  # a `Member`
            outer.holders.add(given[0][0])
        return outer.object_for(given, partial(self._inner, outer, cache))

    def _inner(self, outer: _Parcel, cache: _Cache, reference: Reference) -> _Parcel:
        if reference not in cache:
            cache[reference] = None  # so a failure is not repeated for each item
            cache[reference] = self._load(reference, cache)
        if (parcel := cache[reference]) is None:
            raise ValueError("the parcel has no key")
        if not outer.within.keys().isdisjoint(parcel.within):  # a worker would load two copies
            parcel = self._load(reference, {})
        outer.within |= parcel.within
        return parcel

    def _load(self, reference: Reference, cache: _Cache) -> _Parcel:
        key, role, _ = reference
        place, parcel = self._table[key], _Parcel()
        try:
            content = memoryview(bytearray(self._read(place) if isinstance(place, str) else place))
        except Exception as error:
            raise _Unreadable(error) from None
        trailer = trailer_of(content)
        named, parcel.memo = self._stand_ins.load(
            content[: trailer.pickle_bytes],
            partial(self._outside, parcel, cache),
            trailer.views(content),
        )
        value = named if role == Role.SHARED else _without_long_text(named[VALUE])
        is_library = type(value) is StandInClass and value.parts[0] == "name" and len(named) == 1
        if role & (Role.DEFINITION | Role.SHARED) and not is_library:
            if role & Role.ARGUMENT and type(value) is tuple:  # the parcel holds a whole call
                if self._function in parcel.holders:  # it counts, as in `_of_call`
                    value = value[0], (*value[1], value[0]), value[2]
                return _Parcel({VALUE: value}, within=parcel.within)
            digest = _Walk(parcel.within).of(named)
            return _Parcel({VALUE: self._stand_ins.new(_DEFINITION, digest)})
        parcel.named = {VALUE: value}
        if type(value) not in (StandInClass, *SCALARS, str, bytes):
            parcel.within[id(value)] = parcel
        return parcel


class _Walk(ValueHash):
    """Hashes a value independently of its position, so that each parcel is hashed only once.

    To that end, a repeated object is identified by its distance from the last new object.
    """

    def __init__(self, parcels: Mapping[int, _Parcel]) -> None:
        super().__init__()
        self._parcels = parcels
        self._equals: dict[bytes, list[StandInClass]] = {}
        self.layers = [(0, self.numbers)]
        """Pairs of an offset and the numbers of the objects seen, for this walk and its parcels."""

    def _token(self, value: Any) -> bytes | None:
        if type(value) is StandInClass and value.parts[0] == _DEFINITION:
            # Equal closures have variables of their own, so they are numbered.
            if value not in (equals := self._equals.setdefault(digest := value.parts[1], [])):
                equals.append(value)
            return b"=%b%d;" % (digest, equals.index(value))
        for first, numbers in self.layers:
            if id(value) in numbers:
                # Count the repetition, so that its container does not hash the same elsewhere.
                self.count += 1
                return b"@%d;" % (self.count - first - numbers[id(value)])
        if (parcel := self._parcels.get(id(value))) is not None:
            return self._of_parcel(parcel, value)
        return self._known.get(id(value))

    def _of_parcel(self, parcel: _Parcel, value: object) -> bytes | None:
        """Return a parcel's hash; None if this walk has already met some of its objects."""
        if parcel.walked is None:
            walk = _Walk({at: one for at, one in parcel.within.items() if one is not parcel})
            parcel.walked = walk.of(value), walk
        digest, walk = parcel.walked
        pairs = product(self.layers, walk.layers)
        if not all(ours.keys().isdisjoint(its.keys()) for (_, ours), (_, its) in pairs):
            return None
        self.layers += ((self.count + first, some) for first, some in walk.layers if some)
        self.count += walk.count
        return digest

    def _is_mutable(self, value: Any) -> bool:
        return (
            not value.is_value
            if type(value) in (Built, StandInClass)
            else super()._is_mutable(value)
        )

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        """Encode small items together; else yield each singly, since it might be a parcel."""
        if SCALARS.issuperset(map(type, items)) or all(map(_is_small, items)):
            yield from (True, encoded(items))
        else:
            yield from (False, *map(_without_long_text, items))

    def _consists_of(self, value: Any) -> Parts:
        if type(value) in (Built, StandInClass):
            return "built", *self._in_runs(value.parts)
        return "buffer", blake3(value).digest()

    def _outline(self, value: Any) -> Parts:
        return value.parts if type(value) in (Built, StandInClass) else ()


def _is_small(value: Any) -> bool:
    kind = type(value)
    if kind is memoryview:  # both pickle and `marshal` treat a read-only view as bytes
        return bool(value.readonly and len(value) < SHARED_BYTES_MIN)
    return kind in SCALARS or (kind in (str, bytes) and len(value) < SHARED_BYTES_MIN)


def _without_long_text(value: Any) -> Any:
    """Replace a long string or bytes by a stand-in with its hash; return other values as is."""
    kind = type(value)
    if kind not in (str, bytes) and not (kind is memoryview and value.readonly):
        return value
    if _is_small(value):
        return bytes(value) if kind is memoryview else value
    data = value.encode(errors="surrogatepass") if kind is str else value
    text = Built("str" if kind is str else "bytes", blake3(data).digest())
    text.is_value = True
    return text
