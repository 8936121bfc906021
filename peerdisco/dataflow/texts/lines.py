"""Text chunks: the format of compressed lines, on disk and on the wire.

A chunk is a series of zstd frames of about a MiB of whole lines each, every one with its size and
a checksum, so that any part can be read without what is before it. It is also a file of the zstd
seekable format (a table of the frames is at its end), which every zstd tool decompresses.

    head   16 bytes  a skippable frame that says what this is: MAGIC
    start            a skippable frame with the beginning of the file, in later chunks of a table
    frames           zstd level 1, at most FRAME_BYTES_MAX each
    table            a skippable frame: sizes of all frames, then their number and SEEKABLE

The head distinguishes a chunk from a user's own `.zst` file, which `cat` leaves unchanged. Records
that are not lines use `record_stream.py`.
"""

import io
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from compression import zstd
from itertools import accumulate
from typing import BinaryIO

from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.texts.streams import BlockStream
from peerdisco.dataflow.texts.zstd_frames import (
    CHECKED,
    NOTE_BYTES_MAX,
    decompress_frame,
    read_frames,
)
from peerdisco_common.range_file import RangeFile, ReadAt, reading_at

SKIPPABLE_START, SKIPPABLE_HEAD, SKIPPABLE_TABLE = 0x184D2A5C, 0x184D2A5D, 0x184D2A5E
SEEKABLE = 0x8F92EAB1
MAGIC = struct.pack("<II", SKIPPABLE_HEAD, 8) + b"pdlines\x01"
FRAME_BYTES = 1 << 20
"""A frame ends with the first line that reaches this size."""
FRAME_BYTES_MAX = 1 << 30
"""The maximum size of a frame, and so of a line."""
FRAMES_MAX = 1 << 22
START_BYTES_MAX = NOTE_BYTES_MAX

_START = struct.pack("<I", SKIPPABLE_START)
_ENTRY = struct.Struct("<II")
_FOOTER = struct.Struct("<IBI")


class LinesWriter:
    """Writes one chunk; `size` counts its bytes of text.

    For a later chunk of a CSV file, `beginning` is the start of that file, at most START_BYTES_MAX,
    for readers that need its header. It is not part of the text.
    """

    def __init__(self, file: BinaryIO, beginning: bytes = b"") -> None:
        assert len(beginning) <= START_BYTES_MAX
        self._file = file
        self._compressor = zstd.ZstdCompressor(options=CHECKED)
        self._table = [(file.write(MAGIC), 0)]
        if beginning:
            head = struct.pack("<II", SKIPPABLE_START, len(beginning))
            self._table.append((file.write(head + beginning), 0))
        self.size = 0

    def write(self, lines: bytes) -> None:
        """Append whole lines as one frame."""
        assert len(lines) <= FRAME_BYTES_MAX
        stored = self._compressor.compress(lines, zstd.ZstdCompressor.FLUSH_FRAME)
        self._table.append((self._file.write(stored), len(lines)))
        self.size += len(lines)

    def close(self) -> None:
        """Finish the chunk by writing the index of its frames. The file stays open."""
        entries = b"".join(_ENTRY.pack(*entry) for entry in self._table)
        footer = _FOOTER.pack(len(self._table), 0, SEEKABLE)
        head = struct.pack("<II", SKIPPABLE_TABLE, len(entries) + len(footer))
        self._file.write(head + entries + footer)


class Frames:
    """The index of a chunk's frames, for random access to its text. Raises CorruptRecords.

    Args:
        read_at: Reads a range of the chunk; returns less only at its end.
        end: The size of the chunk.

    Attributes:
        size: Bytes of text.
        beginning: The start of the CSV file, in a later chunk of one; otherwise empty.
    """

    def __init__(self, read_at: ReadAt, end: int) -> None:
        self._read_at = read_at
        stored, text = _read_table(self._read, end)
        may_be = len(text) > 1 and text[1] == 0 and stored[1] <= 8 + START_BYTES_MAX
        note = self._read(stored[0], stored[1]) if may_be else b""
        self.beginning = note[8:] if note.startswith(_START) else b""
        self._stored = [0, *accumulate(stored)]
        self._text = [0, *accumulate(text)]
        self.size = self._text[-1]

    def text(self, start: int, stop: int) -> tuple[int, bytes]:
        """Return the offset and the text of the frames that overlap the range `start` to `stop`."""
        first = bisect_right(self._text, start) - 1
        last = max(first + 1, bisect_left(self._text, min(stop, self.size)))
        place = self._stored[first]
        data = memoryview(self._read(place, self._stored[last] - place))
        parts = []
        for number in range(first, last):
            begin, end = (self._stored[each] - place for each in (number, number + 1))
            parts.append(self._decompress(number, data[begin:end]))
        return self._text[first], parts[0] if len(parts) == 1 else b"".join(parts)

    def _read(self, start: int, size: int) -> bytes:
        data = self._read_at(start, size) if start >= 0 else b""
        if len(data) != size:
            raise CorruptRecords("the compressed text is truncated")
        return data

    def _decompress(self, number: int, stored: memoryview) -> bytes:
        size = self._text[number + 1] - self._text[number]
        try:
            if zstd.get_frame_info(stored).decompressed_size != size:
                raise CorruptRecords("the compressed text is damaged: its frame index is invalid")
            return decompress_frame(stored, size)
        except zstd.ZstdError as error:
            raise CorruptRecords(f"the compressed text is damaged: {error}") from None


