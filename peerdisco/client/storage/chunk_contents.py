"""Splits an input into the indivisible items that are grouped into chunks.

An item is a block of whole lines of text, a block of whole CSV rows, or a record from a reader.
Text is converted to UTF-8, and a missing final newline is added.
"""

import io
import pickle
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO

from peerdisco.client.errors import BadInput, PeerdiscoError
from peerdisco.client.storage.chunk_writers import (
    DiscoChunk,
    Format,
    RecordsChunk,
    TextChunk,
    Writer,
)
from peerdisco.client.storage.chunks import CHUNK_BYTES, LINE_BYTES_MAX, too_long
from peerdisco.client.storage.sources import UploadSource
from peerdisco.dataflow.formats import PLAIN, identify
from peerdisco.dataflow.reader_kinds import Dialect, needs_size
from peerdisco.dataflow.snapshot_records import deep_copy
from peerdisco.dataflow.texts import streams
from peerdisco.dataflow.texts.compression import DAMAGE_ERRORS
from peerdisco.dataflow.texts.csv_parts import BEGINNING_BYTES, Layout, is_table_name
from peerdisco.dataflow.texts.decoding import MARK_BYTES, utf8
from peerdisco.dataflow.texts.json_documents import is_document
from peerdisco.dataflow.texts.lines import FRAME_BYTES, FRAME_BYTES_MAX, START_BYTES_MAX
from peerdisco.dataflow.texts.streams import LongLine, blocks_of_lines
from peerdisco.util import call_reader
from peerdisco_common.plural import plural

RECORD_BYTES_MAX = FRAME_BYTES_MAX - FRAME_BYTES

type Reader = Callable[..., Iterable[Any]]
"""A function that yields the records of a file, like a `map_reader`.

It receives a binary file, the file's size (0 if unknown), its name, and optionally None for params.
"""

type MakeWriter = Callable[[BinaryIO, int], Writer]
"""A function that starts a chunk, given the chunk's file and the number of earlier chunks."""
type Contents = tuple[Iterator[Any], MakeWriter]
"""The indivisible items of an input, and the function that creates a writer for each chunk."""

TEXT_READERS: dict[str, dict[str, Any]] = {
    "csv": {"rows": True},
    "tsv": {"rows": True, "dialect": Dialect("\t", quoting=False)},
    "lines": {"rows": False},
}
"""The `Chunking` options for each reader that can be selected by name."""

_JSON = re.compile(r"\.json(\.[a-z0-9]{1,4})?$", re.IGNORECASE)
COUNT_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Chunking:
    """The options for splitting inputs into chunks.

    Attributes:
        reader: A function that yields the input's records, or None for text.
        chunk_bytes: A chunk ends with the first record that reaches this size; in Disco's format,
            the compressed size counts.
        record_bytes_max: A longer record is an error.
        encoding: The encoding of the text. Default: UTF-8, or as a byte order mark says.
        rows: Whether the text is a table, whose rows may have several lines; None decides by the
            file's name.
        dialect: The CSV dialect of a table, as far as it is known.
        for_job: Whether the chunks are the input of one job, which reads lines, not rows, and
            reports invalid UTF-8 itself.
        former: Whether to chunk exactly as the first release did, to recognise its stored chunks.
        is_raw: Whether lines are kept as raw bytes, even after a byte order mark.
        is_growing: Whether the first chunks of an input are smaller; see `chunk_sizes`.
    """

    format: Format = Format.ZSTD
    reader: Reader | None = None
    chunk_bytes: int = CHUNK_BYTES
    record_bytes_max: int = LINE_BYTES_MAX
    encoding: str | None = None
    rows: bool | None = None
    dialect: Dialect | None = None
    for_job: bool = False
    former: bool = False
    is_raw: bool = False
    is_growing: bool = False

    def __post_init__(self) -> None:
        if self.reader is not None and self.format is Format.PLAIN:
            raise BadInput(
                "a reader yields records, not lines, so the plain format cannot store them: use "
                "the format zstd or disco"
            )
        if self.chunk_bytes < 1 or not 1 <= self.record_bytes_max <= RECORD_BYTES_MAX:
            raise BadInput(
                "the chunk size must be at least 1 byte, and the record size 1 to "
                f"{RECORD_BYTES_MAX}"
            )
        try:
            "".encode(self.encoding or "utf-8")
        except LookupError:
            raise BadInput(
                f"unknown text encoding {self.encoding!r}: use one that Python supports, "
                "such as 'latin-1'"
            ) from None

    @property
    def block_bytes(self) -> int:
        return min(FRAME_BYTES, self.chunk_bytes)

    def has_rows(self, source: UploadSource) -> bool:
        """Return True if an input is a CSV table, which must be split only between rows."""
        is_text = self.reader is None and not self.for_job
        is_table = is_text and is_table_name(source.blob_name)
        return is_table if self.rows is None else self.rows


