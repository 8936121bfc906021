"""The registry of file formats, which says how to detect and read each format.

Reading any file starts with `identify` or `detect`, which return a `FileFormat`. To add a format,
write its module and add an entry to `FORMATS`.

All compression methods share one entry. `texts/compression.py` tells them apart, and daemons use it
too. Text encodings are handled by `texts/decoding.py`.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Any, BinaryIO, NoReturn, Protocol

from peerdisco.dataflow import disco_stream, netstrings, record_stream
from peerdisco.dataflow.batches import read_batches
from peerdisco.dataflow.columns import ColumnOrder
from peerdisco.dataflow.errors import CorruptRecords, UnreadableKind
from peerdisco.dataflow.record_text import ReadBatches, RecordTextIndex, record_text
from peerdisco.dataflow.remembered import read_run
from peerdisco.dataflow.runs import expand
from peerdisco.dataflow.texts import compression, decoding, disco_hunks, lines
from peerdisco.dataflow.texts.streams import READ_BYTES, buffered, join_blocks, peek
from peerdisco.spec.calls import remembered
from peerdisco_common.range_file import ReadAt


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """How to read a file. A format ignores the options that do not apply to it.

    Attributes:
        name: For errors and warnings.
        trusted: Whether unpickling a record may run code.
        placeholders: Whether an untrusted object becomes a placeholder instead of an error.
        raw: Whether lines are bytes, exactly as stored.
        terminated: Whether the last line of a text gets an end if it has none, unless `raw`.
        encoding: None for UTF-8, or whatever a byte order mark says.
        warn: Receives a warning about the first byte that does not decode.
        archives: Whether an unsupported archive is returned unchanged instead of refused.
        random_access: Whether the text of a text chunk must be seekable. The file must be, too.
        header_of: With `random_access`: extracts the CSV header that a later chunk repeats.
        order: Shared by files whose tables are read as one sequence of pairs.
    """

    name: str = ""
    trusted: bool = False
    placeholders: bool = False
    raw: bool = False
    terminated: bool = False
    encoding: str | None = None
    warn: decoding.Warn | None = None
    archives: bool = False
    random_access: bool = False
    header_of: Callable[[bytes], bytes] | None = None
    order: ColumnOrder | None = None


class TextIndex(Protocol):
    """Random access to the text of a chunk, which has `size` bytes."""

    size: int

    def text(self, start: int, stop: int) -> tuple[int, bytes]:
        """Return a piece of the text that covers at least the range from `start` to `stop`.

        The result is the piece's offset and its bytes.
        """


type OpenFile = Callable[[], AbstractContextManager[Any]]


@dataclass(frozen=True, slots=True, eq=False)
class FileFormat:
    """How to detect and read one file format. The functions receive a file positioned at its start.

    Attributes:
        magic: The bytes with which every such file starts.
        check: A further test of the first bytes and the name, if `magic` is not enough.
        records: Reads what a map function gets: records, or the lines of a text.
        text: Opens the text. Reading it raises NoText if the records are not lines.
        index: Builds a chunk's `TextIndex` from an opener, a reader of ranges and the size.
        has_records: Whether it stores records rather than a text.
        is_compressed: Whether it stores a compressed text, which readers get decompressed.
    """

    records: Callable[[BinaryIO, ReadOptions], Iterator[Any]]
    text: Callable[[BinaryIO, ReadOptions], BinaryIO]
    magic: bytes = b""
    check: Callable[[bytes, str], bool] | None = None
    index: Callable[[OpenFile, ReadAt, int], TextIndex] | None = None
    has_records: bool = False
    is_compressed: bool = False

    @property
    def is_chunk(self) -> bool:
        """Whether this is a format in which jobs and `ddfs chunk` store data.

        Users expect to see the decoded content of such a file.
        """
        return self.index is not None

    def matches(self, head: bytes, name: str = "") -> bool:
        """Return True if a file that starts with `head` (HEAD_BYTES bytes) has this format."""
        return head.startswith(self.magic) and (self.check is None or self.check(head, name))


def detect(head: bytes, name: str = "") -> FileFormat:
    """Return the format of a file, given its first HEAD_BYTES bytes. The fallback is PLAIN."""
    return next((form for form in FORMATS if form.matches(head, name)), PLAIN)


def identify(file: BinaryIO, name: str = "") -> tuple[FileFormat, BinaryIO]:
    """Detect a file's format, and return the format and a file object.

    Continue reading from the returned file object, which is at the original position.
    """
    head, file = peek(file)
    return detect(head, name), file


def identify_content(file: BinaryIO, name: str = "") -> tuple[FileFormat, BinaryIO]:
    """Like `identify`, but look inside a compressed file. Raises UnreadableKind."""
    form, file = identify(file, name)
    return _content(file, name) if form is COMPRESSED else (form, file)


def text_of(file: BinaryIO, name: str = "") -> BinaryIO:
    """Open the text in a file of any format. Raises UnreadableKind, NoText and CorruptRecords."""
    form, file = identify_content(file, name)
    return form.text(file, ReadOptions(name=name))


def detect_chunk(head: bytes) -> FileFormat:
    """Return the format of a file that must be a chunk or a job result, given its first bytes.

    A format is returned even for a truncated or corrupt file, so that its reader reports the error.
    """
    for form in FORMATS:
        if form.is_chunk and form.magic.startswith(head[: len(form.magic)]):
            return form
    return NETSTRINGS if NETSTRINGS.matches(head) else RECORD_STREAM


def _stream_records(file: BinaryIO, options: ReadOptions) -> Iterator[Any]:
    batches = read_batches(
        file, trusted=options.trusted, placeholders=options.placeholders, order=options.order
    )
    return chain.from_iterable(map(expand, batches))


def _stream_batches(file: BinaryIO) -> Iterator[Iterator[Any]]:
    return map(expand, read_batches(file, trusted=False))


def _remembered_batches(file: BinaryIO) -> Iterator[Iterator[Any]]:
    yield read_run(file, trusted=False)


def _disco_records(file: BinaryIO, options: ReadOptions) -> Iterator[Any]:
    decode = decoding.line_decoder(options.encoding, name=options.name, warn=options.warn)
    line: disco_stream.DecodeLine = bytes if options.raw else decode
    return disco_stream.read_disco(
        file, trusted=options.trusted, placeholders=options.placeholders, line=line
    )


def _disco_batches(file: BinaryIO) -> Iterator[Iterator[Any]]:
    return disco_stream.read_hunks(file, trusted=False, line=bytes)


def _record_index(
    batches: ReadBatches, header_bytes: int, open_file: OpenFile, read_at: ReadAt, _size: int
) -> TextIndex:
    with open_file() as file:
        return RecordTextIndex(batches, header_bytes, file, read_at)


def _lines(text: BinaryIO, options: ReadOptions, *, stored: bool = False) -> Iterator[Any]:
    if options.raw:
        return iter(text)
    return decoding.lines(
        text,
        options.encoding,
        name=options.name,
        warn=options.warn,
        stored=stored,
        terminated=options.terminated,
    )


def _chunk_text(file: BinaryIO, options: ReadOptions) -> BinaryIO:
    if options.random_access:
        return lines.seekable_text(file, options.header_of)
    return buffered(lines.LinesStream(file))


def _decompress(file: BinaryIO, options: ReadOptions) -> BinaryIO:
    with _errors_naming(options.name):
        return compression.open_decompressed(*peek(file), options.name, archives=options.archives)


def _decompressed_records(file: BinaryIO, options: ReadOptions) -> Iterator[Any]:
    form, content = _content(file, options.name)
    return form.records(content, options)


def _content(file: BinaryIO, name: str) -> tuple[FileFormat, BinaryIO]:
    return identify(join_blocks(_blocks(_decompress(file, ReadOptions(name=name)), name)))


def _blocks(text: BinaryIO, name: str) -> Iterator[bytes]:
    with _errors_naming(name):
        yield from iter(partial(text.read, READ_BYTES), b"")


@contextmanager
def _errors_naming(name: str) -> Iterator[None]:
    """Add the file's name to the error for a damaged or unsupported file."""
    try:
        yield
    except UnreadableKind as error:
        raise UnreadableKind(f"{name}: {error}") from error
    except Exception as error:
        if not compression.is_damage(error):
            raise
        raise CorruptRecords(f"{name} is damaged or truncated: {error}") from error


