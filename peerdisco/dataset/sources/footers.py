"""Inspection of the footers of many Parquet files, opening as few of them as possible."""

import io
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.dataflow.columns.footers import is_local, metadata_of
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataset.sources.files import File, inspect_files
from peerdisco.spec.inputs.splits import MAGIC, footer_size
from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.written_output import is_part
from peerdisco_common.range_file import reading_at
from peerdisco_common.rest.file_names import is_written_part, upload_stamp
from peerdisco_common.urls import BLOB

OPENED_FILES_MAX = 4
"""A source with no more files than this has all of them opened."""
SCHEMAS_MAX = 64
"""The number of different schemas whose inspection is remembered."""


def inspect_columns[T](
    cluster: Cluster, files: Sequence[File], inspect: Callable[[Any, File], T]
) -> list[T] | Exception:
    """Like `inspect_files`, for a function that depends only on a file's schema and folder.

    The name of each part that peerdisco has written contains an ID of its schema. One footer
    therefore serves for all parts of a tag that have the same ID.
    """
    schema_ids = [_schema_id(file) for file in files]
    if len(files) <= OPENED_FILES_MAX:
        return inspect_files(cluster, files, inspect)
    if None in schema_ids:
        return inspect_files(cluster, files, partial(_inspect_new_schema, inspect, {}))
    samples = dict(zip(schema_ids, files, strict=True))
    footers = inspect_files(cluster, list(samples.values()), _read_footer)
    if isinstance(footers, Exception):
        return footers
    if not all(footers):  # Let the error name the damaged file.
        return inspect_files(cluster, files, inspect)
    footer_of = dict(zip(samples, footers, strict=True))
    known: dict[Hashable, T] = {}
    results = []
    for schema_id, file in zip(schema_ids, files, strict=True):
        key = schema_id, file.name.rpartition("/")[0]
        if key not in known:
            try:
                known[key] = inspect(io.BytesIO(MAGIC + footer_of[schema_id]), file)
            except BadRow as error:
                raise BadInput(str(error)) from None
        results.append(known[key])
    return results


def _inspect_new_schema[T](
    inspect: Callable[[Any, File], T], known: dict[Hashable, T], content: Any, file: File
) -> T:
    """Inspect a file, unless it is local and has the folder and the schema of an earlier file."""
    if not is_local(content) or not content.seekable():
        return inspect(content, file)
    try:
        footer = metadata_of(content)
        notes = footer.metadata or {}
        # The schema's own `equals` ignores the names of structs. Its first line is an address.
        layout = str(footer.schema).partition("\n")[2]
    except OSError, ValueError, pa.ArrowException:  # Let `inspect` describe the problem.
        return inspect(content, file)
    folder, _, name = file.name.rpartition("/")
    rows = footer.num_rows if b"pandas" in notes else 0  # A range index must have this length.
    key = folder, is_part(name), layout, tuple(notes.items()), rows
    if (result := known.get(key)) is None:
        result = inspect(content, file)
        if len(known) >= SCHEMAS_MAX:
            known.clear()
        known[key] = result
    return result


def _schema_id(file: File) -> tuple[str, str] | None:
    # Only blobs are immutable. Another tool can rewrite any other file and keep its name.
    if isinstance(file.place, Path) or not file.place[0].startswith(BLOB):
        return None
    part = parse_part_path(file.name.rpartition("/")[2])
    if part is None:
        return None
    if is_written_part(file.place):
        return part.kind, ""
    # A user may have changed this part and pushed it, or a release before 0.7.0 has written it.
    # Each pushed file has its own timestamp, whereas the parts of one write share theirs.
    timestamp = upload_stamp(file.place)
    return (part.kind, timestamp) if timestamp else None


def _read_footer(content: Any, _file: File) -> bytes:
    size = content.seek(0, io.SEEK_END)
    read_at = reading_at(content)
    length = footer_size(read_at, size)
    return read_at(size - length, length)
