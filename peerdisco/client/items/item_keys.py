"""Computes the key of an item, a hash of its arguments that lets a resumed map reuse its result.

The key is the `ValueHash` of the item as loaded by `stand_ins.py`. It is computed from the pickled
item, so an ordinary map does not need to store keys. Two items have the same key only if a worker
would build them in the same way. The key does not depend on which of their values were pickled
separately as shared objects, called parcels. `resumption.py` uses the keys.
"""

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

type Read = Callable[[str], bytes]
"""A function that returns the content of the blob at a URL."""

_DEFINITION = "definition"


class _Unreadable(Exception):
    """Wraps an error that occurred while reading a blob.

    The wrapper keeps the error from being mistaken for an item whose key cannot be computed.
    """


@dataclass(slots=True, eq=False)
class _Parcel(Loaded):
    """A shared object (a "parcel") that was pickled separately from the calls that use it.

    It is loaded with stand-ins instead of real objects, so no code runs.

    Attributes:
        within: This parcel and the parcels nested in it, by the ids of their values.
        holders: The other parcels whose members this parcel refers to.
        walked: The parcel's cached hash, and the `_Walk` that computed it.
    """

    within: dict[int, _Parcel] = field(default_factory=dict)
    holders: set[Reference] = field(default_factory=set)
    walked: tuple[bytes, _Walk] | None = None


type _Cache = dict[Reference, _Parcel | None]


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
        """Return the key (hash) of each item in a block, with None for an unhashable item.

        Raises ZstdError if the block cannot be decompressed, and propagates the errors of `read`.
        """
        content = BlockContent.of(data, self.plain)
        self._table, self._function = setup.table | content.table, setup.function
        self._cache = {
            reference: parcel
            for reference, parcel in self._cache.items()
            if reference[0] in self._table
        }
        try:
            return [self._key(entry) for _, group in content.groups for entry in self.plain(group)]
        except _Unreadable as error:
            raise error.args[0] from None

    def _key(self, entry: Any) -> bytes | None:
        if type(entry) is tuple:
            with suppress(ValueError):  # raised for numpy numbers, which take the slow path
                return blake3(encoded(entry[self._ignored :])).digest(KEY_BYTES)
        item = _Parcel()
        holders = list[Any]()
        try:
            arguments = entry
            if type(entry) is bytearray:
                arguments = self.plain(bytes(entry))
            elif type(entry) is bytes:
                _, arguments, _ = self._stand_ins.load(
                    entry, self._make_call_loader(item, holders)
                )[0]
            arguments = tuple(arguments[self._ignored :])
            if not holders and all(map(_is_small, arguments)):
                return blake3(encoded(arguments)).digest(KEY_BYTES)
            return _Walk(item.within).of((holders, arguments))[-KEY_BYTES:]
        except _Unreadable, MemoryError:
            raise
        except Exception:  # the item cannot be loaded with stand-ins alone
            return None

    def _make_call_loader(self, item: _Parcel, holders: list[Any]) -> Callable[[Any], Any]:
        """Return the unpickler's `persistent_load` callback for one call.

        The callback skips the reference to the map's own function.

        If the call refers to a member of its function's parcel or of a parcel in a blob, that whole
        parcel becomes part of the key and is added to `holders`. A blob is then hashed once instead
        of once per member.
        """
        reached: set[Reference] = set()
        function: Reference | None = None

        def outside(persistent_id: Any) -> Any:
            nonlocal function
            if function is None:  # it comes first
                function = persistent_id
                if persistent_id == self._function:
                    return None
            elif len(persistent_id) == 3:
                reached.add(persistent_id)
            elif (holder := persistent_id[0][0]) not in reached:
                reached.add(holder)
                if holder == function or isinstance(self._table[holder[0]], str):
                    holders.append(self._load_persistent_id(item, self._cache, holder))
            return self._load_persistent_id(item, self._cache, persistent_id)

        return outside

    def _load_persistent_id(self, outer: _Parcel, cache: _Cache, persistent_id: Any) -> Any:
        if type(persistent_id) is int:  # within a shared value
            return self._stand_ins.new("shared", persistent_id)
        if type(persistent_id) is list:  # an `Alias`
            return persistent_id[0]
        if len(persistent_id) == 2:  # a `Member`
            outer.holders.add(persistent_id[0][0])
        return outer.object_for(persistent_id, partial(self._get_parcel, outer, cache))

    def _get_parcel(self, outer: _Parcel, cache: _Cache, reference: Reference) -> _Parcel:
        if reference not in cache:
            cache[reference] = None  # so a failure is not repeated for each item
            cache[reference] = self._load(reference, cache)
        if (parcel := cache[reference]) is None:
            raise ValueError("cannot compute a cache key for an object that several items share")
        if not outer.within.keys().isdisjoint(parcel.within):  # a worker would load two copies
            parcel = self._load(reference, {})
        outer.within |= parcel.within
        return parcel

    def _load(self, reference: Reference, cache: _Cache) -> _Parcel:
        key, role, _ = reference
        place = self._table[key]
        parcel = _Parcel()
        try:
            content = memoryview(bytearray(self._read(place) if isinstance(place, str) else place))
        except Exception as error:
            raise _Unreadable(error) from None
        trailer = trailer_of(content)
        named, parcel.memo = self._stand_ins.load(
            content[: trailer.pickle_bytes],
            partial(self._load_persistent_id, parcel, cache),
            trailer.views(content),
        )
        value = named if role == Role.SHARED else _without_long_text(named[VALUE])
        is_library = type(value) is StandInClass and value.parts[0] == "name" and len(named) == 1
        if role & (Role.DEFINITION | Role.SHARED) and not is_library:
            if role & Role.ARGUMENT and type(value) is tuple:  # the parcel holds a whole call
                if self._function in parcel.holders:  # it counts, as in `_make_call_loader`
                    value = value[0], (*value[1], value[0]), value[2]
                return _Parcel({VALUE: value}, within=parcel.within)
            digest = _Walk(parcel.within).of(named)
            return _Parcel({VALUE: self._stand_ins.new(_DEFINITION, digest)})
        parcel.named = {VALUE: value}
        if type(value) not in (StandInClass, *SCALARS, str, bytes):
            parcel.within[id(value)] = parcel
        return parcel


