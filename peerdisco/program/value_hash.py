"""Defines `ValueHash`, the hash that is used to compare values between runs.

The hash does not depend on memory addresses, hash seeds or the identity of equal strings. It does
depend on which mutable objects are shared: with `a = []`, `[a, a]` and `[[], []]` hash differently.
Jobs store these hashes, so the encoding must not change.

Each value is turned into a *token*. A scalar's token is its marshalled bytes. A container's token
is `#` and the hash of its parts' tokens. Mutable objects are numbered as they are visited, and the
token of a repeated one is `@` and its number. For speed, plain data without shared objects is
marshalled in batches instead.

`fingerprint.py` extends the hash to a program's objects, and `client/items/item_keys.py` to pickled
objects.
"""

import marshal
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, count, islice
from types import CodeType, EllipsisType, NoneType
from typing import Any, NamedTuple

from blake3 import blake3

DEPTH_MAX = 100_000
"""The nesting limit, which stops an object that reduces to new objects endlessly.

Pickling gives up much earlier.
"""
ORDER_DEPTH = 8
"""How many levels of a set's members are compared to sort them. A tie only causes a cache miss."""
RUN_ITEMS = 1024
"""The number of consecutive items of a sequence that are encoded as one batch, if possible."""
RUN_DEPTH = 5
"""The maximum nesting depth of the plain data in a batch."""

ATOMS = frozenset({NoneType, EllipsisType, bool, int, float, complex, str, bytes})
_PLAIN = ATOMS | {tuple, list, dict}
_IMMUTABLE = frozenset({tuple, frozenset, slice, CodeType})
"""Types whose identity is not hashed, since the compiler decides whether equal ones are shared."""

type Parts = Iterable[Any]


class _Frame(NamedTuple):
    """A value on the traversal stack, whose parts are being hashed.

    Attributes:
        numbered: How many mutable objects had been numbered before this value was entered.
    """

    value: Any
    parts: Iterator[Any]
    hash: blake3
    numbered: int


