"""Warns when a table has so many small parts that they slow down its queries.

The table is not compacted automatically, because a schedule could then not undo its last run.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from statistics import median
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs.output import parts_in
from peerdisco.client.runs.current import Steps, peeking, read_recorded
from peerdisco.client.table_ids import table_id
from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns.folders import folder_values
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco_common.bounded import BoundedDict

PARTS_MAX = 200
"""Each part costs a query about a millisecond, so this many double the cost of a small query."""
SMALL_BYTES = 1 << 20
"""A part with less uncompressed data takes about as long to open as to read."""
SAMPLED_PARTS = 8
WARNED_TABLES_MAX = 1000

_warned: BoundedDict[str, None] = BoundedDict(WARNED_TABLES_MAX)


def warn_of_small_parts(cluster: Cluster, target: WriteTarget) -> None:
    """Warn if a partition of a table has many small parts. A program warns once for each table."""
    action = "count the parts of a table"
    table = table_id(target.location)

    def find_message() -> str:
        return "" if table in _warned else _describe_problem(cluster, target)

    if Steps.current.may_read(action) and (message := read_recorded(action, table, find_message)):
        _warned[table] = None
        warn(message)


def _describe_problem(cluster: Cluster, target: WriteTarget) -> str:
    """Return the warning for a table, or "" if its parts are few or large."""
    with suppress(PeerdiscoError, OSError), peeking():  # The write must not seem to have failed.
        if len(parts_in(cluster, target)) < PARTS_MAX:
            return ""
        table = Table(cluster, target)
        by_folder: defaultdict[str, list[str]] = defaultdict(list)
        for path in table.paths_with_rows:
            by_folder[table.parts[path].folder].append(path)
        folder, paths = max(by_folder.items(), key=lambda item: len(item[1]), default=("", []))
        if len(paths) < PARTS_MAX:
            return ""
        sample = paths[:: len(paths) // SAMPLED_PARTS]
        if median(map(_measure_part, table.footers(sample))) < SMALL_BYTES:
            place = f" in its partition {folder.strip('/')}" if folder else ""
            return (
                f"{target} has {len(paths):,} small parts{place}, which slow down every query. To "
                f"compact them, run: {_describe_compaction(target, table, paths[0])}"
            )
    return ""


def _measure_part(footer: Any) -> int:
    return sum(footer.row_group(n).total_byte_size for n in range(footer.num_row_groups))


def _describe_compaction(target: WriteTarget, table: Table, path: str) -> str:
    """Return the call that rewrites the partition of the part at `path`."""
    name = repr(str(target))
    keys = list(table.partition_by)
    if not keys:
        return f"peerdisco.read({name}).write({name}, mode='replace')"
    values = folder_values(f"./{path}", table.schema, keys)
    condition = " and ".join(_describe_value(key, value) for key, value in values.items())
    write = f"write({name}, partition_by={keys}, mode='replace_partitions')"
    return f"peerdisco.read({name}).filter({condition!r}).{write}"


def _describe_value(column: str, value: pa.Scalar) -> str:
    """Return a SQL condition that selects one value of a partition column."""
    if not value.is_valid:
        return f"{quoted(column)} is null"
    text = value.cast(pa.string()).as_py().replace("'", "''")
    return f"{quoted(column)} = '{text}'"