def parse_chunking(
    form: str, reader: Reader | str | None, size: int, record_max: int, encoding: str | None
) -> Chunking:
    """Build a `Chunking` from the arguments of `DDFS.chunk`.

    Raises BadInput if they are invalid.
    """
    if not isinstance(reader, str):
        return Chunking(Format.of(form), reader, size, record_max, encoding)
    if reader not in TEXT_READERS:
        raise BadInput(
            f"invalid reader {reader!r}: use 'csv', 'tsv', 'lines' or a function "
            "(MODULE:FUNCTION in a shell)"
        )
    return Chunking(Format.of(form), None, size, record_max, encoding, **TEXT_READERS[reader])


def split_contents(
    source: UploadSource, file: BinaryIO, chunking: Chunking, warnings: TextWarnings
) -> Contents:
    """Split an input into the indivisible items from which chunks are built.

    `file` contains the input's text. If a reader function is set, `file` is what that reader
    receives.
    """
    if chunking.reader is not None:
        file, size = _open_for_reader(source, file, chunking, warnings)
        records = _read_records(chunking.reader, file, size, source, chunking.record_bytes_max)
        if chunking.format is Format.ZSTD:
            return records, lambda chunk, _: RecordsChunk(chunk)
        return ([record] for record, _ in records), _disco_writer_factory(chunking)
    if chunking.has_rows(source):
        return _split_rows(source, file, chunking, warnings)
    if not (chunking.former or chunking.is_raw):
        file = utf8(
            file, chunking.encoding, name=source.name, warn=partial(warnings.add, source.name)
        )
    return split_lines(source, file, chunking, warnings)


def split_lines(
    source: UploadSource, text: BinaryIO, chunking: Chunking, warnings: TextWarnings, start: int = 0
) -> Contents:
    """Split a UTF-8 text into blocks of lines; `start` is its offset in the input."""
    limit = chunking.record_bytes_max
    size = chunking.block_bytes
    blocks = line_blocks(text, source.name, limit, start, size)
    if not (chunking.former or chunking.is_raw):
        blocks = _add_final_newline(warnings.warn_of_zeros(blocks, source.name))
    if not chunking.for_job:
        blocks = warnings.check_utf8(blocks, source.name, start, source.path)
    if start <= MARK_BYTES:
        blocks = warnings.keep_sample(blocks, source.name)
    if chunking.format is Format.DISCO:
        return ([line] for block in blocks for line in io.BytesIO(block)), _disco_writer_factory(
            chunking
        )
    return blocks, lambda chunk, _: TextChunk(chunk, chunking.format)


def line_blocks(
    file: BinaryIO, name: str, limit: int, start: int = 0, size: int = FRAME_BYTES
) -> Iterator[bytes]:
    """Like `blocks_of_lines`, but raise BadInput for a line over `limit` bytes.

    `start` is the offset of the text within the input, for the error message.
    """
    try:
        yield from blocks_of_lines(file, limit, size)
    except LongLine as line:
        raise too_long(name, f"the line at byte {start + line.offset}", limit) from None


