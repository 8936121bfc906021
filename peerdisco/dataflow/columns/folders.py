"""Converts the partition values of written tables to folder names, and back to typed values.

As in Hive, the files do not contain the partition columns. Each file's footer has a note with the
schema of the whole table and the names of its partition columns.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote, unquote

import pyarrow as pa

from peerdisco.dataflow.errors import BadRow
from peerdisco.spec.table_changes import trim_fraction
from peerdisco.spec.writing.table_folders import NULL, partition_folders
from peerdisco.spec.writing.written_output import is_part
from peerdisco_common.rest.file_names import printable_name

NOTE = b"peerdisco.table"
"""The key of the note in a footer."""
_PARTITION_BY = b"partition_by"


def note_of(schema: pa.Schema, partition_by: Sequence[str]) -> bytes:
    """Encode a table's schema and partition columns, to be stored in its Parquet footers."""
    marked = schema.with_metadata({_PARTITION_BY: json.dumps(list(partition_by))})
    return b64encode(marked.serialize().to_pybytes())


def decode_note(note: bytes) -> tuple[Any, tuple[str, ...]]:
    """Decode the schema and the partition column names that `note_of` has encoded."""
    schema = pa.ipc.read_schema(pa.py_buffer(b64decode(note)))
    return schema.remove_metadata(), tuple(json.loads(schema.metadata[_PARTITION_BY]))


def folder_of(column: str, value: Any) -> str:
    """Return the `column=value` folder name for an Arrow scalar.

    Raises ValueError if it is lossy.
    """
    if not value.is_valid:
        return f"{column}={NULL}"
    if pa.types.is_decimal(value.type):
        text = format(value.as_py(), "f")
    else:
        text = value.cast(_in_utc(value.type)).cast(pa.string()).as_py()
    if pa.types.is_timestamp(value.type):
        # Spark takes `05:00:00.000000` for a string. `in_partitions` relies on the plain space.
        spelled = quote(trim_fraction(text), safe=" ")
    else:
        spelled = "".join(map(_escape, text))
    if text == NULL or text.lower() == "null":  # DuckDB would read the second as a null, too
        spelled = f"%{ord(text[0]):02X}{text[1:]}"
    if not _value(spelled, value.type).equals(value):
        raise ValueError(text)
    return f"{column}={spelled}"


def _escape(character: str) -> str:
    """Percent-encode a character for a folder name, except printable non-ASCII characters.

    Spark would decode each `%XX` of a multi-byte character as a separate character.
    """
    is_kept = not character.isascii() and printable_name(character) == character
    return character if is_kept else quote(character, safe="")


def written_columns(stored: Any, name: str) -> tuple[dict[str, Any], list[str]]:
    """Return the partition values of one file of a table, and the table's column order.

    The values are parsed from the file's path, and converted to the types of their columns.

    Both are empty unless peerdisco wrote the file. Raises BadRow for an invalid folder name.
    """
    note = (stored.metadata or {}).get(NOTE)
    if note is None or not is_part(name.rpartition("/")[2]):
        return {}, []
    schema, partition_by = decode_note(note)
    return folder_values(name, schema, partition_by), schema.names


def folder_values(name: str, schema: pa.Schema, partition_by: Sequence[str]) -> dict[str, Any]:
    """Parse the value of each partition column from a file's path, as an Arrow scalar.

    Raises BadRow if a folder name is invalid.
    """
    values = {}
    for folder in partition_folders(name)[-len(partition_by) :]:
        column, _, spelled = folder.partition("=")
        if column in partition_by:
            kind = schema.field(column).type
            try:
                values[column] = _value(spelled, kind)
            except ValueError, pa.ArrowException:
                raise BadRow(
                    f"{name} is in the folder {folder}, whose value does not fit the partition "
                    f"column {column} of type {kind}"
                ) from None
    return values


def _value(spelled: str, kind: pa.DataType) -> Any:
    if spelled == NULL:
        return pa.scalar(None, kind)
    return pa.scalar(unquote(spelled), pa.string()).cast(kind)


def _in_utc(kind: pa.DataType) -> pa.DataType:
    return pa.timestamp(kind.unit, "UTC") if getattr(kind, "tz", None) else kind
