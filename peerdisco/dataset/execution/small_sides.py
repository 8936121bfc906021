"""Broadcast joins and runtime join filters.

A *contribution* is data that a task publishes to all tasks of later stages. Each task on the small
side of a join contributes the first of these that fits within the size limits:

- Its rows, for a broadcast join.
- Its join keys, for a runtime filter on the large side (`key_sets.py`).
- Only the fact that the limits were exceeded.

All later tasks see the same total sizes, so they choose the same join strategy. If a task runs
again and contributes different data, all those tasks run again too.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, groupby
from operator import attrgetter

import msgspec
import pyarrow as pa

from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataset.execution.key_sets import (
    HASH_BYTES,
    KeySet,
    as_hashes,
    encode_keys,
    extract_keys,
)
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.spool import deserialize_table, serialize_table
from peerdisco.dataset.plan.exchanges import LargeSide, Limits, SmallSide
from peerdisco.dataset.tables.join_keys import KEY_ROWS_MAX, find_key_columns, list_keys
from peerdisco.dataset.tables.rows import take_bytes
from peerdisco.functions.contributions import (
    contribute,
    contributions,
    fetch_contributions,
    room,
    total,
)
from peerdisco.spec.inputs.pruning import encode_marks, find_mark
from peerdisco.spec.shuffle.contributions import MARK

RESERVED_BYTES = 1 << 20
"""The number of bytes reserved for a task's side results other than join data."""
SHARE_FACTOR = 2
SHARE_BYTES_MIN = 1 << 20
"""For an unexpected broadcast, a task publishes at most this multiple of its share, or 1 MiB."""
INTEGERS_MAX = 1 << 22
"""A task with more keys than this collects their hashes, which take less memory."""
TRIAL_ROWS = 1 << 17
DROPPED_FRACTION_MIN = 0.1
"""A task stops using a runtime filter that drops a smaller fraction of rows than this."""


def is_broadcast(limits: Limits) -> bool:
    """Return True if the measured size of a join's small side allows a broadcast join."""
    return limits.rows is not None and total(limits.rows_name) <= limits.rows


def has_runtime_filter(limits: Limits) -> bool:
    """Return True if all keys of a join's small side are available for a runtime filter."""
    return limits.keys is not None and total(limits.keys_name) <= limits.keys


def contribute_small_side(
    side: SmallSide, tables: Iterable[pa.Table], marked: Sequence[tuple[str, str]], tasks: int
) -> Iterator[pa.Table]:
    """Publish this task's rows for a broadcast join, or yield them if they must be shuffled.

    A task can see the sizes that finished tasks of its stage have reported, so it may already know
    that the side is too large to broadcast. `marked` contains the name and kind of each key by
    which the coordinator prunes files, and `tasks` is the number of tasks in the stage.
    """
    limits = side.limits
    tables = iter(tables)
    bytes_max = min(limits.rows or 0, limits.task) if is_broadcast(limits) else 0
    if has_runtime_filter(limits) and not limits.expects_broadcast:
        # Tasks that run at once would all publish their rows, and so overflow the filter too.
        bytes_max = min(bytes_max, max(SHARE_BYTES_MIN, SHARE_FACTOR * (limits.rows or 0) // tasks))
    buffered, size = take_bytes(tables, bytes_max)
    if not buffered:
        return
    if is_broadcast(limits) and size <= bytes_max:
        data = encode_tables(buffered)
        if _fits(data):
            rows = sum(map(len, buffered))
            marks = _mark_keys(buffered, marked) if marked and rows <= KEY_ROWS_MAX else b""
            contribute(limits.rows_name, size, data, rows, marks)
            # A runtime filter would have to download these rows to get their keys.
            contribute(limits.keys_name, len(data), b"")
            return
    _report_over_limit(limits.rows_name, limits.rows)
    yield from _contribute_keys(side, chain(buffered, tables))


def _mark_keys(tables: Sequence[pa.Table], marked: Iterable[tuple[str, str]]) -> bytes:
    """Return the bitmap of the join keys, or no bytes if a key has an unexpected type or value."""
    marks: list[int] = []
    for name, kind in marked:
        columns = find_key_columns(tables, name, kind)
        keys = None if columns is None else list_keys(columns)
        if keys is None:
            return b""
        marks += (find_mark(name, key) for key in keys)
    return encode_marks(marks)


def _contribute_keys(side: SmallSide, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    limits = side.limits
    parts = []
    rows = 0
    rows_max = min(limits.keys or 0, limits.task) // HASH_BYTES if has_runtime_filter(limits) else 0
    for table in tables:
        rows += len(table)
        if rows <= rows_max:
            keys = extract_keys(table, side.keys)
            parts.append(keys if rows <= INTEGERS_MAX else as_hashes(keys))
        yield table
    if rows <= rows_max and _fits(data := encode_keys(parts)):
        contribute(limits.keys_name, len(data), data)
    else:
        _report_over_limit(limits.keys_name, limits.keys)


def _report_over_limit(name: str, limit: int | None) -> None:
    """Mark a join's broadcast data or runtime filter as too large to use.

    This reports a size above `limit`, so that later stages never use incomplete data.
    """
    if limit is not None:
        contribute(name, limit + 1, b"")


def _fits(data: bytes) -> bool:
    return len(data) + RESERVED_BYTES <= room()


def encode_tables(tables: Iterable[pa.Table]) -> bytes:
    """Serialize tables that may have different schemas, as happens during schema inference."""
    runs = (pa.concat_tables(run) for _, run in groupby(tables, attrgetter("schema")))
    return msgspec.msgpack.encode([serialize_table(run.combine_chunks()) for run in runs])


def decode_tables(data: bytes) -> Iterator[pa.Table]:
    """Yield the tables that `encode_tables` has serialized."""
    return map(deserialize_table, msgspec.msgpack.decode(data, type=list[bytes]))


def contributed_tables(limits: Limits) -> Iterator[pa.Table]:
    """Yield the tables that the tasks of a join's small side have published for broadcast."""
    for data in filter(None, contributions(limits.rows_name)):
        yield from decode_tables(data)


def load_broadcast(session: Session, limits: Limits) -> list[pa.Table]:
    """Like `contributed_tables`, but download the tables only once for each worker process."""
    return session.get_or_compute(limits.rows_name, lambda: list(contributed_tables(limits)))


class KeyFilter:
    """A runtime join filter of the keys on the small side. `bytes_max` limits its bitmap."""

    def __init__(self, large: LargeSide, bytes_max: int) -> None:
        self._keys = large.keys
        pieces = []
        for published in fetch_contributions(large.limits.keys_name):
            pieces.append(published[MARK + large.limits.keys_name])
            if data := published.get(MARK + large.limits.rows_name):
                parts = [extract_keys(table, large.other_keys) for table in decode_tables(data)]
                pieces.append(encode_keys(parts))
        self._set = KeySet(pieces, bytes_max)

    def apply(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        """Drop most of the rows that have no match in the join, and keep all matching rows."""
        seen = kept = 0
        tables = iter(tables)
        for table in tables:
            filtered = filter_rows(table, self._set.find(table, self._keys))
            yield filtered
            seen += len(table)
            kept += len(filtered)
            if seen >= TRIAL_ROWS and seen - kept < DROPPED_FRACTION_MIN * seen:
                break
        yield from tables
