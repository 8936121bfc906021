"""Converts the inputs of a task to the entries that its function receives, and counts them.

What a map function receives as one entry depends on the input:

- of a text, also of one that is compressed or in a chunk, each line as `str` *with* its newline;
  `dataflow/texts/decoding.py` describes encodings, line ends and bytes that do not decode;
- of a job with `encoding="bytes"`, each line as bytes, as it is in the file;
- of a `raw://` input, its whole text, without a newline;
- of a result of another job, each record as a (key, value) pair;
- of a stream in Disco's format, each record as it is, strings of Python 2 as `str`;
- of a chunk that a reader made, each record as that yielded it;
- of a job with `map_reader(fd, size, url[, params])`, whatever that yields. `fd` is a binary file:
  the text in a chunk or in a compressed file, the bytes of any other, such as an archive. In a job
  with an `encoding` it is UTF-8. `size` is that of `fd`, and `url` the name of the file
  if it has one. `chain_reader` gets chunks as they are.

A reduce function gets the records of the stage before it. If it is the first stage itself, it gets
entries as above, with `reduce_reader` in place of `map_reader`.

Counting runs no Python code per entry: `itertools.repeat` counts how often it was called.
"""

import io
import os
import sys
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain, compress, islice, repeat, takewhile
from operator import length_hint
from typing import IO, TYPE_CHECKING, Any, BinaryIO

from msgspec.structs import replace

from peerdisco.dataflow.batches import (
    batches_in,
    read_batches,
    read_stored,
    read_tables,
    table_of,
    tables_of,
)
from peerdisco.dataflow.collect import CHUNK_RECORDS, columns
from peerdisco.dataflow.columns import ColumnOrder
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.formats import (
    PLAIN,
    RECORD_STREAM,
    TABLE_STREAM,
    TEXT_CHUNK,
    FileFormat,
    ReadOptions,
    identify,
)
from peerdisco.dataflow.reader_kinds import ReaderKind, kind_of, needs_size, splits_of
from peerdisco.dataflow.record_stream import (
    BATCH_BYTES_TARGET,
    MAGIC,
    Batch,
    Frame,
    joined_batches,
    read_frames,
)
from peerdisco.dataflow.snapshot_records import take_chunk
from peerdisco.dataflow.texts.byte_ranges import open_range, without_range
from peerdisco.dataflow.texts.decoding import origin_of, utf8
from peerdisco.functions.first_lines import drops_first_line
from peerdisco.program.per_process import resolve_per_process
from peerdisco.spec.inputs.splits import is_text_range
from peerdisco.spec.job_options import BYTES
from peerdisco.util import optional_params
from peerdisco.worker.inputs.early_ends import watch_early_end
from peerdisco.worker.inputs.gauge import Gauge
from peerdisco.worker.inputs.key_kinds import KeyKinds
from peerdisco.worker.inputs.named_inputs import NamedInputs
from peerdisco.worker.inputs.opening import (
    file_size,
    input_name,
    input_size,
    measure_text,
    one_version,
    open_input,
    read_decompressed,
)
from peerdisco.worker.inputs.part_headers import choose_header, refuse_dropped_line
from peerdisco.worker.inputs.position import Place, Position
from peerdisco.worker.inputs.ranged_file import (
    without_read_ahead,
)
from peerdisco.worker.inputs.remote_inputs import RemoteInputs
from peerdisco.worker.inputs.value_columns import ValueColumns
from peerdisco.worker.messages import InputKind, LocalInput
from peerdisco_common.range_file import reading_at

COUNT_MAX = (1 << 63) - 1

TINY_BYTES = 16 << 10
"""A bundled stage's outputs below this average size are read as one; errors do not name them."""

WARNINGS_MAX = 20

OPEN_FRACTION_MAX = 0.25
"""The fraction of the limit on open files that inputs may use. DuckDB opens each of them again."""
OPEN_SLICES_BYTES_MAX = 64 << 20
"""The limit on the files from combined blobs that are open at once, since these are in memory."""

if TYPE_CHECKING:
    from peerdisco.dataflow.columns.columns import Columns

type Reader = Callable[..., Any]
type Read = Callable[[LocalInput, FileFormat, BinaryIO], Iterator[Any]]


