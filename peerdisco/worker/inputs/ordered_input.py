"""The input of a reduce function with `sort="total"`, which is always in ascending key order."""

from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property
from itertools import chain
from typing import TYPE_CHECKING, Any

from peerdisco.dataflow.columns import ColumnOrder
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.ranges import KeySample
from peerdisco.dataflow.runs import expand
from peerdisco.dataflow.segments import Segment, SegmentWriter
from peerdisco.spec.reports.timing import Phase
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.inputs.reduce_input import EXPANSION, ReduceInput
from peerdisco.worker.messages import InputKind, LocalInput

if TYPE_CHECKING:
    from peerdisco.dataflow.columns.columns import Columns

KEYS_PER_PART = 256


def unchanged(records: OrderedInput, params: Any) -> Iterator[Any]:
    """Return the records unchanged. This is the default reduce function for `sort="total"`."""
    del params
    return records.tables() if records.are_tables else iter(records)


class OrderedInput(ReduceInput):
    """The records of one key range, which a reduce function reads in ascending order."""

    @cached_property
    def are_tables(self) -> bool:
        return self._entries.are_tables()

    def tables(self) -> Iterator[Columns]:
        """Iterate over all rows in key order, as tables that each fit into memory."""
        return chain.from_iterable(map(OrderedInput._columns, self.parts()))

    def _columns(self) -> list[Columns]:
        from peerdisco.dataflow.columns.columns import uncopied
        from peerdisco.dataflow.columns.ranges import check_keys

        tables = [uncopied(table, self._keys[name], name) for name, table in self._tables.items()]
        for table in tables:
            check_keys(table.keys)
        return tables

    def parts(self) -> Iterator[OrderedInput]:
        """Yield this input as ascending key ranges that fit into memory.

        Raises BadRecord and OSError.
        """
        reading = self._reading
        count = -(-self._entries.stored_bytes * EXPANSION // reading.memory_bytes_max)
        if count < 2:
            yield self
            return
        from peerdisco.dataflow.columns.collect import RowTarget
        from peerdisco.dataflow.columns.ranges import TableKeys

        # Spill the input first: it can be read only once, and its ranges are known only at the end.
        sample = KeySample(TableKeys(), KEYS_PER_PART * count)
        (whole,) = self._spill(self._sample_tables(sample), RowTarget(), "whole")
        bounds = sample.bounds(count)
        target = RowTarget(1 if bounds is None else len(bounds) + 1, bounds=bounds)
        parts = self._spill(self._read(whole).tables(counted=False), target, "parts")
        reading.files.remove(whole.path)
        for part in parts:
            within = replace(reading, directory=f"{reading.directory}/part-{part.label}")
            yield OrderedInput(self._read(part), within)
            reading.files.remove(part.path)

    def _sample_tables(self, sample: KeySample) -> Iterator[Columns]:
        for table in self._entries.tables(counted=False):
            sample.add([table])
            yield table

    def _spill(self, tables: Iterator[Columns], target: Any, name: str) -> list[Segment]:
        from peerdisco.dataflow.columns.collect import TableCollector

        reading = self._reading
        segments = SegmentWriter(reading.files, f"{reading.directory}/{name}")
        collector = TableCollector(segments, reading.memory_bytes_max, target)
        with Phase.SORTING:
            for table in tables:
                collector.add([table])
            return collector.finish()

    def _read(self, part: Segment) -> Entries:
        """Open a key range that was spilled to disk.

        Its size is not passed on, so that it is not split again.
        """
        return self._reading.entries(
            [LocalInput(f"part {part.label}", InputKind.RECORDS, part.path)]
        )

    @cached_property
    def _pairs(self) -> Iterator[Any]:
        if not self.are_tables:
            assert self._reading.ordered is not None
            return self._reading.ordered(self._entries)
        return chain.from_iterable(self._rows())

    def _rows(self) -> Iterator[Iterator[Any]]:
        """Yield the table rows as key-value pairs, in the order of the sorted tables.

        They are not sorted again in Python, which orders nulls and categories differently.
        """
        from peerdisco.dataflow.columns.tables import rows

        order = ColumnOrder()
        for tables in map(OrderedInput._columns, self.parts()):
            if len(tables) > 1:
                raise BadRecord(
                    'with sort="total", tables with different names must be read with '
                    "records.to_arrow(name) or records.to_pandas(name), not as pairs"
                )
            for table in tables:
                yield from map(
                    expand, rows(order.table(table.table, table.keys, table.name), table.keys)
                )
