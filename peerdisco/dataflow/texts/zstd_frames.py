"""Reads any zstd file in bounded memory, including the skippable frames that `zstd.open` hides.

A `.warc.zst` file may begin with a skippable frame that holds the dictionary of the later frames.
"""

import io
import struct
from collections.abc import Iterator
from compression import zstd
from typing import BinaryIO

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
CHECKED: dict[int, int] = {
    zstd.CompressionParameter.compression_level: 1,
    zstd.CompressionParameter.checksum_flag: 1,
}
"""The options for fast compression with a checksum."""

_DICTIONARY_FRAME = 0x184D2A5D
"""Text chunks use this number too, but UTF-8 cannot start with the magic of a dictionary."""
_DICTIONARY_MAGIC = b"\x37\xa4\x30\xec"
_HEADER_BYTES_MAX = 18
_STORED_BYTES = 1 << 15
"""How much to read at a time. What follows a frame is copied, and a file may have many frames."""
_TEXT_BYTES_MAX = 1 << 17
_OPTIONS: dict[int, int] = {
    zstd.DecompressionParameter.window_log_max: WINDOW_BYTES_MAX.bit_length() - 1
}


def is_zstd(head: bytes) -> bool:
    """Return True if a file starts with an ordinary or a skippable zstd frame."""
    return head.startswith(MAGIC) or (head[1:4] == b"\x2a\x4d\x18" and head[0] >> 4 == 5)


def decompress_frame(stored: bytes | memoryview, size_max: int) -> bytes:
    """Decompress one frame. Raises ZstdError if it is damaged, or larger than `size_max`."""
    decompressor = zstd.ZstdDecompressor()
    data = decompressor.decompress(stored, size_max + 1)
    if not decompressor.eof or len(data) > size_max:
        raise zstd.ZstdError("a frame is truncated or too large")
    return data


def read_frames(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """Yield the contents of a zstd file as (magic number, bytes) pairs.

    The number is 0 for a piece of text. For a skippable frame, it is the frame's magic number.

    Content of more than NOTE_BYTES_MAX is left out.

    Raises CorruptRecords, also at the end of a truncated file, and UnreadableKind.
    """
    source = _Source(file)
    dictionary = None
    while source.peek(1):
        (number,) = struct.unpack("<I", source.peek(4).ljust(4, b"\0"))
        if number & ~0xF == SKIPPABLE:
            (size,) = struct.unpack("<4xI", source.read(8))
            if number == _DICTIONARY_FRAME and source.peek(4)[:size] in (MAGIC, _DICTIONARY_MAGIC):
                dictionary = _read_dictionary(source, size)
            else:
                yield number, source.read(size) if size <= NOTE_BYTES_MAX else source.skip(size)
        elif source.peek(4) == MAGIC:
            for text in _read_frame(source, dictionary):
                yield 0, text
        else:
            source.read(4)  # Fewer bytes may be the start of a frame.
            raise CorruptRecords("the compressed text is damaged: unexpected data after a frame")


class _Source:
    """A file that may return short reads, and the bytes that were read ahead from it."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.ahead = bytearray()

    def peek(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end of the file."""
        while len(self.ahead) < size and (part := self._file.read(_STORED_BYTES)):
            self.ahead += part
        return bytes(self.ahead[:size])

    def read(self, size: int) -> bytes:
        if len(data := self.peek(size)) < size:
            raise CorruptRecords("the compressed text is truncated")
        del self.ahead[:size]
        return data

    def skip(self, size: int) -> bytes:
        while size:
            size -= len(self.read(min(size, NOTE_BYTES_MAX)))
        return b""


def _read_dictionary(source: _Source, size: int) -> zstd.ZstdDict:
    """Read a dictionary of `size` bytes, which may itself be compressed."""
    too_large = UnreadableKind(
        f"the file's zstd dictionary exceeds the limit of {DICTIONARY_BYTES_MAX >> 20} MiB. "
        "Compress the file with a smaller dictionary"
    )
    if size > DICTIONARY_BYTES_MAX:
        raise too_large
    stored = source.read(size)
    pieces = _read_frame(_Source(io.BytesIO(stored)), None) if is_zstd(stored) else [stored]
    content = bytearray()
    for piece in pieces:
        content += piece
        if len(content) > DICTIONARY_BYTES_MAX:
            raise too_large
    # "Raw" only skips a check. Content without the magic number still serves as a dictionary.
    return zstd.ZstdDict(content.ljust(8, b"\0"), is_raw=True)


def _read_frame(source: _Source, dictionary: zstd.ZstdDict | None) -> Iterator[bytes]:
    try:
        # A file that ends within the header is found to be truncated below.
        _check_header(source.peek(_HEADER_BYTES_MAX).ljust(_HEADER_BYTES_MAX, b"\0"), dictionary)
        decompressor = zstd.ZstdDecompressor(dictionary, _OPTIONS)
        while not decompressor.eof:
            stored = source.read(len(source.ahead) or 1) if decompressor.needs_input else b""
            if text := decompressor.decompress(stored, _TEXT_BYTES_MAX):
                yield text
    except zstd.ZstdError as error:
        raise CorruptRecords(f"the compressed text is damaged: {error}") from None
    source.ahead[:0] = decompressor.unused_data


def _check_header(head: bytes, dictionary: zstd.ZstdDict | None) -> None:
    """Explain why a frame cannot be read. The library does not report its window (RFC 8878)."""
    frame = zstd.get_frame_info(head)
    is_one_segment = head[4] & 0x20
    window = frame.decompressed_size if is_one_segment else (8 + head[5] % 8) << (7 + head[5] // 8)
    if window and window > WINDOW_BYTES_MAX:
        raise UnreadableKind(
            f"decompressing the file takes {window >> 20} MiB of memory; the limit is "
            f"{WINDOW_BYTES_MAX >> 20} MiB. Compress it with `zstd "
            f"--long={WINDOW_BYTES_MAX.bit_length() - 1}` or without --long"
        )
    if frame.dictionary_id and dictionary is None:
        raise CorruptRecords(
            "the compressed text needs a zstd dictionary that the file does not contain "
            "(`zstd -d -D DICTIONARY` decompresses it), or it is damaged"
        )
