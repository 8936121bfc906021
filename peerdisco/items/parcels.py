"""The format of a *parcel*: an object that is pickled once for all the items that use it.

A parcel contains a function, a class or a large value, in this layout:

    pickle    protocol 5; its persistent IDs refer to other parcels, or to objects in them
    buffers   the contents of large arrays, aligned so that a worker can memory-map them
    trailer   metadata, encoded as CBOR
    4 bytes   the length of the trailer

A parcel's key is the hash of these bytes. A small parcel is stored in the block of its items, and a
large parcel is stored as a blob. `packing.py` decides which objects become parcels.
"""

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
"""The minimum size of a shared object that is stored as a blob.

A smaller one is copied into each block that needs it, and is never split out of another parcel.
"""

KEY_BYTES = 16
ALIGNMENT = 64
"""The alignment of buffers: enough for the vector instructions of any processor."""

VALUE = "value"
"""The key of the main value in the dictionary that a parcel's pickle contains."""

Part = bytes | memoryview

Reference = tuple[bytes, int, int]
"""A persistent ID for a parcel: its hash, its `Role`, and a number to tell equal objects apart."""

type Member = tuple[tuple[Reference, ...], int]
"""A persistent ID for an object inside a parcel: the path of references, and its memo index."""

ROOT = -1
"""The special memo index that refers to a parcel's top-level value."""

type Alias = list[Any]
"""A persistent ID that tells a worker process to reuse an object that it has already loaded.

It has three forms:

- `[object, (label, name, version), ...]`: the object is also a variable of the user's program, as a
  default argument can be.
- `[function, version]`: a stateless function, of which each process keeps one copy.
- `[function, (NO_LABEL, name, version)]`: a stateful function, which is copied unless the called
  function already refers to it.
"""

Table = dict[bytes, bytes | str]
"""Maps the hash of each shared object to its bytes, or to a blob URL if it is large."""

_LENGTH = struct.Struct("<I")


class Role(enum.IntFlag):
    """The kind of value in a separate pickle, which determines how workers load and cache it."""

    DEFINITION = 1
    """A function, a class or a module. A process loads it once."""
    ARRAY = 2
    """An array, table or string whose parts no other object refers to."""
    COMPOSITE = 4
    """Any other object, such as a list or an instance, whose parts may be referenced elsewhere."""
    SHARED = 8
    """A value from `peerdisco.shared`. Its pickle is not wrapped in a dictionary."""
    ARGUMENT = 16
    """Combined with DEFINITION, marks a function or class that is passed as an argument.

    Each call receives its own copy of such a function. For a class, the attributes sent with the
    call take precedence.
    """


class Trailer(Message, frozen=True, array_like=True):
    """The metadata stored at the end of a separately pickled object (a parcel).

    The first three fields have the same meaning as in `jobpack.Payload`.

    Attributes:
        buffers: The offset and size of each out-of-band buffer.
        versions, tied: The result of scanning the user's variables. See `program/survey.py`.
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
    """An object that is pickled once, identified by its hash, and shared by many calls.

    Attributes:
        parts: The serialized bytes. Until `is_copied` is set, some parts may be views of the user's
            live objects.
        needs: The other parcels that this parcel refers to.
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
        """Assemble a parcel from a pickle and its buffers, without copying large data."""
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
        """Replace this pickle's buffers with an immutable copy, and return `self`.

        The buffers may share memory with the user's objects, which the program could modify later.
        """
        if not self.is_copied:
            self.parts = [b"".join(self.parts)]
            self.is_copied = True
        return self


@dataclass(slots=True, eq=False)
class Loaded:
    """An unpickled item or shared object, with the state needed to resolve references into it.

    Attributes:
        named: A dictionary with the value, and any other objects that must stay alive.
        inner: The loaded parcels that the pickle refers to.
        memo: The unpickler's memo, used to look up objects inside the value.
    """

    named: Any = None
    inner: dict[Reference, Loaded] = field(default_factory=dict)
    memo: Any = None

    def object_for(self, persistent_id: Any, load: Callable[[Reference], Loaded]) -> Any:
        """Return the object for a persistent ID, loading each referenced pickle only once."""
        if len(persistent_id) == 3:  # A `Reference` means the parcel's top-level value.
            persistent_id = (persistent_id,), ROOT
        (reference, *path), index = persistent_id
        parcel = self.inner.get(reference)
        if parcel is None:
            parcel = self.inner[reference] = load(reference)
        for step in path:
            parcel = parcel.inner[step]
        if index == ROOT:
            return parcel.named[VALUE]
        if not isinstance(parcel.memo, dict):
            parcel.memo = parcel.memo.copy()
        return parcel.memo[index]


def key_of(parts: Iterable[Part]) -> bytes:
    """Return the BLAKE3 content hash of the concatenated parts."""
    digest = blake3()
    for part in parts:
        digest.update(part)
    return digest.digest(KEY_BYTES)


def with_dependencies(parcels: Iterable[Parcel]) -> Iterator[Parcel]:
    """Yield the given shared pickles and all that they depend on, possibly with repeats."""
    for parcel in parcels:
        yield from with_dependencies(parcel.needs)
        yield parcel


def trailer_of(content: Any) -> Trailer:
    """Decode the metadata at the end of a serialized shared object (a parcel)."""
    end = len(content) - _LENGTH.size
    (length,) = _LENGTH.unpack_from(content, end)
    return decode(bytes(content[end - length : end]), Trailer)
