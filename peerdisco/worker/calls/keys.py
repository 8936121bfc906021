"""The key under which a result is remembered: a hash of the arguments, the same in every process.

Stored results are found by it, so it must never change for the same arguments.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from types import FunctionType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from blake3 import blake3

from peerdisco.program.fingerprint import LastingFingerprint, Unkeyable
from peerdisco.program.named_files import file_hashes
from peerdisco.program.value_hash import ATOMS, encoded
from peerdisco.spec.remembered import KEY_BYTES

PLAIN_DEPTH_MAX = 8

_digests: WeakKeyDictionary[type, tuple[bytes, set[str]]] = WeakKeyDictionary()
"""The hash and the modules of each class when the process first met it; calls may change it."""


class Identity(NamedTuple):
    """A key, the versions on which it may depend, and the hashes of the files that it names."""

    key: bytes
    versions: dict[str, str]
    files: dict[str, str]


def key_of(arguments: tuple[Any, ...]) -> bytes:
    """Raises Unkeyable."""
    return identify(arguments).key


def identify(arguments: tuple[Any, ...]) -> Identity:
    """Raises Unkeyable."""
    if _is_plain(arguments, PLAIN_DEPTH_MAX):
        return Identity(blake3(encoded(arguments)).digest(KEY_BYTES), {}, {})
    found: _Graph
    try:
        found = _Tree(arguments, with_code=False)
    except Unkeyable:
        found = _Graph(arguments, with_code=False)
    return Identity(found.digest[:KEY_BYTES], found.versions(), file_hashes(found.paths))


def _is_plain(value: Any, depth: int) -> bool:
    kind = type(value)
    if kind not in (tuple, list, dict) or not depth:
        return kind in ATOMS
    parts = [*value, *value.values()] if kind is dict else value
    return ATOMS.issuperset(map(type, parts)) or all(_is_plain(one, depth - 1) for one in parts)


class _Graph(LastingFingerprint):
    """Functions and classes count with their code: two may have one name."""

    def _function(self, function: FunctionType) -> Iterator[Any]:
        found = LastingFingerprint(function)
        self.modules |= found.modules
        yield found.digest

    def _class(self, kind: type) -> Iterator[Any]:
        if kind not in _digests:
            found = LastingFingerprint(kind)
            _digests[kind] = found.digest, found.modules
        digest, modules = _digests[kind]
        self.modules |= modules
        yield digest


class _Tree(_Graph):
    """As for `==`, it does not count whether equal parts are one object. It refuses cycles."""

    def __init__(self, value: object, *, with_code: bool) -> None:
        self._entered: dict[int, None] = {}
        super().__init__(value, with_code=with_code)

    def _is_mutable(self, _value: Any) -> bool:
        return False

    def _parts(self, value: Any) -> Iterator[Any]:
        if id(value) in self._entered:  # else its hash would be known by now
            raise RecursionError("it is a part of itself")
        self._entered[id(value)] = None
        yield from super()._parts(value)

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        is_flat = ATOMS.issuperset(map(type, items))
        yield from (True, encoded(items)) if is_flat else (False, *items)