def _format_needing_reader(what: str, magic: bytes, reader: str) -> FileFormat:
    def refuse(_file: BinaryIO, options: ReadOptions) -> NoReturn:
        raise UnreadableKind(
            f"{options.name or 'a file'}: it is {what}, not a text file. To read it in a job, "
            f"pass map_reader={reader}. To store it in the cluster, use `peerdisco ddfs push`"
        )

    return FileFormat(refuse, refuse, magic, check=lambda head, _: not compression.is_text(head))


RECORD_STREAM = FileFormat(
    magic=record_stream.MAGIC,
    records=_stream_records,
    text=lambda file, _: record_text(_stream_batches, file),
    index=partial(_record_index, _stream_batches, len(record_stream.MAGIC)),
    has_records=True,
)
TABLE_STREAM = replace(RECORD_STREAM, magic=record_stream.TABLES_MAGIC)
ITEM_STREAM = replace(RECORD_STREAM, magic=record_stream.ITEMS_MAGIC)
REMEMBERED = FileFormat(
    magic=remembered.MAGIC,
    records=lambda file, of: read_run(file, trusted=of.trusted, placeholders=of.placeholders),
    text=lambda file, _: record_text(_remembered_batches, file),
    index=partial(_record_index, _remembered_batches, 0),
    has_records=True,
)
DISCO_STREAM = FileFormat(
    magic=bytes([disco_hunks.VERSION]),
    check=lambda head, _: disco_stream.is_disco_stream(head),
    records=_disco_records,
    text=lambda file, _: record_text(_disco_batches, file),
    index=partial(_record_index, _disco_batches, 0),
    has_records=True,
)
TEXT_CHUNK = FileFormat(
    magic=lines.MAGIC,
    records=lambda file, options: _lines(_chunk_text(file, options), options, stored=True),
    text=_chunk_text,
    index=lambda _, read_at, size: lines.Frames(read_at, size),
    is_compressed=True,
)
COMPRESSED = FileFormat(
    check=compression.is_compressed,
    records=_decompressed_records,
    text=_decompress,
    is_compressed=True,
)
PARQUET = _format_needing_reader("a Parquet file", b"PAR1", "parquet_reader")
ARROW = _format_needing_reader("an Arrow file", b"ARROW1", "arrow_reader")
NETSTRINGS = FileFormat(
    check=lambda head, _: netstrings.is_netstrings(head),
    records=lambda file, _: netstrings.read_netstrings(file),
    text=lambda file, _: file,
    has_records=True,
)
"""Not in FORMATS, since netstrings are valid text too: only readers of records try them."""
PLAIN = FileFormat(records=_lines, text=lambda file, _: file)

FORMATS = (
    RECORD_STREAM,
    TABLE_STREAM,
    ITEM_STREAM,
    REMEMBERED,
    DISCO_STREAM,
    TEXT_CHUNK,
    PARQUET,
    ARROW,
    COMPRESSED,
)
"""The formats in the order of detection, which matters: a text chunk is also a valid zstd file."""