class EntryCounter:
    """Counts the items that pass through an iterator, without running Python code per item."""

    def __init__(self) -> None:
        self._left = repeat(True, COUNT_MAX)
        self._further_rows = 0

    @property
    def count(self) -> int:
        return COUNT_MAX - length_hint(self._left)

    @property
    def records(self) -> int:
        """The number of records so far, counting each row of a table as one record."""
        return self.count + self._further_rows

    def note_table(self, rows: int) -> None:
        """Note that one of the counted items is a table."""
        self._further_rows += rows - 1

    def note_rows(self, rows: int) -> None:
        """Count rows that were read without passing through the iterator."""
        self._further_rows += rows

    def add(self, count: int) -> None:
        """Add `count` to the number of counted items.

        Iterators that `through` has returned earlier are no longer counted afterwards.
        """
        self._left = repeat(True, length_hint(self._left) - count)

    def through(self, items: Iterator[Any]) -> Iterator[Any]:
        """Pass the items on, and count them."""
        return compress(items, self._left)


class Entries:
    """Presents all inputs of one task as a single stream of entries, and tracks the position.

    Attributes:
        stream: All entries, counted.
        url: The input being read; empty before the first and after the last.
        origin: That input's display name, unless the input is split. Equal files share a URL.
        shuffled: The formats of the previous stage's outputs that were read so far.
        pointed: For a function that reads ahead, the row of the last entry that it is at, or -1 if
            it is at an earlier entry.
        gauge: Follows how far the input has been read; it must be set before the first entry.
    """

    def __init__(
        self,
        files: Files,
        inputs: Sequence[LocalInput],
        reader: Reader | None,
        params: Any,
        encoding: str | None = None,
        ticks: EntryCounter | None = None,
        remote: RemoteInputs | None = None,
        named: NamedInputs | None = None,
        key_kinds: KeyKinds | None = None,
    ) -> None:
        self._on_table = key_kinds.add_table if key_kinds else None
        self._position = Position("")
        self._named = named or NamedInputs({})
        self._files = files
        self._inputs = inputs
        self._reader = reader
        self._params = params
        self._called: tuple[Reader | None, tuple[Any, ...]] = None, ()
        """The latest reader, and the arguments that it takes after the file's name."""
        self._decode_as(encoding)
        self._counter = ticks or EntryCounter()
        self._remote = remote or RemoteInputs(files, "", {})
        self._input_began = 0
        self._open_files: list[BinaryIO] = []
        self.url = ""
        self.origin = ""
        self.bytes_in = 0
        self.warnings: dict[str, None] = {}
        self.shuffled: dict[FileFormat, None] = {}
        self._order = ColumnOrder(self._on_table)
        self._begun: Iterator[Any] | None = None
        self.pointed: int | None = None
        self.pinned: Place | None = None
        """The place that errors are about, if the task has read ahead of it."""
        self.gauge: Gauge | None = None
        self._opening = self._open_each(self._entries)
        self.stream = self._counter.through(
            chain.from_iterable(self._track_position(self._opening))
        )

    def _decode_as(self, encoding: str | None) -> None:
        self._is_raw = encoding == BYTES
        self._encoding = None if self._is_raw else encoding

    @property
    def count(self) -> int:
        return self._counter.count

    @property
    def position(self) -> int:
        """The zero-based index of the latest entry within the current input, or -1 if none."""
        return self.count - self._input_began - 1 if self.url and self.pointed != -1 else -1

    @property
    def place(self) -> Place:
        """The file and the line or row of the most recent entry."""
        if self.pinned is not None:
            return self.pinned
        place = self._position.of_entry(self.position + 1) if self.url else Place()
        if self.pointed == -1:
            return Place(origin_of(self._position.name)[0])
        if self.pointed and self._position.line:
            return Place(place.file, line=self._position.line(self.pointed))
        if self.pointed is not None and place.row:
            return Place(place.file, row=place.row + self.pointed)
        return place

    def numbering(self) -> tuple[str, str, Callable[..., int] | int]:
        """Return the current input's URL, file name and first line or row. See `ReduceInput`."""
        place = self._position.of_entry(1)
        return self.url, place.file, self._position.line or place.line or place.row

    def follow(self, name: str, line: Callable[[], int] | None) -> None:
        """Register a reader's line-number function, if that reader is reading the current input."""
        if name == self._position.name:
            self._position.line = line

    @property
    def rows(self) -> str:
        """Describe the rows of the latest entry, if the input is a split Parquet file.

        The description is empty for any other input.
        """
        _, _, row, rows = self.place
        is_split = any(local.split for local in self._inputs if local.url == self.url)
        is_split &= self._reads_row_groups
        return f"rows {row} to {row + rows - 1}" if row and is_split else ""

    @property
    def are_records(self) -> bool:
        """Whether all inputs are record streams that were written by the previous stage."""
        return all(local.kind is InputKind.RECORDS and not local.name for local in self._inputs)

    def are_tables(self) -> bool:
        """Return True if the previous stage wrote tables.

        Afterwards, call `tables` or `batches`.
        """
        self._opening = self._open_each(self._stored)
        stored = chain.from_iterable(self._opening)
        first = list(islice(stored, 1))
        self._begun = chain(first, stored)
        return bool(first) and not isinstance(first[0], Batch)

    def holding(self, tables: Sequence[Columns]) -> Entries:
        """Read these in-memory tables instead of the task's inputs, and return `self`."""
        self._begun = iter(tables)
        return self

    def check_value_columns(self) -> None:
        """Start checking that tables which are read as key-value pairs have the same columns."""
        self._order.on_ordered = ValueColumns(self.warn, is_strict=self.are_records).add_table

    def counted(self, records: Iterator[Any]) -> Iterator[Any]:
        """Wrap an iterator so that its records are counted as the task's input entries.

        This is used for records that replace the entries, such as sorted records.
        """
        return self._counter.through(records)

    def close(self) -> None:
        self._opening.close()

    def by_file(self, name: str) -> Iterator[Iterator[Any]]:
        """Yield one iterator of entries for each file of the named input.

        The iterators must be consumed in the order in which they are yielded. Their entries are
        counted.
        """
        for local in self._inputs:
            if local.name == name:
                self._opening.close()
                self._named.enter([local])
                self._opening = self._open_each(self._entries, [local])
                yield self._counter.through(
                    chain.from_iterable(self._track_position(self._opening))
                )

    def reader_of(self, name: str) -> Reader | None:
        """Return the reader of a named input."""
        return self._named.readers.get(name)

    def use_reader(self, name: str, reader: Reader) -> None:
        """Replace the reader of a named input, for this task only."""
        self._named.readers = {**self._named.readers, name: reader}

    def open_local(self, name: str, ending: ExitStack) -> list[tuple[LocalInput, BinaryIO]]:
        """Open all files of a named input, provided that all are on this machine's disk.

        Otherwise, or if the process may not open that many files, no file is opened and the list is
        empty. It is always empty on systems other than Linux.

        Closing `ending` closes the files, and raises InputError if a file has changed. The caller
        reports what it has read with `count_read`.
        """
        inputs = [local for local in self._inputs if local.name == name]
        if any(local.stream or not local.path for local in inputs):
            return []
        if sum(local.slice.size for local in inputs if local.slice) > OPEN_SLICES_BYTES_MAX:
            return []
        if sys.platform != "linux":  # Elsewhere, `sysconf` may be missing or report no limit.
            return []
        if len(self._open_files) + len(inputs) > OPEN_FRACTION_MAX * os.sysconf("SC_OPEN_MAX"):
            return []
        opened = []
        for local in inputs:
            raw = ending.enter_context(open_input(self._files, local))
            self._open_files.append(raw)
            ending.callback(self._open_files.remove, raw)
            watching = one_version(local, raw, self._remote.versions, may_grow=False)
            opened.append((local, ending.enter_context(watching)))
        return opened

    def count_read(self, rows: int, size: int) -> None:
        """Add to the numbers of rows and bytes that the task has read."""
        self._counter.note_rows(rows)
        self.bytes_in += size

    @property
    def records(self) -> int:
        """The number of rows that the task has read so far."""
        return self._counter.records

    @property
    def names(self) -> list[str]:
        """For each input file, the name of the job input to which the file belongs.

        The list is empty if the task reads the outputs of an earlier stage.
        """
        return [local.name for local in self._inputs if local.name]

    @property
    def file_name(self) -> str:
        """The name of the file that was opened last."""
        return origin_of(without_range(self._position.name))[0]

    @property
    def text_range(self) -> tuple[str, int] | None:
        """The URL of a text file and the index of its range, if the task reads such a range."""
        ranges = (local for local in self._inputs if is_text_range(local.split))
        return next(((local.url, local.split.number) for local in ranges if local.split), None)

    def batches(self) -> Iterator[Batch]:
        """Iterate over all inputs as batches of records, without adding them to `count`."""
        if self._begun is not None:
            return chain.from_iterable(batches_in(stored, self._order) for stored in self._begun)
        is_tiny = self.stored_bytes < TINY_BYTES * len(self._inputs)
        is_wide = is_tiny and self.are_records and self._inputs[0].label is not None
        self._opening = self._read_tiny_inputs() if is_wide else self._open_each(self._batches)
        return chain.from_iterable(self._opening)

    def tables(self, *, counted: bool = True) -> Iterator[Columns]:
        """Yield the content of all inputs as tables.

        If `counted` is set, their rows are added to `count`.
        """
        if self._begun is None:
            self._opening = self._open_each(self._tables)
        for stored in self._begun or chain.from_iterable(self._opening):
            table = table_of(stored) if isinstance(stored, Batch) else stored
            if self._on_table:
                self._on_table(table.table, table.keys, table.name, table.join)
            if counted:
                self._counter.add(len(table))
            yield table

    def joined_tables(self) -> Iterator[Columns]:
        """Yield the tables that the previous stage of a query wrote, with small tables joined."""
        from peerdisco.dataflow.columns.small_tables import decode_together

        for table in decode_together(self._read_frames()):
            self._counter.add(len(table))
            yield table

    def _read_frames(self) -> Iterator[Frame]:
        for local in self._inputs:
            self.url = local.url
            with open_input(self._files, local) as file:
                self.bytes_in += input_size(local, file)
                yield from read_frames(file)
        self.url = ""

    @property
    def bypassed(self) -> set[str]:
        """See `InputVersions`."""
        return self._remote.versions.bypassed

    @property
    def stored_bytes(self) -> int:
        """The size of all inputs, as far as it is known."""
        return sum(local.size for local in self._inputs)

    @property
    def _reads_row_groups(self) -> bool:
        return kind_of(self._reader) is ReaderKind.ROW_GROUPS

    def _track_position(self, opened: Iterator[Iterator[Any]]) -> Iterator[Iterator[Any]]:
        for entries in opened:
            yield from self._position.through(entries, self._counter.note_table)

    def _read_tiny_inputs(self) -> Generator[Iterator[Batch]]:
        """Yield the batches of many tiny inputs together, avoiding the overhead of reading each."""
        inputs = iter(self._inputs)
        others = list[LocalInput]()

        def pairs() -> Iterator[bytes]:
            for local in inputs:
                is_small = local.size <= BATCH_BYTES_TARGET
                data = open_input(self._files, local).read() if is_small else b""
                if not data.startswith(MAGIC):
                    others.append(local)
                    return
                self.bytes_in += local.size
                yield data

        while True:
            before = self.bytes_in
            yield joined_batches(pairs())
            if self.bytes_in > before:
                self._is_record_stream(self._inputs[0], RECORD_STREAM)
            if not others:
                return
            yield from self._open_each(self._batches, [others.pop()])

    def _open_each(self, read: Read, inputs: Sequence[LocalInput] = ()) -> Generator[Iterator[Any]]:
        """Open each input in turn, and yield an iterator over its content.

        Each closes before the next.
        """
        for local in inputs or self._inputs:
            self._input_began = self.count
            self.url, self._position = local.url, Position(input_name(local))
            self.origin = "" if local.split else local.origin
            self._reader = self._named.readers.get(local.name, self._reader)
            if local.name in self._named.encodings:
                self._decode_as(self._named.encodings[local.name])
            self._named.enter([local])
            is_range = is_text_range(local.split)
            reads_part = is_range or self._reads_row_groups
            if local.split and local.split.number and not reads_part:
                continue  # a reader that cannot split reads the whole file in split 0
            with (
                open_input(self._files, local, self._remote) as raw,
                one_version(local, raw, self._remote.versions, not reads_part) as file,
            ):
                if is_range:
                    yield self._read_range(read, local, file)
                    continue
                self.bytes_in += input_size(local, file) // (
                    local.split.count if local.split else 1
                )
                if self.gauge is not None:
                    self.gauge.follow_file(raw, input_size(local, file))
                yield read(local, *identify(file, input_name(local)))
        self.url = self.origin = ""
        self._named.enter(inputs or self._inputs)

    def _read_range(self, read: Read, local: LocalInput, file: BinaryIO) -> Iterator[Any]:
        assert local.split is not None
        text, name = open_range(
            reading_at(without_read_ahead(file)),
            file_size(file),
            input_name(local),
            (local.split.number, local.split.count),
            splits_of(self._reader)[1],
        )
        self._position = Position(name)
        size = file_size(text)
        self.bytes_in += size
        if self.gauge is not None:
            self.gauge.follow_file(text, size)
        return read(replace(local, origin=name), PLAIN, text)

    def _batches(self, local: LocalInput, form: FileFormat, file: BinaryIO) -> Iterator[Batch]:
        if self._is_record_stream(local, form):
            return read_batches(file, trusted=True, order=self._order)
        entries = self._entries(local, form, file)
        chunks = takewhile(len, map(take_chunk, repeat(entries), repeat(CHUNK_RECORDS)))
        return (Batch(*columns(chunk), None) for chunk in chunks)

    def _stored(self, local: LocalInput, form: FileFormat, file: BinaryIO) -> Iterator[Any]:
        if self._is_record_stream(local, form):
            return read_stored(file, trusted=True)
        return self._batches(local, form, file)

    def _tables(self, local: LocalInput, form: FileFormat, file: BinaryIO) -> Iterator[Columns]:
        if self._is_record_stream(local, form):
            stored = read_tables(file, trusted=True)
            return (table.renamed(local.name or table.name) for table in stored)
        tables = tables_of(self._entries(local, form, file))
        return (table.renamed(table.name or local.name) for table in tables)

    def _is_record_stream(self, local: LocalInput, form: FileFormat) -> bool:
        """Return True if an input is a record stream whose batches can be used as they are stored.

        Raises BadRecord if the previous stage wrote both tables and pairs. These are partitioned by
        different hashes, so equal keys may be in different partitions.
        """
        if local.kind is not InputKind.RECORDS:
            is_stream = form in (RECORD_STREAM, TABLE_STREAM) and local.kind is InputKind.LINES
            return is_stream and self._reader is None
        if not local.name:
            self.shuffled[form] = None
        if RECORD_STREAM in self.shuffled and TABLE_STREAM in self.shuffled:
            raise BadRecord(
                "some tasks of the previous stage yielded Columns and others pairs, but the two "
                "are partitioned differently: yield Columns in all tasks, or in none"
            )
        return True

    def _entries(self, local: LocalInput, form: FileFormat, file: BinaryIO) -> Iterator[Any]:
        is_shuffled = local.kind is InputKind.RECORDS
        reader = self._reader
        if reader is not None and (not is_shuffled or kind_of(reader) is ReaderKind.TABLES):
            return self._read_by_user(reader, local, form, file)
        if local.kind is InputKind.TEXT:
            return iter((local.text,))
        options = ReadOptions(
            name=input_name(local),
            trusted=True,
            raw=self._is_raw,
            terminated=True,
            encoding=self._encoding,
            warn=self.warn,
            random_access=True,
            order=self._order,
        )
        # A segment with a damaged header must fail, not be read as a text.
        entries = (RECORD_STREAM if is_shuffled else form).records(file, options)
        self._position.has_lines = isinstance(entries, io.IOBase)
        return entries

    def _read_by_user(
        self, reader: Reader, local: LocalInput, form: FileFormat, file: BinaryIO
    ) -> Iterator[Any]:
        name = input_name(local)
        kind = kind_of(reader)
        if local.split and kind is ReaderKind.ROW_GROUPS:
            reader = partial(reader, split=(local.split.number, local.split.count))

        def read(file: IO[Any], size: int) -> Iterator[Any]:
            function = resolve_per_process(reader)
            if self._called[0] is not function:  # A signature costs more than a small file.
                self._called = function, optional_params(function, self._params)
            returned = function(file, size, name, *self._called[1])
            entries = iter(watch_early_end("the reader", returned))
            self._position.read_by(reader, file)
            if self.gauge is None or kind is not ReaderKind.ROW_GROUPS:
                return entries
            return self.gauge.follow_rows(file, local.split.count if local.split else 1, entries)

        if self._is_raw and local.kind is InputKind.TEXT:
            return read(io.StringIO(local.text), len(local.text))
        if kind is ReaderKind.STORED:
            return read(file, local.size)
        stored_size = file_size(file)
        content = file
        repeated = b""

        def repeat_header(beginning: bytes) -> bytes:
            nonlocal repeated
            repeated = choose_header(reader, name, self.warn, beginning)
            return repeated

        if form.is_compressed:
            header = repeat_header if kind is ReaderKind.FILES else None
            options = ReadOptions(name=name, archives=True, random_access=True, header_of=header)
            content = form.text(file, options)
        if not repeated and drops_first_line(reader):
            refuse_dropped_line(name, "the command")
        is_chunk = form is TEXT_CHUNK
        converts = self._encoding is not None and (is_chunk or identify(content, name)[0] is PLAIN)
        if not converts and (is_chunk or content is file):
            return read(content, file_size(content))

        def text() -> BinaryIO:
            content.seek(0)
            if not converts:
                return content
            return utf8(content, self._encoding, name=name, warn=self.warn, stored=is_chunk)

        size = measure_text(text()) if needs_size(reader) else 0
        if is_chunk or content is file:
            return read(text(), size)
        read_file = partial(read, file, stored_size)
        return read_decompressed(partial(read, text(), size), read_file, file)

    def warn(self, message: str) -> None:
        """Record a warning for the task, unless it already has too many."""
        if len(self.warnings) < WARNINGS_MAX:
            self.warnings[message] = None