def _split_rows(
    source: UploadSource, file: BinaryIO, chunking: Chunking, warnings: TextWarnings
) -> Contents:
    """Split a table into blocks of rows; later chunks also store the table's header."""
    text = utf8(file, chunking.encoding, name=source.name, warn=partial(warnings.add, source.name))
    sample, text = streams.peek(text, START_BYTES_MAX)
    inherited = streams.beginning_of(file)
    if source.part is not None and source.part.first > 1 and not inherited:
        raise BadInput(
            f"{source.part}{source.blob_name}: this part of a table was stored without the "
            "header. Chunk the original file, or all its parts together and in order; if the "
            "table has no header, use `--reader lines` (reader='lines')"
        )
    layout = Layout(inherited or sample, chunking.dialect or Dialect())
    blocks = warnings.check_utf8(
        _add_final_newline(_row_blocks(layout, text, source, chunking)), source.name
    )
    first = next(blocks, b"")
    blocks = chain([first] if first else [], blocks)
    beginning = inherited or layout.beginning(first)

    def begin(chunk: BinaryIO, number: int) -> Writer:
        if chunking.format is Format.ZSTD:
            # A header that is too long to be stored with each part keeps the table whole.
            is_only = not (layout.header_end or inherited)
            known = beginning if number or inherited else b""
            return TextChunk(chunk, chunking.format, known, is_only=is_only)
        if number:
            warnings.add(
                source.name,
                f"{source.name}: only its first chunk has the header, because the chunks "
                f"are {chunking.format}. To read the others by column, name the columns "
                "(`csv_reader` with header=[...]), or use the format zstd",
            )
        is_disco = chunking.format is Format.DISCO
        return (
            _disco_writer_factory(chunking)(chunk, number)
            if is_disco
            else TextChunk(chunk, chunking.format)
        )

    return map(io.BytesIO, blocks) if chunking.format is Format.DISCO else blocks, begin


def _row_blocks(
    layout: Layout, text: BinaryIO, source: UploadSource, chunking: Chunking
) -> Iterator[bytes]:
    name = source.name
    limit = chunking.record_bytes_max
    try:
        yield from layout.blocks(text, limit, chunking.block_bytes)
    except LongLine as row:
        remedy = (
            "pass quoting=False"
            if chunking.for_job
            else (
                "use `--reader tsv` (reader='tsv') if it is tab-separated, "
                "else `--reader lines` (reader='lines')"
            )
        )
        raise BadInput(
            f"{name}: the row at byte {row.offset} exceeds {limit} bytes; it may contain "
            f"an unclosed quote. If quotes have no special meaning in this file, {remedy}"
        ) from None


def _add_final_newline(blocks: Iterator[bytes]) -> Iterator[bytes]:
    """Add a newline to the last line if it has none, because another file may follow."""
    return (block if block.endswith(b"\n") else block + b"\n" for block in blocks)


def _disco_writer_factory(chunking: Chunking) -> MakeWriter:
    return lambda chunk, _: DiscoChunk(chunk, chunking.chunk_bytes)


def _open_for_reader(
    source: UploadSource, file: BinaryIO, chunking: Chunking, warnings: TextWarnings
) -> tuple[BinaryIO, int]:
    """Prepare an input file for a reader function, and return the file and its size.

    The file is decoded if an encoding is set. The size is 0 if it was not measured.
    """
    form, file = identify(file)
    converted: Callable[[BinaryIO], BinaryIO] = lambda text: text  # noqa: E731 - replaced below
    if chunking.encoding is not None and form is PLAIN:
        converted = partial(
            utf8,
            encoding=chunking.encoding,
            name=source.name,
            warn=partial(warnings.add, source.name),
        )
    size = 0
    if source.path is not None and file.seekable() and needs_size(chunking.reader):
        text = converted(file)
        size = file.seek(0, io.SEEK_END) if text is file else streams.measure_size(text)
        file.seek(0)
    return converted(file), size


def _read_records(
    reader: Reader, file: BinaryIO, size: int, source: UploadSource, limit: int
) -> Iterator[tuple[Any, int]]:
    """Yield a reader's records with their sizes."""
    number = 0
    try:
        for record in call_reader(reader, file, size, source.name, None):
            length = _record_size(record)
            if length > limit:
                break
            yield deep_copy(record), length  # the reader may change it before it is written
            number += 1
        else:
            return
    except (PeerdiscoError, OSError, *DAMAGE_ERRORS):
        raise
    except Exception as error:
        raise BadInput(
            f"{source.name}: the reader failed after {plural(number, 'record')}: "
            f"{type(error).__name__}: {error}"
        ) from error
    where = f"record {number + 1}, which ends at or before byte {file.tell()},"
    raise too_long(source.name, where, limit)


