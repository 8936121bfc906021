"""What a reduce or a `process` function gets: pairs to iterate over, or the same rows as tables.

Next: `dataflow/columns/`, which cuts and stores the tables.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

from peerdisco.dataflow.batches import table_of
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.nan_keys import NAN_WARNING, has_nan
from peerdisco.dataflow.ordering import gathered_records
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.segments import SegmentWriter
from peerdisco.spec.timing import Phase
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.inputs.key_kinds import KeyKinds
from peerdisco.worker.inputs.position import Place
from peerdisco.worker.messages import InputKind, LocalInput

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
    """The records of a partition."""

    def __init__(self, entries: Entries, reading: ReadContext) -> None:
        self._entries = entries
        self._reading = reading
        self._keys: dict[str, Sequence[str]] = {}

    def __iter__(self) -> Iterator[Any]:
        """Return an iterator that runs in C, with no Python step per record."""
        return self._pairs

    def __next__(self) -> Any:
        return next(self._pairs)

    def to_arrow(self, name: str = "") -> pa.Table:
        """All rows as a table; if `Columns` or inputs have names, those of one name.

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
        """The names that `to_arrow` and `to_pandas` take. It reads all rows, as they do."""
        return list(self._tables)

    def to_pandas(self, name: str = "") -> pd.DataFrame:
        """All rows as a DataFrame. Integers of which some are missing have a nullable type.

        Key columns have only the categories that are keys of this input.
        """
        table = self.to_arrow(name)
        from peerdisco.dataflow.columns.frames import to_frame

        for place, key in enumerate(self._keys.get(name or min(self._keys, default=""), ())):
            # The keys of all tables count, so that the sides of a join keep one type.
            used = [
                self._tables[one][keys[place]] for one, keys in self._keys.items() if keys[place:]
            ]
            table = self._reading.categories().narrowed(table, key, used)
        return to_frame(table)

    def to_polars(self, name: str = "") -> pl.DataFrame:
        """The table of `to_arrow` as a DataFrame of polars."""
        import polars as pl

        return pl.DataFrame(self.to_arrow(name))

    def arriving(self) -> Iterator[Columns]:
        """The tables one by one as they arrive, with their names and keys; none is held."""
        return self._entries.tables()

    @property
    def source_files(self) -> Entries:
        """For datasets: the task's inputs, which can be read one file at a time."""
        return self._entries

    def point_at(self, row: int | None) -> None:
        """Say which row of the last entry errors are about; None if they are about none."""
        self._entries.pointed = -1 if row is None else row

    def place_at(self, row: int | None) -> Place:
        """The place that errors would name after `point_at`."""
        self.point_at(row)
        place = self._entries.place
        self.point_at(None)
        return place

    def pin(self, place: Place | None) -> None:
        """Have errors name this place, whatever is read meanwhile; None ends that."""
        self._entries.pinned = place

    def numbering(self) -> tuple[str, str, Callable[..., int] | int]:
        """Just after the first entry is read: its URL, its file, and its line or row there.

        If the reader knows its lines, that is the function of `at_lines`, for all its entries.
        """
        return self._entries.numbering()

    def parts(self) -> Iterator[ReduceInput]:
        """This input in parts that fit into memory, one after the other.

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
        entries, reading = self._entries, self._reading
        entries.check_value_columns()
        if reading.ordered is not None:
            return reading.ordered(entries)
        if not entries.are_records:
            return entries.stream
        batches = map(self._checked, entries.batches())
        return entries.counted(gathered_records(batches, reading.memory_bytes_max))

    def _checked(self, batch: Batch) -> Batch:
        if has_nan(batch.keys):
            self._entries.warnings[NAN_WARNING] = None
        if self._reading.input_names and self._reading.key_kinds:
            self._reading.key_kinds.add_pairs(batch.keys)
        return batch

    @cached_property
    def _tables(self) -> dict[str, pa.Table]:
        named: dict[str, list[Columns]] = {}
        for one in self._entries.tables():
            named.setdefault(one.name, []).append(one)
        self._keys = {name: some[0].keys for name, some in named.items()}
        return {name: self._joined(some) for name, some in named.items()}

    def _joined(self, some: Sequence[Columns]) -> pa.Table:
        from peerdisco.dataflow.columns.tables import joined, sorted_by

        table = joined(one.table for one in some)
        if self._reading.ordered is None or not some[0].keys:
            return table
        with Phase.SORTING:
            return sorted_by(table, some[0].keys)
