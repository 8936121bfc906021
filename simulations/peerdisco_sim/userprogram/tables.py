"""Reads the rows of all tags, and of all files in the shared folder.

The names and the number of a table's part files differ from run to run, so only rows are kept. A
file that cannot be decoded counts as one row, which is its hash.
"""

import contextlib
import csv
import hashlib
import io
import json
import re
import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from itertools import chain, islice
from pathlib import Path
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.ddfs import DDFS
from peerdisco.client.jobs.output import only_committed
from peerdisco.client.opening import open_any
from peerdisco.dataflow.formats import ReadOptions, identify_content
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.calls import remembered
from peerdisco.spec.writing.table_folders import partition_folders
from peerdisco.spec.writing.written_output import SUCCESS, is_part
from peerdisco_common.rest.file_names import stored_files
from peerdisco_common.urls import BLOB, JOB, TAG, is_internal_tag
from peerdisco_sim.userprogram.rows import FILE_HASH, Tables, to_row

ROWS_MAX = 1_000_000
"""The limit for each table, because the rows of several trials are kept in memory."""
_SQLITE = b"SQLite format 3\0"
_SQLITE_LOGS = ("-wal", "-shm", "-journal")
_FLOAT = re.compile(r"-?(0|[1-9]\d{0,9}|(0|[1-9]\d{0,15})\.\d+(e[-+]?\d\d?)?)")
"""Matches a CSV cell that may be a rounded sum. Longer integers, such as IDs, must be equal."""

type Source = tuple[str, Iterable[object]]
"""The name of a table, and some of its records."""


def read_tables(
    cluster: Cluster, shared: Path, ignored_tables: Sequence[str], ignored_columns: Sequence[str]
) -> Tables:
    """Read every table that is not ignored. Raises PeerdiscoError if one cannot be read."""
    tables: Tables = {}
    for name, records in chain(_list_tags(DDFS(cluster)), _list_files(shared)):
        spellings = (name, name.removeprefix(TAG))
        if any(fnmatchcase(text, pattern) for text in spellings for pattern in ignored_tables):
            continue
        advice = f"To leave it out, pass --ignore-table '{name}'"
        rows = tables.setdefault(name, Counter())
        try:
            rows.update(to_row(record, ignored_columns) for record in islice(records, ROWS_MAX + 1))
        except (PeerdiscoError, OSError, sqlite3.Error) as error:
            raise PeerdiscoError(f"cannot compare {name}: {error}. {advice}") from error
        if rows.total() > ROWS_MAX:
            raise PeerdiscoError(f"{name} has over {ROWS_MAX:,} rows. Use less data. {advice}")
    return tables


def _list_tags(ddfs: DDFS) -> Iterator[Source]:
    return ((TAG + tag, _read_tag(ddfs, tag)) for tag in ddfs.list() if not is_internal_tag(tag))


def _read_tag(ddfs: DDFS, name: str) -> Iterator[object]:
    tag = ddfs.get(name)
    if remembered.CODE in tag.attributes:  # Memoized calls may be stored more than once.
        return
    for attribute, value in tag.attributes.items():
        yield {"attribute": attribute, attribute: value}
    for file in stored_files(ddfs.blobs_of(tag)):
        pieces = []
        for entry in file.entries:
            if entry[0].startswith((BLOB, JOB)):
                with open_any(ddfs.cluster, entry) as blob:
                    pieces.append(blob.read())
            else:
                yield {"url": entry[0]}
        yield from _read_file(file.name.name if file.name else "", pieces)


def _list_files(shared: Path) -> Iterator[Source]:
    paths = sorted(path for path in shared.rglob("*") if path.is_file())
    logs: set[str] = set()  # A database is sorted before its logs.
    for path in only_committed(paths, named=()):
        if path.name == SUCCESS or str(path) in logs:
            continue
        name = Path("{shared}", path.relative_to(shared))
        data = path.read_bytes()
        if data.startswith(_SQLITE):
            logs.update(f"{path}{suffix}" for suffix in _SQLITE_LOGS)
            for table in _query(path, "select name from sqlite_master where type = 'table'"):
                quoted = table["name"].replace('"', '""')
                yield f"{name}:{table['name']}", _query(path, f'select * from "{quoted}"')  # noqa: S608
        else:
            place = name.parents[len(partition_folders(str(name)))] if is_part(path.name) else name
            yield str(place), _read_file(str(name), [data])


def _query(database: Path, query: str) -> Iterator[dict[str, Any]]:
    with contextlib.closing(sqlite3.connect(database)) as connection:
        connection.row_factory = sqlite3.Row
        yield from map(dict, connection.execute(query))


def _read_file(name: str, pieces: Sequence[bytes]) -> Iterator[object]:
    """Yield the records in the chunks of a file, with the columns of its partition folders."""
    partition = dict(folder.split("=", 1) for folder in partition_folders(name))
    try:
        records = list(islice(_parse(name, chain(*map(_decode, pieces))), ROWS_MAX + 1))
    except Exception:  # The errors of the decoders have no common base.
        records = [{FILE_HASH: hashlib.sha256(b"".join(pieces)).hexdigest()}]
    for record in records:
        if partition:
            yield partition | (record if isinstance(record, dict) else {"value": record})
        else:
            yield record


def _decode(data: bytes) -> Iterator[Any]:
    """Yield the rows, records or lines in a file, without running any code from a pickle."""
    if data.startswith(b"PAR1"):
        import pyarrow.parquet  # It is optional.

        for batch in pyarrow.parquet.ParquetFile(pyarrow.BufferReader(data)).iter_batches():
            yield from batch.to_pylist()
        return
    form, file = identify_content(io.BytesIO(data))
    if form.has_records:
        yield from form.records(file, ReadOptions())
    else:
        yield from (line.decode() for line in form.text(file, ReadOptions()))


def _parse(name: str, records: Iterator[Any]) -> Iterable[object]:
    """Split the lines of a CSV or JSON file into columns."""
    suffixes = Path(name).suffixes
    if ".csv" in suffixes:
        lines = csv.reader(records)
        header = next(lines, [])
        if len(set(header)) < len(header):
            return [header, *lines]
        rows = [dict(zip(header, map(_parse_cell, line), strict=True)) for line in lines if line]
        # Only a job's output is known to start with a header. Another file may be a single row.
        return rows if rows or is_part(Path(name).name) or not header else [header]
    if ".jsonl" in suffixes or ".ndjson" in suffixes:
        return map(json.loads, records)
    if ".json" in suffixes:
        document = json.loads("".join(records))
        return document if isinstance(document, list) else [document]
    return records


def _parse_cell(text: str) -> str | float:
    return float(text) if _FLOAT.fullmatch(text) else text
