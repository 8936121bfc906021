"""A *parcel*: a function, a class or a large value that is pickled once for all items that use it.

    pickle    protocol 5; its persistent ids refer to further parcels, or `Member`s of them
    buffers   the contents of large arrays, aligned, so that a worker can map them
    trailer   CBOR
    4 bytes   length of the trailer

It is named by the hash of these bytes. A small one is in the block of its items, a large one is a
blob. Next: `packing.py`, which decides what becomes one.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from blake3 import blake3
from msgspec.structs import replace

from peerdisco.program.files import Package
from peerdisco_common.codec import Message, decode, encode

BLOB_BYTES_MIN = 256 << 10
"""A smaller parcel is in each block that needs it, and is never taken out of another parcel."""

KEY_BYTES = 16
ALIGNMENT = 64
"""The alignment of buffers: enough for the vector instructions of any processor."""

VALUE = "value"
"""A parcel's pickle is a dictionary, which has the value under this key, and perhaps extras."""

Part = bytes | memoryview

Reference = tuple[bytes, int, int]
"""The parcel's key, its `Role`, and a number that tells apart equal objects."""

Member = tuple[tuple[Reference, ...], int]
"""An object within a parcel: the references that lead to it, and its index in the memo."""

ROOT = -1
"""The index that stands for a parcel's value itself."""

Alias = list[Any]
"""A persistent id that tells a process to use an object that it already has.

    [object, (label, name, version), ...]    also a variable of the program, as a default may be
    [function, version]                      without state: a process has one
    [function, (NO_LABEL, name, version)]    with state: a copy, unless the called function has it
"""

Table = dict[bytes, bytes | str]
"""Parcels by their keys: the bytes of a small one, and the URL of a blob."""

_LENGTH = struct.Struct("<I")


class Role(enum.IntFlag):
    """What kind of value is in a parcel."""

    DEFINITION = 1
    """A function, a class or a module. A process loads it once."""
    ARRAY = 2
    """An array, a table or a text, whose parts no other object refers to."""
    COMPOSITE = 4
    """Any other object."""
    SHARED = 8
    """The snapshot of `peerdisco.shared`; its pickle is no dictionary."""
    ARGUMENT = 16
    """With DEFINITION, marks a function or class that is an argument of the call.

    The call gets its own copy of such a function; such a class's attributes take precedence.
    """


class Trailer(Message, frozen=True, array_like=True):
    """The end of a parcel. Its first three fields are those of `jobpack.Payload`.

    Attributes:
        buffers: The offset and the size of each buffer.
        versions, tied: The `Findings` about the program's variables; see `program/survey.py`.
    """

    modules: tuple[str, ...] = ()
    sources: bytes = b""
    packages: tuple[Package, ...] = ()
    pickle_bytes: int = 0
    buffers: tuple[tuple[int, int], ...] = ()
    versions: dict[str, dict[str, bytes]] | None = None
    tied: tuple[tuple[str, str], ...] = ()

    def views(self, content: memoryview) -> list[memoryview]:
        return [content[offset : offset + size] for offset, size in self.buffers]


@dataclass(slots=True, eq=False, weakref_slot=True)
class Parcel:
    """A parcel that a client has made.

    Attributes:
        parts: The parcel's bytes. Until it `is_copied`, some may be views of the program's memory.
        needs: The parcels that it refers to.
    """

    key: bytes
    size: int
    parts: Sequence[Part]
    needs: Sequence[Parcel]
    is_copied: bool = False

    @classmethod
    def of(
        cls,
        pickle: Sequence[Part],
        buffers: Iterable[memoryview],
        trailer: Trailer,
        needs: Sequence[Parcel],
    ) -> Parcel:
        """The parcel with this content, which is not copied."""
        parts = list(pickle)
        size = pickle_bytes = sum(map(len, parts))
        extents = []
        for buffer in buffers:
            padding = bytes(-size % ALIGNMENT)
            parts += padding, buffer
            extents.append((size + len(padding), len(buffer)))
            size += len(padding) + len(buffer)
        end = encode(replace(trailer, pickle_bytes=pickle_bytes, buffers=tuple(extents)))
        parts.append(end + _LENGTH.pack(len(end)))
        parcel = cls(key_of(parts), size + len(parts[-1]), parts, needs)
        return parcel.copied() if parcel.size < BLOB_BYTES_MIN else parcel

    def copied(self) -> Parcel:
        """Copy the bytes, so that the program can no longer change them, and return `self`."""
        if not self.is_copied:
            self.parts, self.is_copied = [b"".join(self.parts)], True
        return self


@dataclass(slots=True, eq=False)
class Loaded:
    """A parcel or an item that is unpickled.

    Attributes:
        named: The value, and extras that must stay alive.
        inner: The parcels that it refers to.
        memo: The memo of its unpickler, for `Member`s.
    """

    named: Any = None
    inner: dict[Reference, Loaded] = field(default_factory=dict)
    memo: Any = None

    def object_for(self, given: Any, load: Callable[[Reference], Loaded]) -> Any:
        """Resolve a `Reference` or a `Member` in this pickle, loading each parcel only once."""
        (reference, *way), index = ((given,), ROOT) if len(given) == 3 else given
        if (parcel := self.inner.get(reference)) is None:
            parcel = self.inner[reference] = load(reference)
        for step in way:
            parcel = parcel.inner[step]
        if index == ROOT:
            return parcel.named[VALUE]
        if not isinstance(parcel.memo, dict):
            parcel.memo = parcel.memo.copy()
        return parcel.memo[index]


def key_of(parts: Iterable[Part]) -> bytes:
    """The key of a parcel with these bytes."""
    digest = blake3()
    for part in parts:
        digest.update(part)
    return digest.digest(KEY_BYTES)


def with_needs(parcels: Iterable[Parcel]) -> Iterator[Parcel]:
    """The given parcels and all that they refer to; some may come twice."""
    for parcel in parcels:
        yield from with_needs(parcel.needs)
        yield parcel


def trailer_of(content: Any) -> Trailer:
    """Read the trailer from a parcel's bytes."""
    end = len(content) - _LENGTH.size
    (length,) = _LENGTH.unpack_from(content, end)
    return decode(bytes(content[end - length : end]), Trailer)
