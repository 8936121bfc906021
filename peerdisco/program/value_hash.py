"""Defines `ValueHash`, the hash that is used to compare values between runs.

The hash does not depend on memory addresses, hash seeds or the identity of equal strings. It does
depend on which mutable objects are shared: with `a = []`, `[a, a]` and `[[], []]` hash differently.
Jobs store these hashes, so the encoding must not change.

`fingerprint.py` extends the hash to a program's objects, and `client/items/item_keys.py` to pickled
objects.
"""

from __future__ import annotations

import marshal
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, count, islice
from types import CodeType, EllipsisType, NoneType
from typing import Any, NamedTuple

from blake3 import blake3

DEPTH_MAX = 100_000
"""Stops an object that reduces to new objects without end; pickling gives up much earlier."""
ORDER_DEPTH = 8
"""How deep the members of a set are compared to order them. A tie can only cause a miss."""
RUN_ITEMS, RUN_DEPTH = 1024, 5
"""How many items are encoded at once, if they are atoms in containers of at most this depth."""

ATOMS = frozenset({NoneType, EllipsisType, bool, int, float, complex, str, bytes})
_PLAIN = ATOMS | {tuple, list, dict}
_IMMUTABLE = frozenset({tuple, frozenset, slice, CodeType})
"""Types whose identity is not hashed, since the compiler decides whether equal ones are shared."""

Parts = Iterable[Any]


class _Frame(NamedTuple):
    """A value whose parts are being hashed; `numbered` objects were met before it."""

    value: Any
    parts: Iterator[Any]
    hash: blake3
    numbered: int


class ValueHash(ABC):
    """Walks through atoms and built-in containers; a subclass says what other objects consist of.

    Args:
        sought: Bytes to look for in the texts.

    Attributes:
        numbers: The mutable objects so far, by their ids, numbered as they were met.
        count: The number that the next mutable object gets.
        found: The members of `sought` that were met.
        path: After an error, the values that led to it, each a part of the one before.
    """

    def __init__(self, *, sought: Collection[bytes] = ()) -> None:
        self.numbers: dict[int, int] = {}
        self.count = 0
        self.found: set[bytes] = set()
        self.path: list[Any] = []
        self._sought = sought
        self._known: dict[int, bytes] = {}
        self._sketches: dict[tuple[int, int], bytes] = {}
        self._alive: list[object] = []  # so that no id is used twice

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
                    if frame.numbered == self.count:  # the digest is reusable
                        self._known[id(frame.value)] = digest
                    if not frames:
                        return digest
                    frames[-1].hash.update(digest)
        except Exception:
            self.path = [ancestor.value for ancestor in frames]
            raise

    @abstractmethod
    def _consists_of(self, value: Any) -> Parts:
        """Return the parts of an object that is no atom or container, after a word for its kind."""

    @abstractmethod
    def _outline(self, value: Any) -> Parts:
        """Return the parts by which `value` is ordered within a set, without side effects."""

    def _atom(self, value: object) -> bytes | None:
        if type(value) not in ATOMS:
            return None
        atom = encoded(value)
        if self._sought:
            self._seek(atom)
        return atom

    def _token(self, value: object) -> bytes | None:
        """Return the token of an object that was met before, and so need not be walked again."""
        number = self.numbers.get(id(value))
        return self._known.get(id(value)) if number is None else b"@%d;" % number

    def _is_mutable(self, value: Any) -> bool:
        return type(value) not in _IMMUTABLE

    def _number(self, key: int) -> int:
        if key not in self.numbers:
            self.numbers[key], self.count = self.count, self.count + 1
        return self.numbers[key]

    def _seek(self, text: bytes) -> None:
        self.found.update(needle for needle in self._sought if needle in text)

    def _enter(self, value: object, depth: int) -> _Frame:
        if depth > DEPTH_MAX:
            raise RecursionError("it is nested without end")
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
            yield (is_plain := _plain_containers(value) == [])
            if is_plain:
                yield b"".join(sorted(map(encoded, value)))
            else:
                yield from sorted(value, key=self._sketch)
        else:
            yield from self._consists_of(value)

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        """Yield the parts to hash for a sequence, encoding plain data in batches for speed.

        A batch that contains other objects, or a shared list or dict, is yielded item by item.
        """
        for start in range(0, len(items), RUN_ITEMS):
            run = items[start : start + RUN_ITEMS]
            inner = _plain_containers(run)
            new = dict(zip(map(id, inner or ()), count(self.count)))
            if inner is not None and len(new) == len(inner) and self.numbers.keys().isdisjoint(new):
                self.numbers |= new
                self.count += len(new)
                yield from (True, encoded(run))
            else:
                yield from (False, *run)

    def _sketch(self, value: Any, depth: int = ORDER_DEPTH) -> bytes:
        """Return a sort key for a set member, independent of addresses and of call order."""
        kind = type(value)
        if kind in ATOMS:
            return encoded(value)
        if (sketch := self._sketches.get((id(value), depth))) is not None:
            return sketch
        parts: Parts
        if kind in (tuple, list, dict):
            parts = islice(chain(value, value.values()) if kind is dict else value, RUN_ITEMS)
        else:
            parts = value if kind in (set, frozenset) else self._outline(value)
        part_keys = [self._sketch(part, depth - 1) for part in parts] if depth else []
        self._alive.append(value)
        ordered = sorted(part_keys) if kind in (set, frozenset) else part_keys
        sketch = blake3(encoded([kind.__name__, *ordered])).digest()
        return self._sketches.setdefault((id(value), depth), sketch)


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
        if len(set(map(id, mutable))) < len(mutable):  # else cycles would multiply
            return None
        containers += mutable
        values = (item.values() for item in mutable if type(item) is dict)
        items = list(chain.from_iterable(chain(inner, values)))
    return None
