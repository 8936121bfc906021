"""Memoization keys: hashes of a call's arguments that are the same in every process.

Stored results are looked up by these keys, so the key of given arguments must never change.
"""

from collections.abc import Iterator, Sequence
from types import FunctionType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from blake3 import blake3

from peerdisco.program.fingerprint import LastingFingerprint, Unkeyable
from peerdisco.program.named_files import file_hashes
from peerdisco.program.value_hash import ATOMS, encoded
from peerdisco.spec.calls.remembered import KEY_BYTES

PLAIN_DEPTH_MAX = 8

_digests: WeakKeyDictionary[type, tuple[bytes, set[str]]] = WeakKeyDictionary()
"""The hash and modules of each class when first seen, cached since calls may mutate the class."""


class Identity(NamedTuple):
    """A call's memoization key, with the library versions and file hashes of its arguments."""

    key: bytes
    versions: dict[str, str]
    files: dict[str, str]


def identify(arguments: tuple[Any, ...]) -> Identity:
    """Return the memoization key, library versions and file hashes of a call's arguments.

    Raises Unkeyable if the arguments cannot be hashed reproducibly.
    """
    if _is_plain(arguments, PLAIN_DEPTH_MAX):
        return Identity(blake3(encoded(arguments)).digest(KEY_BYTES), {}, {})
    fingerprint: _Graph
    try:
        fingerprint = _Tree(arguments, with_code=False)
    except Unkeyable:
        fingerprint = _Graph(arguments, with_code=False)
    return Identity(
        fingerprint.digest[:KEY_BYTES], fingerprint.versions(), file_hashes(fingerprint.paths)
    )


def _is_plain(value: Any, depth: int) -> bool:
    kind = type(value)
    if kind not in (tuple, list, dict) or not depth:
        return kind in ATOMS
    parts = [*value, *value.values()] if kind is dict else value
    return ATOMS.issuperset(map(type, parts)) or all(_is_plain(part, depth - 1) for part in parts)


class _Graph(LastingFingerprint):
    """An argument hash that includes the code of functions and classes, not just their names."""

    def _function_parts(self, function: FunctionType) -> Iterator[Any]:
        fingerprint = LastingFingerprint(function)
        self.modules |= fingerprint.modules
        yield fingerprint.digest

    def _class_parts(self, kind: type) -> Iterator[Any]:
        if kind not in _digests:
            fingerprint = LastingFingerprint(kind)
            _digests[kind] = fingerprint.digest, fingerprint.modules
        digest, modules = _digests[kind]
        self.modules |= modules
        yield digest


class _Tree(_Graph):
    """A hash of a call's arguments that ignores object identity, as `==` does.

    Values that contain a reference cycle are rejected.
    """

    def __init__(self, value: object, *, with_code: bool) -> None:
        self._entered: dict[int, None] = {}
        super().__init__(value, with_code=with_code)

    def _is_mutable(self, _value: Any) -> bool:
        return False

    def _parts(self, value: Any) -> Iterator[Any]:
        # A finished object would have a cached hash, so this is a cycle.
        if id(value) in self._entered:
            raise RecursionError("the value contains a reference to itself")
        self._entered[id(value)] = None
        yield from super()._parts(value)

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        is_flat = ATOMS.issuperset(map(type, items))
        yield from (True, encoded(items)) if is_flat else (False, *items)
