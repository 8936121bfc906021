"""The text in a chunk of any format, for those who read texts and not records.

What kind of chunk it is shows at its beginning. A compressed text is decompressed. A stream of
records, Disco's or ours, is the lines that its records are; one whose records are anything else is
no text, which raises NoText instead of passing for one. Any other file is a text as it is.
"""

from __future__ import annotations

import io
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, BinaryIO

from peerdisco.dataflow.batches import read_batches
from peerdisco.dataflow.disco_stream import is_disco_stream, read_hunks
from peerdisco.dataflow.errors import NoText, UnsafeRecord
from peerdisco.dataflow.record_stream import MAGIC, is_record_stream
from peerdisco.dataflow.runs import expand
from peerdisco.dataflow.texts import compression, lines
from peerdisco.dataflow.texts.streams import buffered, joined, rewound

HEAD_BYTES = compression.HEAD_BYTES
"""This many bytes at the start of a file identify its format."""


def text_in(file: BinaryIO) -> BinaryIO:
    """The text in a file that is read once, from where it stands to its end.

    Raises NoText and CorruptRecords, when the part is read that is to blame.
    """
    head = file.read(HEAD_BYTES)
    if lines.is_lines(head):
        return buffered(lines.LinesStream(file, head))
    whole = rewound(head, file)
    return joined(filter(None, _texts(head, whole))) if is_records(head) else whole


def is_records(head: bytes) -> bool:
    """Whether a file that begins with these bytes (16 or more) is a stream of records."""
    return is_record_stream(head) or is_disco_stream(head)


class RecordsText:
    """Where the text of each batch or hunk of a stream is, for reading any part of it.

    No table tells that, as it does of a compressed text, so the stream is read once to its end.

    Args:
        file: The stream, at its beginning.
        read_at: Reads so many bytes of it at a place.

    Attributes:
        size: Bytes of text.

    Raises NoText and CorruptRecords.
    """

    def __init__(self, file: BinaryIO, read_at: lines.ReadAt) -> None:
        self._read_at = read_at
        head = file.read(HEAD_BYTES)
        self._head = head[: len(MAGIC)] if is_record_stream(head) else b""
        whole = rewound(head, file)
        self._stored, self._text = [len(self._head)], [0]
        for text in _texts(head, whole):
            self._stored.append(whole.tell())
            self._text.append(self._text[-1] + len(text))
        self.size = self._text[-1]

    def text(self, start: int, stop: int) -> tuple[int, bytes]:
        """The text of all batches that hold a part of that range, and where it begins."""
        first = bisect_right(self._text, start) - 1
        last = max(first + 1, bisect_left(self._text, min(stop, self.size)))
        place = self._stored[first]
        data = self._head + self._read_at(place, self._stored[last] - place)
        # No more than these: the end mark, which would tell of all records, is not among them.
        texts = islice(_texts(data[:HEAD_BYTES], io.BytesIO(data)), last - first)
        return self._text[first], b"".join(texts)


def _texts(head: bytes, file: BinaryIO) -> Iterator[bytes]:
    """The text of each batch or hunk of a stream that begins like this."""
    groups: Iterable[Iterator[Any]] = (
        map(expand, read_batches(file, trusted=False))
        if is_record_stream(head)
        else read_hunks(file, trusted=False, line=bytes)
    )
    is_whole = True
    try:
        for records in groups:
            found = []
            for record in records:
                # Only the last line may lack its end: words without one would run together.
                if not is_whole:
                    raise NoText
                found.append(_line(record))
                is_whole = found[-1].endswith(b"\n")
            yield b"".join(found)
    except UnsafeRecord:
        raise NoText from None


def _line(record: object) -> bytes:
    """Records of a reader that are no pairs became keys without a value."""
    match record:
        case (str() | bytes() as line, None) | (str() | bytes() as line):
            try:
                return line if isinstance(line, bytes) else line.encode(errors="surrogateescape")
            except UnicodeEncodeError:
                pass
    raise NoText
