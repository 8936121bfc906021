"""Computes the decompressed size of an Arrow stream without decompressing it.

Arrow allocates what a buffer claims to need, and pyarrow does not show these claims. So they are
looked up here, by the numbers of the fields in `Message.fbs` of Arrow's format.
"""

import struct
from typing import Any

from pyarrow import ipc

_HEADER_OF_MESSAGE = 2
_DATA_OF_DICTIONARY = 1
_BUFFERS_OF_BATCH, _COMPRESSION_OF_BATCH = 2, 3
_BUFFER = struct.Struct("<QQ")
"""A buffer's offset in the body of an Arrow message, and its length."""


def decompressed_bytes(stream: Any) -> int:
    """Return the total size that a stream's compressed buffers will have after decompression.

    Raises ValueError and the exceptions of Arrow for a malformed stream.
    """
    try:
        return sum(map(_declared_size, ipc.MessageReader.open_stream(stream)))
    except struct.error as error:
        raise ValueError(
            "an Arrow table is damaged: one of its buffers points outside of its data"
        ) from error


def _declared_size(message: Any) -> int:
    if message.metadata_version != ipc.MetadataVersion.V5:  # V4 marks compression differently
        raise ValueError("a table is in an unsupported version of Arrow's format")
    if message.type not in ("record batch", "dictionary"):
        return 0
    data = memoryview(message.metadata)
    batch = _field(data, _read_integer("<I", data, 0), _HEADER_OF_MESSAGE)
    if batch and message.type == "dictionary":
        batch = _field(data, batch, _DATA_OF_DICTIONARY)
    if not batch or not _field(data, batch, _COMPRESSION_OF_BATCH):
        return 0
    buffers = _field(data, batch, _BUFFERS_OF_BATCH)
    end = buffers + 4 + _BUFFER.size * _read_integer("<I", data, buffers)
    body = memoryview(message.body or b"")
    # Each buffer begins with its decompressed size, or with -1 if it is not compressed.
    places = _BUFFER.iter_unpack(bytes(data[buffers + 4 : end]))  # a view may crash: gh-77894
    return sum(max(0, _read_integer("<q", body, place)) for place, length in places if length)


def _field(data: memoryview, table: int, number: int) -> int:
    """Return the offset that a flatbuffer's field points to; 0 if the field is absent."""
    fields = table - _read_integer("<i", data, table)
    entry = 4 + 2 * number
    offset = (
        _read_integer("<H", data, fields + entry)
        if entry < _read_integer("<H", data, fields)
        else 0
    )
    return table + offset + _read_integer("<I", data, table + offset) if offset else 0


def _read_integer(form: str, data: memoryview, place: int) -> int:
    return int(struct.unpack(form, data[place : place + struct.calcsize(form)])[0])