class ValueHash(ABC):
    """Hashes scalars and built-in containers. Subclasses define the parts of all other objects.

    Args:
        sought: Byte strings to look for in the hashed strings.

    Attributes:
        numbers: Maps the `id` of each mutable object to its position in the order of visits.
        count: The number that the next mutable object receives.
        found: The members of `sought` that occurred.
        path: After an error, the chain of nested values from the root to the value that failed.
    """

    def __init__(self, *, sought: Collection[bytes] = ()) -> None:
        self.numbers: dict[int, int] = {}
        self.count = 0
        self.found: set[bytes] = set()
        self.path: list[Any] = []
        self._sought = sought
        self._known: dict[int, bytes] = {}
        self._sort_keys: dict[tuple[int, int], bytes] = {}
        self._alive: list[object] = []  # Keeps temporary objects alive, so ids are not reused.

    def of(self, root: object) -> bytes:
        """Return the hash token of a value, walking it depth first and without recursion."""
        if token := self._atom(root) or self._token(root):
            return token
        frames = [self._enter(root, 1)]
        try:
            while True:
                frame = frames[-1]
                for value in frame.parts:
                    if token := self._atom(value) or self._token(value):
                        frame.hash.update(token)
                    else:
                        frames.append(self._enter(value, len(frames) + 1))
                        break
                else:
                    digest = b"#" + frames.pop().hash.digest()
                    # If the value added no mutable object, a second visit gives the same digest.
                    if frame.numbered == self.count:
                        self._known[id(frame.value)] = digest
                    if not frames:
                        return digest
                    frames[-1].hash.update(digest)
        except Exception:
            self.path = [ancestor.value for ancestor in frames]
            raise

    @abstractmethod
    def _consists_of(self, value: Any) -> Parts:
        """Return the parts to hash for an object that is not a scalar or a built-in container.

        The first part is a string that identifies the kind of object.
        """

    @abstractmethod
    def _outline(self, value: Any) -> Parts:
        """Return the parts of `value` that determine its sort order within a set.

        This must have no side effects.
        """

    def _atom(self, value: object) -> bytes | None:
        if type(value) not in ATOMS:
            return None
        atom = encoded(value)
        if self._sought:
            self._seek(atom)
        return atom

    def _token(self, value: object) -> bytes | None:
        """Return the hash token of an object that was already visited, or None for a new object."""
        number = self.numbers.get(id(value))
        return self._known.get(id(value)) if number is None else b"@%d;" % number

    def _is_mutable(self, value: Any) -> bool:
        return type(value) not in _IMMUTABLE

    def _number(self, key: int) -> int:
        if key not in self.numbers:
            self.numbers[key] = self.count
            self.count += 1
        return self.numbers[key]

    def _seek(self, text: bytes) -> None:
        self.found.update(needle for needle in self._sought if needle in text)

    def _enter(self, value: object, depth: int) -> _Frame:
        if depth > DEPTH_MAX:
            raise RecursionError("the value is nested too deeply")
        numbered = self.count
        self._alive.append(value)
        if self._is_mutable(value):
            self._number(id(value))
        return _Frame(value, self._parts(value), blake3(), numbered)

    def _parts(self, value: Any) -> Iterator[Any]:
        kind = type(value)
        if kind is tuple or kind is list:
            yield kind.__name__
            yield from self._in_runs(value)
        elif kind is dict:
            yield from ("dict", len(value))
            yield from self._in_runs([*value, *value.values()])
        elif kind is set or kind is frozenset:
            yield kind.__name__
            is_plain = _plain_containers(value) == []
            yield is_plain
            if is_plain:
                yield b"".join(sorted(map(encoded, value)))
            else:
                yield from sorted(value, key=self._sort_key)
        else:
            yield from self._consists_of(value)

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        """Yield the parts to hash for a sequence, encoding plain data in batches for speed.

        A batch that contains other objects, or a shared list or dict, is yielded item by item.
        """
        for start in range(0, len(items), RUN_ITEMS):
            batch = items[start : start + RUN_ITEMS]
            containers = _plain_containers(batch)
            new_numbers = dict(zip(map(id, containers or ()), count(self.count)))
            if (
                containers is not None
                and len(new_numbers) == len(containers)
                and self.numbers.keys().isdisjoint(new_numbers)
            ):
                self.numbers |= new_numbers
                self.count += len(new_numbers)
                yield from (True, encoded(batch))
            else:
                yield from (False, *batch)

    def _sort_key(self, value: Any, depth: int = ORDER_DEPTH) -> bytes:
        """Return a sort key for a set member, independent of addresses and of call order."""
        kind = type(value)
        if kind in ATOMS:
            return encoded(value)
        if (key := self._sort_keys.get((id(value), depth))) is not None:
            return key
        parts: Parts
        if kind in (tuple, list, dict):
            parts = islice(chain(value, value.values()) if kind is dict else value, RUN_ITEMS)
        else:
            parts = value if kind in (set, frozenset) else self._outline(value)
        part_keys = [self._sort_key(part, depth - 1) for part in parts] if depth else []
        self._alive.append(value)
        ordered = sorted(part_keys) if kind in (set, frozenset) else part_keys
        key = blake3(encoded([kind.__name__, *ordered])).digest()
        return self._sort_keys.setdefault((id(value), depth), key)


def encoded(plain: Any) -> bytes:
    """Serialize plain data with marshal version 2, the last that ignores object identity.

    The result never starts with #, @ or =.
    """
    return marshal.dumps(plain, 2)


def _plain_containers(items: Collection[Any]) -> list[Any] | None:
    """Return all lists and dicts nested in `items`, or None if `items` is not plain data.

    Plain data consists of scalars (`ATOMS`) in tuples, lists and dicts, within `RUN_DEPTH` levels.
    A list or dict that occurs twice on one level also results in None.
    """
    containers: list[Any] = []
    for _ in range(RUN_DEPTH):
        kinds = set(map(type, items))
        if kinds <= ATOMS or not kinds <= _PLAIN:
            return containers if kinds <= ATOMS else None
        inner = [item for item in items if type(item) not in ATOMS]
        mutable = [item for item in inner if type(item) is not tuple]
        if len(set(map(id, mutable))) < len(mutable):  # A cycle would multiply the items.
            return None
        containers += mutable
        values = (item.values() for item in mutable if type(item) is dict)
        items = list(chain.from_iterable(chain(inner, values)))
    return None
