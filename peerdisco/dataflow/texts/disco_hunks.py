"""Writes the compressed blocks (*hunks*) of Disco's record format.

`dataflow/disco_stream.py` describes the format, and reads it.

Nothing here unpickles, so a daemon may use it to serve a text to Disco's own client.
"""

import struct
import zlib
from collections.abc import Iterator
from typing import BinaryIO

VERSION = 128 + 1
HEAD = struct.Struct("<BBIQ")
"""Version, whether it is compressed, CRC-32 of the uncompressed bytes, stored size."""
ZLIB_LEVEL = 2
TEXT_BYTES = 1 << 17
"""The bytes of text in each hunk of `hunks_of_text`, which take a few milliseconds."""


def hunk(pickles: bytes) -> bytes:
    """Compress concatenated pickles into one hunk. An empty hunk marks the end of a stream."""
    stored = zlib.compress(pickles, ZLIB_LEVEL)
    return HEAD.pack(VERSION, 1, zlib.crc32(pickles), len(stored)) + stored


def pickled_line(line: bytes) -> bytes:
    """Encode a line as the pickle of a Python 2 string."""
    return b"T" + struct.pack("<i", len(line)) + line + b"."


def hunks_of_text(text: BinaryIO) -> Iterator[bytes]:
    """Encode the lines of a text as the hunks of one Disco stream."""
    while lines := text.readlines(TEXT_BYTES):
        yield hunk(b"".join(map(pickled_line, lines)))
    yield hunk(b"")
