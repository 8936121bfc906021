"""Writes one task's part files of a job's output, while its functions yield records.

`commit.py` later reads the manifests of all tasks.
"""

import re
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, suppress
from functools import cached_property, partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, BinaryIO, cast

from msgspec.structs import replace

from peerdisco.dataflow.collect import CHUNK_BYTES, BareCollector, columns, entry_bytes
from peerdisco.dataflow.columns import ColumnOrder, ManyRecords
from peerdisco.dataflow.errors import BadRecord, shown
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.records import read_records
from peerdisco.dataflow.segments import Segment
from peerdisco.dataflow.snapshot_records import PairColumns
from peerdisco.dataflow.writing.cells import COLUMNS, chunks_of, selects, with_columns
from peerdisco.dataflow.writing.exact_csv import ExactCsv
from peerdisco.dataflow.writing.formulas import Formulas
from peerdisco.dataflow.writing.texts import TextWriter
from peerdisco.functions.task import Task
from peerdisco.messages import JobSpec, TableChange
from peerdisco.spec.disk_space import says_no_space
from peerdisco.spec.reports.library_notes import WHERE_NEEDED
from peerdisco.spec.reports.timing import Phase
from peerdisco.spec.table_changes import FOLDERS_MAX, TOO_MANY_FOLDERS, Write
from peerdisco.spec.writing.written_output import MANIFEST, PARQUET, is_tag, resumed_writers
from peerdisco.spec.writing.written_output import shown as shown_url
from peerdisco.worker.loading import BadFunctions, MissingHere, WorkerFailed, WorkerOptions
from peerdisco.worker.messages import IN_FOLDER, RunTask
from peerdisco.worker.output.changing import ChangedFolder
from peerdisco.worker.output.folder import Folder
from peerdisco.worker.streams import CountedFile
from peerdisco_common.codec import Message, decode, encode

if TYPE_CHECKING:
    from peerdisco.dataflow.writing.parquet import ParquetWriter

PART_BYTES = 128 << 20
"""A task begins another part at this size, since each part becomes one task of a later job."""
FULL_STORE = re.compile(r"quota ?exceeded|StorageFull|minimum free drive", re.IGNORECASE)
"""How object stores say that they have no space."""


class PartsManifest(Message, frozen=True, array_like=True):
    """The part files that a task has written, with their columns and sizes.

    Attributes:
        parts: The temporary name and the number of records of each part; no part is empty.
        columns: The column names that the functions have yielded; none if they yielded nothing.
        shape: The shape of all its Parquet files; see `dataflow/writing/parquet.py`.
        job: The job whose temporary files hold the parts, if the output is a folder.
        sizes: The size of each part.
        folders: The folder of each part within the table; for no part, that of one without rows.
        note: What the footers say of the table; see `dataflow/columns/folders.py`.
    """

    parts: tuple[tuple[str, int], ...]
    columns: tuple[str, ...]
    shape: bytes = b""
    job: str = ""
    sizes: tuple[int, ...] = ()
    folders: tuple[str, ...] = ()
    note: bytes = b""


