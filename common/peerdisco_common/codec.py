"""The format of messages on the wire and on disk: frozen Structs as CBOR arrays.

Fields are appended with a default and never reordered. `encode` and `decode` are the only way in
and out, and the only error is `BadMessage`.
"""

from __future__ import annotations

from typing import IO, NoReturn, TypeVar

import cbor2
import msgspec

T = TypeVar("T")


class BadMessage(ValueError):
    """Bytes do not decode to the expected message. Nothing was changed."""


class Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=False):
    """Base of every message; unknown trailing fields of a newer version are ignored."""


def encode(message: object) -> bytes:
    """The CBOR bytes of a message."""
    return cbor2.dumps(msgspec.to_builtins(message, builtin_types=(bytes,)))


def array_head(items: int) -> bytes:
    """What precedes the encoded items of a list, or fields of a message, to encode it in pieces."""
    length = cbor2.dumps(items)
    return bytes([length[0] | 0x80]) + length[1:]  # major type 4 instead of 0 (RFC 8949, 3.1)


def decode(data: bytes | IO[bytes], kind: type[T]) -> T:
    """Decode CBOR as a message of the given kind. Raises BadMessage."""
    return convert(load(data), kind)


def load(data: bytes | IO[bytes]) -> object:
    """Decode CBOR into plain Python values. Raises BadMessage."""
    try:
        if isinstance(data, bytes):
            return cbor2.loads(data, semantic_decoders=_REFERENCES)
        return cbor2.load(data, semantic_decoders=_REFERENCES)
    except (cbor2.CBORDecodeError, ValueError, RecursionError) as error:
        raise BadMessage(f"invalid CBOR: {error}") from None


def _refuse_reference(*_: object) -> NoReturn:
    raise ValueError("references to other values are not supported")


_REFERENCES = dict.fromkeys((25, 29), _refuse_reference)
"""CBOR's back-reference tags, refused because they can expand a megabyte to many gigabytes."""


def convert(value: object, kind: type[T]) -> T:
    """Convert plain Python values to a message of the given kind. Raises BadMessage."""
    try:
        return msgspec.convert(value, kind, builtin_types=(bytes,))
    except (msgspec.ValidationError, ValueError, RecursionError) as error:
        raise BadMessage(f"invalid {getattr(kind, '__name__', kind)}: {error}") from None
