"""The current files and schema of the table that a write changes."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.jobs.inputs import TableFile
from peerdisco.client.jobs.output import parts_in
from peerdisco.dataflow.columns.folders import NOTE, decode_note, note_of
from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataflow.columns.value_ranges import columns_with_large_values, empty_columns
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.files import File, inspect_files
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.evolution import PLACEHOLDER_TYPES, Evolution, has_untyped_values
from peerdisco.dataset.tables.schemas import unify_schemas
from peerdisco.dataset.tables.uniting import unite_files
from peerdisco.dataset.writes.request import Request
from peerdisco.errors import BadQuery
from peerdisco.functions.readers import parquet_reader
from peerdisco.messages import TableChange
from peerdisco.spec.table_changes import kind_of, parse_part_path
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import PARQUET, without_credentials

FOOTERS_AT_ONCE = 256
"""The maximum number of Parquet footers to hold in memory at once."""


class Table:
    """One version of a tag or folder of Parquet part files.

    Its methods raise BadJob if the table cannot be read or does not accept the write.

    Attributes:
        files: The part files, keyed by path. This is empty if the table does not exist.
        parts: The information encoded in each part's path.
        note: The serialized schema and partition columns, as stored in the footers of new parts.
    """

    def __init__(self, cluster: Cluster, target: WriteTarget) -> None:
        self._cluster = cluster
        self._target = target
        places = self._places = parts_in(cluster, target)
        self.parts = {path: part for path in places if (part := parse_part_path(path))}
        self.files = {path: File(places[path], path, places[path]) for path in self.parts}
        other = next((path for path in self.parts if not path.endswith(PARQUET)), None)
        if other:
            raise BadJob(
                f"{target} contains the file {other}, but rows can only be added to Parquet "
                "tables: replace the table instead"
            )
        # Files with the same schema ID (`kind`) have the same schema, so read one footer per ID.
        samples = {part.kind: path for path, part in self.parts.items()}
        notes = map(_note_in, self.footers(samples.values()))
        self._notes = dict(zip(samples, notes, strict=True))
        self.note = self._unite_notes() if self.parts else b""
        self.schema, self.partition_by = (
            decode_note(self.note) if self.note else (pa.schema([]), ())
        )

    @property
    def paths_with_rows(self) -> list[str]:
        return [path for path, part in self.parts.items() if not part.keeps_columns]

    def footers(self, paths: Iterable[str]) -> Iterator[Any]:
        """Yield the Parquet footers of some files.

        They are read in batches of increasing size, because callers often stop early.
        """
        files = [self.files[path] for path in paths]
        start = 0
        while batch := files[start : start + min(start + 1, FOOTERS_AT_ONCE)]:
            footers = inspect_files(self._cluster, batch, lambda content, _: metadata_of(content))
            if isinstance(footers, Exception):
                reason = without_credentials(
                    f"{type(footers).__name__}: {footers}", self._target.location
                )
                raise BadJob(
                    f"cannot read the columns of {self._target}, which the new rows must match: "
                    f"{reason}"
                )
            yield from footers
            start += len(batch)

    def source(self, paths: Sequence[str], schema: pa.Schema) -> Source:
        """Return a source that reads some part files with the given schema."""
        places = [self._places[path] for path in paths]
        return Source(
            self._target.location,
            places if self._target.is_tag else [TableFile(urls[0]) for urls in places],
            Read(decoding.tables, False, schema),
            partial(parquet_reader, text_partitions=self.partition_by, allow_missing_columns=True),
            schema,
            stored=pa.schema(field for field in schema if field.name not in self.partition_by),
            selects=True,
            is_stored=True,
        )

    def check_partitioning(self, partition_by: Sequence[str]) -> None:
        current = self.partition_by
        if self.parts and list(map(str.lower, current)) != list(map(str.lower, partition_by)):
            has = f"is partitioned by {', '.join(current)}" if current else "has no partitions"
            raise BadJob(
                f"{self._target} {has}: pass partition_by={list(current) or None}, or replace the "
                "whole table"
            )

    def plan_change(self, request: Request, rows: pa.Schema | None) -> tuple[Layout, TableChange]:
        """Return the file layout and the commit request for adding rows to this table.

        `rows` is the schema of the new rows, or None if it is inferred at run time. Raises BadQuery
        if that schema does not fit the table.
        """
        marks = tuple(sorted({part.mark for part in self.parts.values()}))
        is_blank = not self.paths_with_rows and pa.null() in self.schema.types
        if is_blank or not self.parts:  # An empty, untyped table does not constrain the schema.
            layout = Layout(self.partition_by or request.partition_by)
            note = b"" if rows is None else layout.note(rows, has_rows=False)
            return layout, TableChange(request.mode, kind_of(note), checked=marks or None)
        evolution, depends_on_values = self._evolution(request, rows)
        layout = Layout(
            self.partition_by, self.note, None if evolution == Evolution() else evolution
        )
        if rows is not None:
            layout.note(rows, has_rows=False)
        equal = [kind for kind, note in self._notes.items() if decode_note(note)[0] == self.schema]
        has_evolved = len(equal) < len(self._notes)
        may_evolve = layout.rules is not None or has_untyped_values(self.schema)
        return layout, TableChange(
            request.mode,
            kind=kind_of(self.note),
            fitting=tuple(dict.fromkeys([kind_of(self.note), *equal])),
            checked=marks if has_evolved or may_evolve else None,
            depends_on_values=depends_on_values,
        )

    def _evolution(self, request: Request, rows: pa.Schema | None) -> tuple[Evolution, bool]:
        """Return the schema evolution rules, and whether they depend on the table's data."""
        new_types = {field.name.lower(): field.type for field in rows or ()}
        differing = [
            field
            for field in self.schema
            if rows is None
            or new_types.get(field.name.lower(), field.type) not in (field.type, pa.null())
        ]
        empty = self.find_empty_columns(
            field.name for field in differing if field.type in PLACEHOLDER_TYPES
        )
        strings = [
            field.name
            for field in differing
            if field.type == pa.string() and field.name not in empty
        ]
        evolution = Evolution(
            request.evolve_schema,
            empty,
            string_columns=tuple(strings if request.is_from_csv else ()),
        )
        if not request.evolve_schema:
            return evolution, bool(empty)
        fixed = set(self.partition_by)
        for footer in self.footers(self.parts if differing else ()):
            fixed |= columns_with_large_values(footer)
        return replace(evolution, fixed_paths=tuple(sorted(fixed))), bool(differing)

    def find_empty_columns(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return the named columns that contain only nulls.

        If the table has no rows, its types must have been declared, so no column is returned.
        """
        empty = list(names)
        has_rows = False
        for footer in self.footers(reversed(self.paths_with_rows) if empty else ()):
            has_rows |= footer.num_rows > 0
            empty_here = empty_columns(footer)
            empty = [name for name in empty if name.lower() in empty_here]
            if not empty:
                break
        return tuple(empty) if has_rows else ()

    def _unite_notes(self) -> bytes:
        schemas, partitionings = zip(*map(decode_note, self._notes.values()), strict=True)
        problem = f"the parts of {self._target} differ in their columns"
        if len(set(partitionings)) > 1:
            raise BadJob(f"{problem}: replace it")
        try:
            schema = unite_files(schemas, self._empty_columns_by_kind)
        except BadQuery as error:
            raise BadJob(f"{problem}: {error}") from None
        # Another version of pyarrow might encode the same schema as other bytes.
        stored = (note for note in self._notes.values() if decode_note(note)[0] == schema)
        return next(stored, note_of(schema, partitionings[0]))

    def _empty_columns_by_kind(self) -> list[set[str]]:
        by_kind: dict[str, set[str]] = {}
        for part, footer in zip(self.parts.values(), self.footers(self.parts), strict=True):
            empty = empty_columns(footer)
            by_kind[part.kind] = by_kind.get(part.kind, empty) & empty
        return [by_kind[kind] for kind in self._notes]


def _note_in(footer: Any) -> bytes:
    stored = footer.schema.to_arrow_schema()
    return (stored.metadata or {}).get(NOTE) or note_of(unify_schemas([stored]), ())