class LinesFile(RangeFile):
    """The text of a seekable chunk as a seekable file. Closing it closes the chunk.

    With `header_of`, a later chunk of a CSV file starts with that file's header, for readers that
    are unaware of chunks. Raises CorruptRecords, at once or when the damaged part is read.
    """

    def __init__(self, file: BinaryIO, header_of: Callable[[bytes], bytes] | None = None) -> None:
        self._file = file
        self._frames = Frames(reading_at(file), file.seek(0, io.SEEK_END))
        beginning = self._frames.beginning
        self._header = header_of(beginning) if header_of and beginning else b""
        self.size = len(self._header) + self._frames.size
        self._begin = 0
        self._text = b""

    @property
    def beginning(self) -> bytes:
        """The start of the original CSV file, as it was passed to `LinesWriter`.

        It is empty if the header is repeated in the chunk's text.
        """
        return b"" if self._header else self._frames.beginning

    def read_at(self, offset: int, size: int) -> bytes | memoryview:
        """Return up to `size` bytes of text at an offset, without crossing the end of a frame."""
        if offset >= self.size or not size:
            return b""
        if not self._begin <= offset < self._begin + len(self._text):
            header = len(self._header)
            if offset < header:
                self._begin, self._text = 0, self._header
            else:
                begin, self._text = self._frames.text(offset - header, offset - header + 1)
                self._begin = header + begin
        return memoryview(self._text)[offset - self._begin :][:size]

    def close(self) -> None:
        self._file.close()
        super().close()


def seekable_text(file: BinaryIO, header_of: Callable[[bytes], bytes] | None = None) -> BinaryIO:
    """Open the text of a seekable chunk as a buffered, seekable file. Raises CorruptRecords.

    With `header_of`, a later chunk of a CSV file starts with that file's header.
    """
    return io.BufferedReader(LinesFile(file, header_of), FRAME_BYTES)


class LinesStream(BlockStream):
    """The text of a chunk as a sequential file. Closing it closes the chunk.

    `beginning` is known after the first read. Raises CorruptRecords, also at the end of a truncated
    chunk.
    """

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(self._read(file))
        self._file = file

    def close(self) -> None:
        self._file.close()
        super().close()

    def _read(self, file: BinaryIO) -> Iterator[bytes]:
        """Yield the text of each frame, and check that the table of frames comes last."""
        ended = False
        for magic, content in read_frames(file):
            if ended:
                raise CorruptRecords(
                    "the compressed text is damaged: unexpected data after its frame index"
                )
            ended = magic == SKIPPABLE_TABLE
            if magic == SKIPPABLE_START:
                self.beginning = content
            elif not magic and content:
                yield content
        if not ended:
            raise CorruptRecords(
                "the compressed text is truncated: the frame index at its end is missing"
            )


def _read_table(read: ReadAt, end: int) -> tuple[list[int], list[int]]:
    """Read the index at the end of a chunk, which lists each frame's stored size and text size."""
    start = end - _FOOTER.size
    frames, flags, magic = _FOOTER.unpack(read(start, _FOOTER.size))
    if magic != SEEKABLE or flags or not 0 < frames <= FRAMES_MAX:
        raise CorruptRecords(
            "the compressed text is damaged or truncated: the frame index at its end is missing"
        )
    start -= frames * _ENTRY.size
    entries = list(_ENTRY.iter_unpack(read(start, frames * _ENTRY.size)))
    stored = [entry[0] for entry in entries]
    text = [entry[1] for entry in entries]
    if sum(stored) != start - 8 or text[0] or max(text) > FRAME_BYTES_MAX:
        raise CorruptRecords("the compressed text is damaged: its frame index is invalid")
    return stored, text
