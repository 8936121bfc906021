"""Reads any zstd file one block at a time, in bounded memory.

A block holds at most 128 KiB of text, however well it compresses.

The library returns all the output of its input at once, and accepts truncated frames. So frames are
parsed here (RFC 8878, 3.1.1), and their blocks are decompressed one at a time.

A `.warc.zst` file may begin with a skippable frame that holds the dictionary of the later frames.
"""

import io
import struct
from collections.abc import Iterator
from typing import BinaryIO

import zstandard

from peerdisco.dataflow.errors import CorruptRecords, UnreadableKind

MAGIC = b"\x28\xb5\x2f\xfd"
SKIPPABLE = 0x184D2A50
"""The first of the 16 magic numbers of skippable frames, which hold metadata."""
WINDOW_BYTES_MAX = 1 << 28
"""The maximum window size; a decompressor keeps its window in memory."""
NOTE_BYTES_MAX = 1 << 16
"""The content of a larger skippable frame is ignored."""
DICTIONARY_BYTES_MAX = 1 << 25
"""The maximum size of an embedded dictionary, both as stored and as decompressed."""

_DICTIONARY_FRAME = 0x184D2A5D
"""Text chunks use this number too, but UTF-8 cannot start with the magic of a dictionary."""
_DICTIONARY_MAGIC = b"\x37\xa4\x30\xec"
_RUN = 1
"""The kind of block that holds a single byte, to be repeated."""
_CHECKSUM_BYTES = 4


def is_zstd(head: bytes) -> bool:
    """Return True if a file starts with an ordinary or a skippable zstd frame."""
    return head.startswith(MAGIC) or (head[1:4] == b"\x2a\x4d\x18" and head[0] >> 4 == 5)


def read_frames(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """Yield the contents of a zstd file as (magic number, bytes) pairs.

    The number is 0 for a piece of text. For a skippable frame, it is the frame's magic number.

    Content of more than NOTE_BYTES_MAX is left out.

    Raises CorruptRecords, also at the end of a truncated file, and UnreadableKind.
    """
    dictionary = None
    while magic := file.read(4):
        magic += _read(file, 4 - len(magic))
        (number,) = struct.unpack("<I", magic)
        if number & ~0xF == SKIPPABLE:
            (size,) = struct.unpack("<I", _read(file, 4))
            start = _read(file, min(size, len(MAGIC)))
            rest = size - len(start)
            if number == _DICTIONARY_FRAME and start in (MAGIC, _DICTIONARY_MAGIC):
                dictionary = _read_dictionary(file, start, rest)
            else:
                note = start + _read(file, rest) if size <= NOTE_BYTES_MAX else _skip(file, rest)
                yield number, note
        elif magic == MAGIC:
            for text in _read_frame(file, dictionary):
                yield 0, text
        else:
            raise CorruptRecords("the compressed text is damaged: unexpected data after a frame")


def _read_dictionary(file: BinaryIO, start: bytes, rest: int) -> zstandard.ZstdCompressionDict:
    """Read the `rest` of a dictionary that begins with `start`, and may itself be compressed."""
    too_large = UnreadableKind(
        f"the file's zstd dictionary exceeds the limit of {DICTIONARY_BYTES_MAX >> 20} MiB. "
        "Compress the file with a smaller dictionary"
    )
    if len(start) + rest > DICTIONARY_BYTES_MAX:
        raise too_large
    stored = _read(file, rest)
    content = bytearray()
    for piece in _read_frame(io.BytesIO(stored), None) if start == MAGIC else [start, stored]:
        content += piece
        if len(content) > DICTIONARY_BYTES_MAX:
            raise too_large
    return zstandard.ZstdCompressionDict(bytes(content))


def _read_frame(
    file: BinaryIO, dictionary: zstandard.ZstdCompressionDict | None
) -> Iterator[bytes]:
    head = MAGIC + _read(file, 2)
    head += _read(file, zstandard.frame_header_size(head) - len(head))
    try:
        frame = zstandard.get_frame_parameters(head)
        if frame.window_size > WINDOW_BYTES_MAX:
            raise UnreadableKind(
                f"decompressing the file takes {frame.window_size >> 20} MiB of memory; the limit "
                f"is {WINDOW_BYTES_MAX >> 20} MiB. Compress it with `zstd "
                f"--long={WINDOW_BYTES_MAX.bit_length() - 1}` or without --long"
            )
        if frame.dict_id and dictionary is None:
            raise CorruptRecords(
                "the compressed text needs a zstd dictionary that the file does not contain "
                "(`zstd -d -D DICTIONARY` decompresses it), or it is damaged"
            )
        decompressor = zstandard.ZstdDecompressor(dictionary, WINDOW_BYTES_MAX).decompressobj()
        decompressor.decompress(head)
        is_last = False
        while not is_last:
            block = _read(file, 3)
            bits = int.from_bytes(block, "little")
            is_last, kind, size = bool(bits & 1), bits >> 1 & 3, bits >> 3
            block += _read(file, 1 if kind == _RUN else size)
            if is_last and frame.has_checksum:
                block += _read(file, _CHECKSUM_BYTES)
            if text := decompressor.decompress(block):
                yield text
    except zstandard.ZstdError as error:
        raise CorruptRecords(f"the compressed text is damaged: {error}") from None
    if not decompressor.eof:
        raise CorruptRecords("the compressed text is damaged: a frame has a wrong length")


def _read(file: BinaryIO, size: int) -> bytes:
    """Read exactly `size` bytes, even from a file that returns short reads."""
    data = file.read(size)
    while len(data) < size:
        part = file.read(size - len(data))
        if not part:
            raise CorruptRecords("the compressed text is truncated")
        data += part
    return data


def _skip(file: BinaryIO, size: int) -> bytes:
    while size:
        size -= len(_read(file, min(size, NOTE_BYTES_MAX)))
    return b""
