"""The input of a reduce or `process` function, which can be read as pairs or as tables.

`dataflow/columns/` partitions and stores the tables.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import repeat, takewhile
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from peerdisco.dataflow.batches import table_of
from peerdisco.dataflow.collect import CHUNK_RECORDS, columns
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.nan_keys import NAN_WARNING, has_nan
from peerdisco.dataflow.ordering import gathered_records, sorted_records
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.segments import SegmentWriter
from peerdisco.dataflow.snapshot_records import take_chunk
from peerdisco.spec.reports.timing import Phase
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.inputs.key_kinds import KeyKinds
from peerdisco.worker.inputs.position import Place
from peerdisco.worker.messages import InputKind, LocalInput
from peerdisco_common.grouping import group_by

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl
    import pyarrow as pa

    from peerdisco.dataflow.columns.categories import KeyCategories
    from peerdisco.dataflow.columns.columns import Columns

EXPANSION = 4
"""The ratio of a table's working memory to its stored size."""
NO_TABLE = (
    ". The input of that name is empty, no Columns were written for it, or this stage lacks "
    "combine=True; records.table_names() says which tables there are"
)


@dataclass(frozen=True, slots=True)
class ReadContext:
    """What a reduce needs to read its inputs.

    Attributes:
        entries: Opens the given inputs.
        ordered: Sorts pairs by key; None if the job does not sort.
        directory: For parts that are spilled.
        memory_bytes_max: The memory limit for the rows of one part.
        categories: Returns the task's key categories, which its output needs too.
        input_names: The names of the job's named inputs.
    """

    entries: Callable[[Sequence[LocalInput]], Entries]
    ordered: Callable[[Entries], Iterator[Any]] | None
    files: Files
    directory: str
    memory_bytes_max: int
    categories: Callable[[], KeyCategories]
    input_names: Sequence[str] = ()
    key_kinds: KeyKinds | None = None


