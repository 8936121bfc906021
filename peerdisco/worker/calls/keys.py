"""The key under which a result is remembered: a hash of the arguments, the same in every process.

Stored results are found by it, so it must never change for the same arguments.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import FunctionType
from typing import Any

from blake3 import blake3

from peerdisco.program.fingerprint import LastingFingerprint
from peerdisco.program.value_hash import ATOMS, encoded
from peerdisco.spec.remembered import KEY_BYTES

PLAIN_DEPTH_MAX = 8


def key_of(arguments: tuple[Any, ...]) -> bytes:
    """Raises Unkeyable."""
    if _is_plain(arguments, PLAIN_DEPTH_MAX):
        return blake3(encoded(arguments)).digest(KEY_BYTES)
    return _Arguments(arguments, with_code=False).digest[:KEY_BYTES]


def _is_plain(value: Any, depth: int) -> bool:
    kind = type(value)
    if kind not in (tuple, list, dict) or not depth:
        return kind in ATOMS
    parts = [*value, *value.values()] if kind is dict else value
    return ATOMS.issuperset(map(type, parts)) or all(_is_plain(one, depth - 1) for one in parts)


class _Arguments(LastingFingerprint):
    """Classes count by their names, and functions by their code."""

    def _function(self, function: FunctionType) -> Iterator[Any]:
        yield LastingFingerprint(function).digest