class Parts:
    """Writes the output files (parts) of one attempt.

    It can also serve as a `Collector` of key-value pairs, in which case it ignores their partition
    labels.
    """

    def __init__(
        self,
        request: RunTask,
        options: WorkerOptions,
        files: Files,
        warn: Callable[[str], None],
        change: TableChange | None = None,
    ) -> None:
        self._assignment = request.assignment
        self._directory = request.output_directory
        self._files = files
        self._warn = warn
        self.form = options.output_format
        self.columns = options.output_columns or COLUMNS
        self._group_rows = options.row_group_rows
        self._shape = options.output_shape
        job = request.assignment.job
        self.write = None if change is None else Write(job, change)
        self._url = options.output
        self.folder: Folder | None = None
        if not is_tag(url := options.output):
            self.folder = ChangedFolder(url, self.write) if self.write else Folder(url, job)
        place = "" if self.folder is None else shown_url(options.output)
        basis: list[object] = [place, self.form, self.columns]
        basis += filter(None, (self._group_rows, self._shape))
        if change is not None and change.checked is not None:
            # The commit accepts any evolved schema, so the parts must be made for today's table.
            basis += [change.kind, change.checked if change.depends_on_values else ()]
        settings = blake2b(encode(basis), digest_size=16).hexdigest()
        self.settings = (IN_FOLDER if place else "") + settings
        """A hash of the output's settings; another job's parts are reused only if it is equal."""
        self._formulas = Formulas(as_text=False)
        self._order = ColumnOrder()
        self._yielded: tuple[str, ...] = ()
        self._without_rows: Any = None
        self._open: CountedFile | None = None
        self._made: dict[str, CountedFile] = {}
        self._place = ""
        self._note = b""
        self._places: dict[str, str] = {}
        self._entered: set[str] = set()

    @cached_property
    def writer(self) -> TextWriter | ParquetWriter:
        """The writer for the output's format. Raises MissingHere without pyarrow."""
        if self.form != PARQUET:
            writer = TextWriter(self.form, self._next_file, self._formulas, PART_BYTES)
            if Task.unasked is not None and self.form in Task.unasked.exact_formats:
                writer.exact = ExactCsv(is_known=True)
            return writer
        try:
            from peerdisco.dataflow.writing.parquet import ParquetWriter, decode_shape
        except ImportError as error:
            raise MissingHere(f"Parquet needs 'peerdisco[arrow]' {WHERE_NEEDED}: {error}") from None
        shape = decode_shape(self._shape) if self._shape else None
        return ParquetWriter(self._next_file, PART_BYTES, shape, self._group_rows)

    def enter(self, place: str, note: bytes) -> None:
        """Write later rows to the given partition folder.

        If the folder changes, a new output file is started.
        """
        if place != self._place and "writer" in vars(self):
            self.writer.finish()
        self._place = place
        self._note = note
        self._entered.add(place)
        if len(self._entered) > FOLDERS_MAX:
            raise BadRecord(TOO_MANY_FOLDERS)
        if not isinstance(self.writer, TextWriter):
            self.writer.note = note

    def follow_ledger(self) -> None:
        """Switch to committing through the folder's commit log (ledger), if it has one.

        This applies to a plain output, which would otherwise not use the ledger.
        """
        if self.write is None and self.folder is not None and self.folder.has_ledger():
            self.write = Write(self._assignment.job, TableChange())
            self.folder = ChangedFolder(self._url, self.write)

    def add(self, pairs: Sequence[Any]) -> int:
        keys, values = columns(pairs)
        self.add_records(PairColumns(keys, values))
        return entry_bytes(keys, values)

    def add_records(self, records: Sequence[Any]) -> None:
        """Write records that need not be pairs. Raises BadRecord."""
        self._check_columns(self.columns)
        with Phase.STORING:
            self.writer.add_records(records, self.columns)

    def add_table(self, table: Any) -> None:
        """Write the rows of an Arrow table. Raises BadRecord."""
        if not table.num_rows:  # it may have types that pandas has guessed
            self._without_rows = table
            return
        table = self._order.table(table, (), "")
        self._check_columns(table.column_names)
        self.writer.add_table(with_columns(table, self.columns))

    def finish(self) -> list[Segment]:
        """Return an empty list, because `written` returns the task's outputs instead."""
        return []

    def begin(self) -> None:
        """In the first task, fail early if the commit would refuse the output folder."""
        if self.folder is not None and self._assignment.task == 0:
            self.folder.check()

    def written(self, segments: Sequence[Segment]) -> Generator[None, None, list[Segment]]:
        """Finish writing the output files, and return the task's outputs.

        `segments` have the records that could not be written at once: those of a combiner, and of
        output streams.
        """
        for segment in segments:
            with self._files.open_read(segment.path) as file:
                for chunk in chunks_of(read_records(file, trusted=True)):
                    self.add_records(chunk)
                    yield
            self._files.remove(segment.path)
        with Phase.STORING:
            manifest = self._manifest() if self._yielded else self._empty_manifest()
        if self._formulas.warning():
            self._warn(
                "a spreadsheet would run some cells of the output as formulas; if the output is "
                "meant for a spreadsheet, save the results with spreadsheet=True instead"
            )
        if self.write is not None:
            places = tuple(self._places[name] for name, _ in manifest.parts) or (self._place,)
            manifest = replace(manifest, folders=places, note=self._note)
        if self.folder is not None:
            sizes = tuple(self._made[name].size for name, _ in manifest.parts)
            manifest = replace(manifest, job=self._assignment.job, sizes=sizes)
        label = 1 + int.from_bytes(blake2b(manifest.shape, digest_size=4).digest()) // 4
        return [self.save("manifest", MANIFEST, manifest), *self.blobs(manifest.parts, label)]

    def take_over(self, stored: bytes) -> list[Segment]:
        """Reuse the output files of a failed job's task, and return them as this task's outputs."""
        assert self.folder is not None
        self.begin()
        manifest = decode(stored, PartsManifest)
        parts = tuple((self._name(at), count) for at, (_, count) in enumerate(manifest.parts))
        for (old, _), (new, _), size in zip(manifest.parts, parts, manifest.sizes, strict=True):
            self.folder.take_over(manifest.job, old, new, size)
        manifest = replace(manifest, parts=parts, job=self._assignment.job)
        return [self.save("manifest", MANIFEST, manifest)]

    def save(self, name: str, label: int, message: object) -> Segment:
        """Encode a message, and write it as an output of the task."""
        path = f"{self._directory}/{name}"
        data = encode(message)
        with self._files.open_write(path) as file:
            file.write(data)
        return Segment(label, path, len(data), 0)

    def _name(self, number: int) -> str:
        return f"{self._assignment.task}-{self._assignment.attempt}-{number}"

    def blobs(self, parts: Sequence[tuple[str, int]], label: int) -> list[Segment]:
        """Describe finished output files as the task's outputs, to be stored as blobs.

        The list is empty if the files were written to an output folder.
        """
        return [
            Segment(label, f"{self._directory}/{name}", self._made[name].size, count)
            for name, count in (() if self.folder else parts)
        ]

    def completed(self) -> list[tuple[str, int]]:
        """Close the last file, and return the name and the number of records of each file."""
        self.writer.finish()
        self._close()
        return list(zip(self._made, self.writer.counts, strict=True))

    def rewritten(self, opened: Callable[[], AbstractContextManager[Any]], shape: Any) -> str:
        """Copy a Parquet file with its schema widened to `shape`, and return the copy's name."""
        from peerdisco.dataflow.writing.parquet import rewrite

        rewrite([opened], self._next_file(), shape, self._note)
        self._close()
        return next(reversed(self._made))

    def abandon(self) -> None:
        """Remove the files of an attempt that has failed, as far as that is possible."""
        if "writer" in vars(self):
            self.writer.abandon()
        with suppress(Exception):
            self._close()
        with suppress(Exception):
            for name in self._made:
                self._remove(name)

    def make_room(self, error: BaseException, spec: JobSpec | None) -> None:
        """Free space for the next attempt, if this attempt failed on a full output folder.

        This deletes the temporary files that other jobs have left in the folder.

        Otherwise their files stay, for resuming. Those of jobs that this one resumes always stay.
        """
        if self.folder is None or spec is None or not isinstance(error, WorkerFailed):
            return
        if says_no_space(str(error)) or FULL_STORE.search(str(error)):
            with suppress(BadFunctions):
                self.folder.discard_others(resumed_writers(spec))

    def _check_columns(self, names: Sequence[str]) -> None:
        self._yielded = self._yielded or tuple(names)
        if self._yielded != tuple(names):
            raise other_columns(self._yielded, names)

    def _manifest(self) -> PartsManifest:
        parts = self.completed()
        writer = self.writer
        if isinstance(writer, TextWriter):
            return PartsManifest(tuple(parts), self._yielded)
        from peerdisco.dataflow.writing.parquet import decode_shape, encode_shape

        if self._shape:
            _check_types(decode_shape(self._shape).schema, writer.shape.schema)
        for place, (name, count) in enumerate(parts[: writer.narrow]):
            self._place = self._places[name]
            parts[place] = self.rewritten(partial(self._reading, name), writer.shape), count
            self._remove(name)
        return PartsManifest(tuple(parts), self._yielded, encode_shape(writer.shape))

    def _empty_manifest(self) -> PartsManifest:
        if self._without_rows is None:
            return PartsManifest((), ())
        from peerdisco.dataflow.writing.parquet import encode_shape, shape_of

        shape = shape_of(with_columns(self._without_rows, self.columns))
        return PartsManifest((), tuple(self._without_rows.column_names), encode_shape(shape))

    def _next_file(self) -> BinaryIO:
        self._close()
        name = self._name(len(self._made))
        if self.folder is None:
            file = self._files.open_write(f"{self._directory}/{name}")
        else:
            file = self.folder.open_write(name)
        self._open = self._made[name] = CountedFile(file)
        self._places[name] = self._place
        return cast("BinaryIO", self._open)

    def _close(self) -> None:
        file = self._open
        self._open = None
        if file is not None:
            file.close()

    def _reading(self, name: str) -> AbstractContextManager[BinaryIO]:
        if self.folder is None:
            return self._files.open_read(f"{self._directory}/{name}")
        return self.folder.reading(name)

    def _remove(self, name: str) -> None:
        if self.folder is None:
            self._files.remove(f"{self._directory}/{name}")
        else:
            self.folder.remove(name)