class ReduceInput:
    """The records of one partition, which can be iterated as pairs or converted to a table."""

    def __init__(self, entries: Entries, reading: ReadContext) -> None:
        self._entries = entries
        self._reading = reading
        self._sorts = 0
        self._keys: dict[str, Sequence[str]] = {}

    def __iter__(self) -> Iterator[Any]:
        """Return an iterator over the records.

        It is implemented in C, so it runs no Python code for each record.
        """
        return self._pairs

    def __next__(self) -> Any:
        return next(self._pairs)

    def sorted_by_key(self) -> Iterator[Any]:
        """Sort the pairs that have not been read yet, and return them. `kvgroup` calls this."""
        reading = self._reading
        if reading.ordered is None:
            entries = self._entries
            if entries.are_records and "_pairs" not in vars(self):
                entries.check_value_columns()
                batches = map(self._check_key_kinds, entries.batches())
                self._pairs = entries.counted(self._sort(batches))
            else:
                pairs = map(itemgetter(0, 1), self._pairs)
                chunks = takewhile(len, map(take_chunk, repeat(pairs), repeat(CHUNK_RECORDS)))
                self._pairs = self._sort(Batch(*columns(chunk), None) for chunk in chunks)
        return self._pairs

    def _sort(self, batches: Iterator[Batch]) -> Iterator[Any]:
        self._sorts += 1
        reading = self._reading
        directory = f"{reading.directory}/sort-{self._sorts}"
        return sorted_records(batches, reading.files, directory, reading.memory_bytes_max)

    def to_arrow(self, name: str = "") -> pa.Table:
        """Return all rows as an Arrow table. If the input has several named tables, pass a name.

        Pairs have the columns `key` and `value`. In a first stage, the reader may also yield
        tables, or rows as dictionaries. Raises BadRecord.
        """
        tables = self._tables
        if not name and len(tables) == 1:
            return next(iter(tables.values()))
        if not name and not tables:
            return table_of(Batch([], [], None)).table
        if name not in tables:
            known = ", ".join(map(repr, tables)) or "none"
            wanted = f"no table named {name!r}" if name else "pass the name of a table"
            cause = NO_TABLE if name in self._reading.input_names else ""
            raise BadRecord(f"{wanted}: this task reads {known}{cause}")
        return tables[name]

    def table_names(self) -> list[str]:
        """Return the names that `to_arrow` and `to_pandas` accept. This reads all rows."""
        return list(self._tables)

    def to_pandas(self, name: str = "") -> "pd.DataFrame":  # noqa: UP037
        """Return all rows as a pandas DataFrame. Integer columns with nulls have a nullable dtype.

        Key columns have only the categories that are keys of this input.
        """
        table = self.to_arrow(name)
        from peerdisco.dataflow.columns.frames import to_frame

        for place, key in enumerate(self._keys.get(name or min(self._keys, default=""), ())):
            # The keys of all tables count, so that the sides of a join keep one type.
            used = [
                self._tables[table_name][keys[place]]
                for table_name, keys in self._keys.items()
                if keys[place:]
            ]
            table = self._reading.categories().narrowed(table, key, used)
        return to_frame(table)

    def to_polars(self, name: str = "") -> "pl.DataFrame":  # noqa: UP037
        """Return all rows as a polars DataFrame. See `to_arrow` for `name`."""
        import polars as pl

        return pl.DataFrame(self.to_arrow(name))

    def arriving(self, *, joins_small: bool = False) -> Iterator[Columns]:
        """Iterate over the tables as they are read, without keeping them in memory.

        Datasets pass `joins_small` to receive small tables of the same name as one table.
        """
        if joins_small and self._entries.are_records:
            return self._entries.joined_tables()
        return self._entries.tables()

    @property
    def source_files(self) -> Entries:
        """The task's inputs, which dataset queries can read one file at a time."""
        return self._entries

    def point_at(self, row: int | None) -> None:
        """Set the row of the latest entry that error messages refer to, or None for no row."""
        self._entries.pointed = -1 if row is None else row

    def place_at(self, row: int | None) -> Place:
        """Return the file location of a row of the latest entry, as an error would report it."""
        self.point_at(row)
        place = self._entries.place
        self.point_at(None)
        return place

    def pin(self, place: Place | None) -> None:
        """Make errors report this location until `pin` is called with None."""
        self._entries.pinned = place

    def numbering(self) -> tuple[str, str, Callable[..., int] | int]:
        """Return the URL, the file name and the line or row number of the input's first entry.

        Call this just after reading that entry. If the reader tracks lines, the third value is
        instead its function that returns the current line (see `at_lines`).
        """
        return self._entries.numbering()

    def parts(self) -> Iterator[ReduceInput]:
        """Yield this input in parts that each fit into memory.

        All rows with equal keys are in one part, of all tables. Raises BadRecord and OSError.
        """
        reading = self._reading
        count = -(-self._entries.stored_bytes * EXPANSION // reading.memory_bytes_max)
        if count < 2:
            yield self
            return
        from peerdisco.dataflow.columns.parts import PartCollector

        segments = SegmentWriter(reading.files, f"{reading.directory}/parts")
        size = self._entries.stored_bytes
        collector = PartCollector(segments, reading.memory_bytes_max, size, count)
        for table in self._entries.tables(counted=False):
            if not table.keys:
                raise BadRecord(
                    f"parts() keeps rows with equal keys together, but {table!r} has no keys: "
                    "write it as Columns(table, keys=[...]) in the stage before"
                )
            with Phase.SORTING:
                collector.add([table])
        for part in collector.parts():
            if isinstance(part, list):
                yield ReduceInput(reading.entries([]).holding(part), reading)
                continue
            stored = LocalInput(f"part {part.label}", InputKind.RECORDS, part.path, size=part.size)
            yield ReduceInput(reading.entries([stored]), reading)
            reading.files.remove(part.path)

    @cached_property
    def _pairs(self) -> Iterator[Any]:
        entries = self._entries
        reading = self._reading
        entries.check_value_columns()
        if reading.ordered is not None:
            return reading.ordered(entries)
        if not entries.are_records:
            return entries.stream
        batches = map(self._check_keys, entries.batches())
        return entries.counted(gathered_records(batches, reading.memory_bytes_max))

    def _check_keys(self, batch: Batch) -> Batch:
        if has_nan(batch.keys):
            self._entries.warnings[NAN_WARNING] = None
        return self._check_key_kinds(batch)

    def _check_key_kinds(self, batch: Batch) -> Batch:
        if self._reading.input_names and self._reading.key_kinds:
            self._reading.key_kinds.add_pairs(batch.keys)
        return batch

    @cached_property
    def _tables(self) -> dict[str, pa.Table]:
        named = group_by(self._entries.tables(), lambda table: table.name)
        self._keys = {name: tables[0].keys for name, tables in named.items()}
        return {name: self._concatenate(tables) for name, tables in named.items()}

    def _concatenate(self, parts: Sequence[Columns]) -> pa.Table:
        from peerdisco.dataflow.columns.tables import joined, sorted_by

        table = joined(part.table for part in parts)
        if self._reading.ordered is None or not parts[0].keys:
            return table
        with Phase.SORTING:
            return sorted_by(table, parts[0].keys)
