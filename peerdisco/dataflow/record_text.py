"""Presents a file whose records are lines as plain text, for callers that read bytes.

Records of any other kind raise NoText. `formats.py` supplies the records, batch by batch.
"""

import io
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import NoText, UnsafeRecord
from peerdisco.dataflow.texts.streams import join_blocks, peek
from peerdisco_common.range_file import ReadAt

type ReadBatches = Callable[[BinaryIO], Iterable[Iterator[Any]]]
"""Yields the records of each batch in a file, and reads no further than that batch."""


def record_text(batches: ReadBatches, file: BinaryIO) -> BinaryIO:
    """Open the text of a file's records. Reading it raises NoText and CorruptRecords."""
    return join_blocks(filter(None, _texts(batches(file))))


class RecordTextIndex:
    """Random access to the text of line records; the file is read once in full to index it.

    Args:
        batches: Reads the file's format.
        header_bytes: The length of the header that precedes the first batch.
        file: Positioned at its start.
        read_at: Reads any range of the same file.

    Attributes:
        size: Bytes of text.

    Raises NoText and CorruptRecords.
    """

    def __init__(
        self, batches: ReadBatches, header_bytes: int, file: BinaryIO, read_at: ReadAt
    ) -> None:
        self._batches = batches
        self._read_at = read_at
        head, file = peek(file)
        self._header = head[:header_bytes]
        self._stored, self._text = [header_bytes], [0]
        for text in _texts(batches(file)):
            self._stored.append(file.tell())
            self._text.append(self._text[-1] + len(text))
        self.size = self._text[-1]

    def text(self, start: int, stop: int) -> tuple[int, bytes]:
        """Return the offset and the text of the batches that overlap `start` to `stop`."""
        first = bisect_right(self._text, start) - 1
        last = max(first + 1, bisect_left(self._text, min(stop, self.size)))
        offset = self._stored[first]
        data = self._header + self._read_at(offset, self._stored[last] - offset)
        # The range has no end mark, so stop before the reader looks for one.
        texts = islice(_texts(self._batches(io.BytesIO(data))), last - first)
        return self._text[first], b"".join(texts)


def _texts(batches: Iterable[Iterator[Any]]) -> Iterator[bytes]:
    is_terminated = True
    try:
        for records in batches:
            lines = []
            for record in records:
                # Only the last line may lack its newline; other records would run together.
                if not is_terminated:
                    raise NoText
                lines.append(_line(record))
                is_terminated = lines[-1].endswith(b"\n")
            yield b"".join(lines)
    except UnsafeRecord:
        raise NoText from None


def _line(record: object) -> bytes:
    """Return the bytes of a line record, which may be a key with the value None. Raises NoText."""
    match record:
        case (str() | bytes() as line, None) | (str() | bytes() as line):
            try:
                return line if isinstance(line, bytes) else line.encode(errors="surrogateescape")
            except UnicodeEncodeError:
                pass
    raise NoText
