"""The classes that write each chunk format. They are used by `chunking.py`.

- `zstd`: compressed text (`dataflow/texts/lines.py`), or a reader's records as a record stream
  (`dataflow/record_stream.py`).
- `plain`: the text as it is; not possible with a reader's records.
- `disco`: Disco's own stream, of either (`dataflow/disco_stream.py`).

Jobs, `cat` and chunking itself recognise them by their first bytes (`dataflow/formats.py`).
"""

import enum
from collections.abc import Iterable
from typing import Any, BinaryIO, Protocol

from peerdisco.client.errors import BadInput
from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.disco_stream import HUNK_BYTES, DiscoWriter
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.runs import bare
from peerdisco.dataflow.texts.lines import LinesWriter

BATCH_RECORDS = 4096


class Format(enum.StrEnum):
    """The format in which chunks are written."""

    ZSTD = "zstd"
    PLAIN = "plain"
    DISCO = "disco"

    @classmethod
    def of(cls, name: str) -> Format:
        try:
            return cls(name)
        except ValueError:
            raise BadInput(f"invalid chunk format {name!r}: use {', '.join(cls)}") from None


class Writer(Protocol):
    """Writes one chunk."""

    @property
    def size(self) -> int:
        """The number of bytes written so far that count towards the chunk's size limit."""

    def write(self, item: Any, /) -> int:
        """Append an indivisible item, and return the number of lines or records in it."""

    def close(self) -> None:
        """Finish writing the chunk, without closing the file."""


class TextChunk:
    """Writes a chunk of whole lines, either compressed or plain.

    If `is_only` is set, the chunk has no size limit.
    """

    def __init__(
        self, file: BinaryIO, form: Format, beginning: bytes = b"", *, is_only: bool = False
    ) -> None:
        self._is_only = is_only
        self._file = file
        self._lines = LinesWriter(file, beginning) if form is Format.ZSTD else None
        self.size = 0

    def write(self, block: bytes, /) -> int:
        self.size += 0 if self._is_only else len(block)
        if self._lines is None:
            self._file.write(block)
        else:
            self._lines.write(block)
        return block.count(b"\n") + (not block.endswith(b"\n"))

    def close(self) -> None:
        if self._lines is not None:
            self._lines.close()


class DiscoChunk:
    """Writes a chunk of records in Disco's format. As in Disco, `size` is the compressed size."""

    def __init__(self, file: BinaryIO, chunk_bytes: int) -> None:
        self._writer = DiscoWriter(file, min(HUNK_BYTES, chunk_bytes))

    @property
    def size(self) -> int:
        return self._writer.size

    def write(self, records: Iterable[Any], /) -> int:
        number = 0
        for number, record in enumerate(records, 1):  # noqa: B007 - it is the count
            self._writer.write(record)
        return number

    def close(self) -> None:
        self._writer.close()


class RecordsChunk:
    """Writes a chunk from `(record, size)` items.

    Pairs and other records go in separate batches.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._writer = RecordWriter(file)
        self._records: list[Any] = []
        self._are_pairs = False
        self.size = 0

    def write(self, item: tuple[Any, int], /) -> int:
        record, size = item
        is_pair = type(record) is tuple and len(record) == 2
        if is_pair != self._are_pairs or len(self._records) >= BATCH_RECORDS:
            self._flush()
            self._are_pairs = is_pair
        self._records.append(record)
        self.size += size
        return 1

    def close(self) -> None:
        self._flush()
        self._writer.finish()

    def _flush(self) -> None:
        records = self._records
        self._records = []
        self._writer.write(Batch(*columns(records), None) if self._are_pairs else bare(records))
