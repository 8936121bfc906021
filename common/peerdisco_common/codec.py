"""Encodes messages for the network and the disk. A message is a frozen Struct, sent as CBOR.

A message is encoded as an array, so its fields are identified by position. To stay compatible with
other releases, add new fields only at the end, give them a default, and never reorder fields.
Decoding invalid data always raises `BadMessage`.
"""

import struct
from typing import IO, NoReturn

import cbor2
import msgspec

LENGTH = struct.Struct(">I")


class BadMessage(ValueError):
    """The bytes are not a valid encoding of the expected message."""


class Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=False):
    """The base class of messages. Extra trailing fields from a newer release are ignored."""


def encode(message: object) -> bytes:
    """Encode a message as CBOR."""
    return cbor2.dumps(msgspec.to_builtins(message, builtin_types=(bytes,)))


def array_head(items: int) -> bytes:
    """Return the CBOR header of an array, so that a list or message can be encoded in pieces."""
    length = cbor2.dumps(items)
    return bytes([length[0] | 0x80]) + length[1:]  # major type 4 instead of 0 (RFC 8949, 3.1)


def encode_frame(message: object) -> bytes:
    """Encode a message, and prefix it with its `LENGTH`."""
    data = encode(message)
    return LENGTH.pack(len(data)) + data


def decode[T](data: bytes | IO[bytes], kind: type[T]) -> T:
    """Decode CBOR as a message of the type `kind`.

    Raises BadMessage if the data is not valid CBOR, or does not match the type.
    """
    return convert(load(data), kind)


def decode_or[T](data: bytes | None, kind: type[T], default: T) -> T:
    """Like `decode`, but return `default` if the data is missing or invalid."""
    try:
        return decode(data, kind) if data else default
    except BadMessage:
        return default


def load(data: bytes | IO[bytes]) -> object:
    """Decode CBOR into plain Python values.

    Raises BadMessage if the data is not valid CBOR.
    """
    try:
        if isinstance(data, bytes):
            return cbor2.loads(data, semantic_decoders=_REFERENCES)
        return cbor2.load(data, semantic_decoders=_REFERENCES)
    except (cbor2.CBORDecodeError, ValueError, RecursionError) as error:
        raise BadMessage(f"invalid CBOR: {error}") from None


def _refuse_reference(*_: object) -> NoReturn:
    raise ValueError("the encoded message refers to other values, which is not supported")


_REFERENCES = dict.fromkeys((25, 29), _refuse_reference)
"""CBOR's back-reference tags, refused because they can expand a megabyte to many gigabytes."""


def convert[T](value: object, kind: type[T]) -> T:
    """Convert plain Python values to a message of the type `kind`.

    Raises BadMessage if the values do not match the type.
    """
    try:
        return msgspec.convert(value, kind, builtin_types=(bytes,))
    except (msgspec.ValidationError, ValueError, RecursionError) as error:
        raise BadMessage(f"invalid {getattr(kind, '__name__', kind)}: {error}") from None