def _record_size(record: object) -> int:
    if isinstance(record, bytes):
        return len(record)
    if isinstance(record, str):
        return len(record.encode("utf-8", "surrogatepass"))
    try:
        return len(pickle.dumps(record, 5))
    except Exception:  # the writer has a fallback, and reports the error if that fails too
        return 0


class TextWarnings:
    """Collects warnings about text inputs from all threads, to be issued after the upload."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._messages: dict[str, str] = {}
        """The name of the input that each message is about."""
        self._samples: dict[str, bytes] = {}
        self._first: dict[str, tuple[int, int, Path | None]] = {}

    def add(self, name: str, message: str) -> None:
        self._messages[message] = name

    def list_inputs(self) -> set[str]:
        """Return the names of the inputs that have caused a warning."""
        return {*self._messages.values(), *self._first}

    def check_split(self, source: UploadSource, chunking: Chunking) -> None:
        """Warn if a table or a JSON document was split into chunks as if it were plain lines."""
        if chunking.rows is not None or chunking.reader or chunking.has_rows(source):
            return
        sample = self._samples.get(source.name, b"")
        if _JSON.search(source.blob_name) and is_document(sample):
            self.add(
                source.name,
                f"{source.name} looks like one JSON document, which datasets cannot read from "
                "chunks. Store it whole with `ddfs push`, or confirm with `--reader lines` "
                "(reader='lines')",
            )
        elif Layout(sample, Dialect()).is_table():
            self.add(
                source.name,
                f"{source.name} looks like a table, but only its first chunk has the header. Store "
                "it with `--reader csv` (reader='csv'), or with `--reader lines` if it is not a "
                "table",
            )

    def keep_sample(self, blocks: Iterator[bytes], name: str) -> Iterator[bytes]:
        """Yield the blocks unchanged, and keep the start of the first block for `check_split`."""
        for block in blocks:
            self._samples.setdefault(name, block[:BEGINNING_BYTES])
            yield block

    def warn_of_zeros(self, blocks: Iterator[bytes], name: str) -> Iterator[bytes]:
        """Yield the blocks unchanged, and warn if the first block contains NUL bytes.

        Such bytes suggest that the text is UTF-16.
        """
        for number, block in enumerate(blocks):
            if not number and b"\0" in block:
                self.add(
                    name,
                    f"{name} contains zero bytes. If it is UTF-16 text without a byte "
                    "order mark, specify the encoding (`--encoding utf-16-le`, "
                    "encoding='utf-16-le')",
                )
            yield block

    def check_utf8(
        self, blocks: Iterator[bytes], name: str, start: int = 0, path: Path | None = None
    ) -> Iterator[bytes]:
        """Yield the blocks unchanged, and record a warning for the first line of invalid UTF-8.

        `start` is the offset of the blocks in the file at `path`. Earlier lines count towards the
        line number.
        """
        newlines = 0
        for block in blocks:
            try:
                if not block.isascii():
                    block.decode()
            except UnicodeDecodeError as error:
                line = newlines + block.count(b"\n", 0, error.start) + 1
                with self._lock:
                    position = (start, line, path)
                    self._first[name] = min(self._first.get(name, position), position)
                yield block
                yield from blocks
                return
            newlines += block.count(b"\n")
            yield block

    def messages(self) -> list[str]:
        not_utf8 = [
            f"{name}: line {_lines_before(path, start) + line} is not valid UTF-8. Its "
            "bytes are stored unchanged, and jobs read invalid ones as \\xNN. If the "
            "text has another encoding, specify it (`--encoding latin-1`, "
            "encoding='latin-1')"
            for name, (start, line, path) in sorted(self._first.items())
        ]
        return [*self._messages, *not_utf8]


def _lines_before(path: Path | None, stop: int) -> int:
    if path is None:
        return 0
    newlines = 0
    with path.open("rb") as file:
        while stop and (block := file.read(min(stop, COUNT_BYTES))):
            newlines += block.count(b"\n")
            stop -= len(block)
    return newlines
