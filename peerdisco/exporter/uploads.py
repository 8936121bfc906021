"""Checks that uploaded Parquet files fit a table, by the rules of an append that converts nothing.

A file may lack columns, and may have narrower types. It may not add a column or widen a type.
"""

import time
from contextlib import suppress

import pyarrow as pa
from msgspec.structs import replace

from peerdisco.dataflow.columns.folders import NOTE, decode_note
from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataset.tables.schemas import common_column_type, conformed, unify_schemas
from peerdisco.errors import BadQuery
from peerdisco.exporter.contents import BATCH_ROWS, parquet_tables
from peerdisco.exporter.link import Sources
from peerdisco.exporter.parts import PartsTable
from peerdisco.spec.messages.export_messages import Export
from peerdisco.spec.table_changes import parse_part_path

READING_S = 10.0
"""How long the rows are searched for damage. After that, only the files' footers are checked."""


def check_uploads(export: Export, sources: Sources) -> None:
    """Raise BadRow unless the uploaded files fit the table that the other sources stand for."""
    count = export.sources - len(export.uploaded)
    table = PartsTable(replace(export, sources=count, parts=export.parts[:count]), sources)
    schema = unify_schemas([table.schema])
    deadline = time.monotonic() + READING_S
    for number, name in enumerate(export.uploaded, count):
        try:
            _check_footer(table, schema, number, export.parts[number], sources)
            for rows in parquet_tables(sources.open(number)[1], BATCH_ROWS):
                conformed(rows, schema)
                if time.monotonic() > deadline and set(rows.schema) <= set(schema):
                    break
        except (BadQuery, BadRow, OSError, pa.ArrowException) as error:
            reason = str(error).replace(export.parts[number], "it").rstrip(".\n")
            raise BadRow(f"{name} does not fit: {reason}") from None


def _check_footer(
    table: PartsTable, schema: pa.Schema, number: int, path: str, sources: Sources
) -> None:
    if not (parse_part_path(path) and path.endswith(".parquet")):
        raise BadRow("the table accepts only Parquet files")
    footer = table.read_footer(number, path)
    note = (metadata_of(sources.open(number)[1]).metadata or {}).get(NOTE)
    partition_by = list(table.footers[0].partition)
    if partition_by != list(decode_note(note)[1] if note else ()) or set(partition_by) != set(
        footer.partition
    ):
        raise BadRow(f"the table is partitioned by {', '.join(partition_by) or 'no column'}")
    for field in unify_schemas([footer.schema]):
        if field.name not in schema.names:
            raise BadRow(f"the table has no column {field.name!r}")
        expected = schema.field(field.name).type
        with suppress(BadQuery):
            if expected in (pa.null(), common_column_type(field.name, [expected, field.type])):
                continue
        raise BadRow(f"its column {field.name!r} is {field.type}, but the table's is {expected}")