class _Walk(ValueHash):
    """Computes a hash of a value that does not depend on where the value occurs.

    Each shared object (parcel) therefore has to be hashed only once.

    To achieve this, a repeated object is identified by its distance from the last new object.
    """

    def __init__(self, parcels: Mapping[int, _Parcel]) -> None:
        super().__init__()
        self._parcels = parcels
        self._equals: dict[bytes, list[StandInClass]] = {}
        self.layers = [(0, self.numbers)]
        """For this walk and each parcel in it, an offset and the numbers of the objects seen."""

    def _token(self, value: Any) -> bytes | None:
        if type(value) is StandInClass and value.parts[0] == _DEFINITION:
            # Equal closures have variables of their own, so they are numbered.
            digest = value.parts[1]
            equals = self._equals.setdefault(digest, [])
            if value not in equals:
                equals.append(value)
            return b"=%b%d;" % (digest, equals.index(value))
        for first, numbers in self.layers:
            if id(value) in numbers:
                # Count the repetition, so that its container does not hash the same elsewhere.
                self.count += 1
                return b"@%d;" % (self.count - first - numbers[id(value)])
        if (parcel := self._parcels.get(id(value))) is not None:
            return self._hash_parcel(parcel, value)
        return self._known.get(id(value))

    def _hash_parcel(self, parcel: _Parcel, value: object) -> bytes | None:
        """Return the cached hash of a shared object (parcel), computing it if necessary.

        The result is None if the value being hashed has already included some of the parcel's
        objects.
        """
        if parcel.walked is None:
            walk = _Walk(
                {
                    object_id: inner
                    for object_id, inner in parcel.within.items()
                    if inner is not parcel
                }
            )
            parcel.walked = walk.of(value), walk
        digest, walk = parcel.walked
        pairs = product(self.layers, walk.layers)
        if not all(ours.keys().isdisjoint(theirs.keys()) for (_, ours), (_, theirs) in pairs):
            return None
        self.layers += ((self.count + first, numbers) for first, numbers in walk.layers if numbers)
        self.count += walk.count
        return digest

    def _is_mutable(self, value: Any) -> bool:
        return (
            not value.is_value
            if type(value) in (Built, StandInClass)
            else super()._is_mutable(value)
        )

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        """Yield the pieces to hash for a sequence.

        If all items are small, the sequence is encoded as one piece. Otherwise, each item is a
        piece.
        """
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
    """Replace a long string or bytes object with a small object that holds its hash.

    Other values keep their content.
    """
    kind = type(value)
    if kind not in (str, bytes) and not (kind is memoryview and value.readonly):
        return value
    if _is_small(value):
        return bytes(value) if kind is memoryview else value
    data = value.encode(errors="surrogatepass") if kind is str else value
    text = Built("str" if kind is str else "bytes", blake3(data).digest())
    text.is_value = True
    return text
