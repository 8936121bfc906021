"""Skips the parts of a task's input that cannot match in a join.

The task reads either nothing, or only the row groups that may contain the join's keys.

`plan/stages/pruning.py` chooses the scans. The small side's rows are part of a task's cache key,
like all contributions, so a pruned output is reused only for the same keys.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.statistics import AMONG, Bound
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.small_sides import is_broadcast, load_broadcast
from peerdisco.dataset.execution.source_files import SourceFiles
from peerdisco.dataset.plan.exchanges import Limits
from peerdisco.dataset.plan.programs import KeyPair, Program
from peerdisco.dataset.tables import join_keys
from peerdisco.functions.contributions import total
from peerdisco.worker.inputs.entries import Entries

type FindBounds = Callable[[Limits, Sequence[KeyPair]], Sequence[Bound] | None]
"""Returns the bounds that a join's small side sets for a scan, or None if that side is empty."""


def open_source(program: Program, entries: Entries, name: str, find: FindBounds) -> SourceFiles:
    """Return the files of a task's source, without the rows that later joins cannot match."""
    bounds: list[Bound] = []
    for scan, limits, pairs in program.pruned:
        found = find(limits, pairs) if scan == name else ()
        if found is None:
            return SourceFiles(entries, "")
        bounds += found
    reader: Any = entries.reader_of(name)
    if bounds:
        bounds += reader.keywords.get("skip_unless", ())
        entries.use_reader(name, partial(reader, skip_unless=bounds))
    return SourceFiles(entries, name)


def find_published_bounds(
    session: Session, limits: Limits, pairs: Sequence[KeyPair]
) -> Sequence[Bound] | None:
    """Return the bounds of a join's keys, from a small side that an earlier stage computed.

    This is a `FindBounds` function.
    """
    if not (total(limits.rows_name) or total(limits.keys_name)):
        return None
    if not (pairs and is_broadcast(limits)):
        return ()

    def derive() -> Sequence[Bound]:
        return derive_bounds(load_broadcast(session, limits), pairs)

    return session.get_or_compute(f"bounds {limits.name} {pairs}", derive)


def derive_bounds(tables: Iterable[pa.Table], pairs: Sequence[KeyPair]) -> Sequence[Bound]:
    """Return the comparisons that a row must satisfy to match a row of the tables."""
    tables = list(tables)
    is_few = sum(map(len, tables)) <= join_keys.KEY_ROWS_MAX
    bounds: list[Bound] = []
    for key, column, kind in pairs:
        columns = join_keys.find_key_columns(tables, key, kind)
        if columns is None:
            continue
        keys = join_keys.list_keys(columns) if is_few else join_keys.list_extremes(columns)
        if keys is not None and is_few:
            bounds.append((column, AMONG, keys))
        elif keys:
            bounds += [(column, ">=", keys[0]), (column, "<=", keys[-1])]
    return bounds