class BareParts(BareCollector):
    """A `Collector` that writes arbitrary records, not only key-value pairs, to output files."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts

    def add(self, pairs: Sequence[Any]) -> int:
        self._parts.add_records(pairs)
        return entry_bytes(pairs, pairs)

    def finish(self) -> list[Segment]:
        return []


class TableParts:
    """A `Collector` that writes the `Columns` tables which a task yields to output files.

    The function `widened` is applied to each table, to give it all categories of its categorical
    columns.
    """

    def __init__(self, parts: Parts, widened: Callable[[Any], Any]) -> None:
        self._parts = parts
        self._widened = widened

    def aim(self, target: object) -> None:
        """Do nothing, because output files are not divided by partition label."""

    def add(self, pairs: Sequence[Any]) -> int:
        for record in pairs:
            if not isinstance(record, ManyRecords):
                raise BadRecord(
                    f"a task must yield either Columns or pairs, not both; got {shown(record)} "
                    "after Columns"
                )
            self._parts.add_table(self._widened(cast("Any", record).table))
        return CHUNK_BYTES

    def finish(self) -> list[Segment]:
        return []


def _check_types(table: Any, written: Any) -> None:
    """Raise BadRecord if appended rows have needed a wider type than their table has."""
    for field in table:
        wider = written.field(field.name).type
        if wider != field.type and str(field.type) != "null":
            raise BadRecord(
                f"cannot append {wider} values to the column {field.name!r}, which is "
                f"{field.type} in the table. Convert the values before you yield them"
            )


def check_same_columns(manifests: Sequence[PartsManifest], form: str, named: Sequence[str]) -> None:
    """Raise BadRecord unless the output files in these manifests have compatible columns."""
    for manifest in manifests:
        first = manifests[0].columns
        if sorted(manifest.columns) != sorted(first):
            raise other_columns(first, manifest.columns)
        # Text and CSV fields are read by position, and columns are renamed by position too.
        by_place = not selects(named, first) or (form in ("text", "csv") and named == COLUMNS)
        if by_place and manifest.columns != first:
            raise other_columns(
                first, manifest.columns, " in the same order, or output_columns must select them"
            )


def other_columns(first: Sequence[str], second: Sequence[str], how: str = "") -> BadRecord:
    """Return the error for tasks or records that have different columns."""
    return BadRecord(
        f"the output is one table, so all tasks must yield the same columns{how}; got "
        f"({', '.join(first)}) and ({', '.join(second)})"
    )
