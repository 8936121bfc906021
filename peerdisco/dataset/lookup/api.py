"""`Lookup`, and the immutable snapshot of a table that it reads."""

import threading
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound, Unavailable
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.tagging.tagnames import default_token, parse_tag
from peerdisco.client.tagging.walking import expand
from peerdisco.client.tracebacks import with_short_traceback, with_short_tracebacks
from peerdisco.client.warnings import did_you_mean, warn
from peerdisco.dataflow.columns.parquet_file import in_microseconds
from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataset.arguments import check_column_names
from peerdisco.dataset.lookup.keys import Key, KeyColumn, successor
from peerdisco.dataset.lookup.parts import Part, inspect_part
from peerdisco.dataset.lookup.row_groups import RowGroup, RowGroupIndex
from peerdisco.dataset.sources.files import FILES_AT_ONCE, inspect_files, list_files
from peerdisco.dataset.sources.reading import build_source
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.rows import iter_rows
from peerdisco.dataset.tables.schemas import conformed, find_field, lowercase_names, visible_schema
from peerdisco.errors import BadQuery
from peerdisco_common.plural import plural
from peerdisco_common.rest.file_names import readable
from peerdisco_common.urls import BLOB, TAG

FOOTER_BYTES_MAX = 32 << 20
"""The stored size of the footers that a lookup keeps. Any further footers are read on demand."""
QUIET_GROUPS_MAX, QUIET_ROWS_MAX = 2, 100_000
"""A table causes a warning if a typical key's lookup must search more row groups or rows."""


@with_short_tracebacks
class Lookup:
    """Reads the rows of given keys from a Parquet table in a tag, without running a job.

    The rows are the same as those of `filter`, in the order of the table. Lookups are fastest if
    the table was written with `sort(key).write(tag, row_group_rows=4096)`. A `Lookup` reads one
    version of the table until you call `refresh`, and threads can share it.

    Args:
        table: A tag, as a name or a `tag://` URL.
        key: The key column, which must contain strings, bytes, integers or dates.
        columns: The columns to return. By default, all columns are returned.
        peer: The cluster to use. See `connect`.

    Raises:
        NotFound: If the tag does not exist.
        BadInput: If the tag contains anything but Parquet files that are stored in the cluster.
        BadQuery: If a column does not exist, or the key column has another type.

    Example:
        >>> import peerdisco
        >>> prices = peerdisco.from_items({"item": ["tea", "cocoa"], "price": [3, 4]})
        >>> job = prices.sort("item").write("tag://prices", row_group_rows=4096)
        >>> peerdisco.Lookup("tag://prices", key="item").get("tea")
        [{'item': 'tea', 'price': 3}]
    """

    @with_short_traceback
    def __init__(
        self, table: str, key: str, *, columns: Sequence[str] | None = None, peer: Peer = None
    ) -> None:
        if not isinstance(table, str) or not isinstance(key, str):
            raise TypeError(
                'Lookup takes the names of a tag and of one column, as in Lookup("tag://prices", '
                'key="item"). To look up the rows of a dataset, write them to a tag first'
            )
        self._tag = parse_tag(table)
        self._key = key
        self._columns = None if columns is None else check_column_names("columns", columns)
        self._cluster = connect(peer)
        self._refreshing = threading.Lock()
        self._snapshot = self._open(*self._read_tag())

    @property
    def version(self) -> int:
        """The version of the tag that lookups read, as listed by `peerdisco ddfs history`."""
        return self._snapshot.version

    def get(self, key: Key) -> list[Any]:
        """Return the rows that have this key, as a list that is empty if there are none.

        Raises:
            TypeError: If the key does not have the type of the key column.
            NotFound: If garbage collection has removed this version of the table.
        """
        return self.get_many([key])

    def get_many(self, keys: Iterable[Key]) -> list[Any]:
        """Return the rows that have any of these keys, as one list. See `get` for the errors.

        Each row group is read only once, and a repeated key does not repeat its rows.
        """
        if isinstance(keys, str | bytes):
            raise TypeError("get_many takes a list of keys: use get for a single key")
        snapshot = self._snapshot
        converted = set(map(snapshot.key.convert, keys))
        if snapshot.key.python_type is None:
            return []
        least, end = snapshot.key.limits()
        wanted = sorted(key for key in converted if least <= key and (end is None or key < end))
        values = pa.array(wanted, snapshot.key.arrow_type)

        def select(group: RowGroup, column: Any) -> Any:
            if group.least is None:
                return compute.is_in(column, values)
            nearby = values[bisect_left(wanted, group.least) : bisect_right(wanted, group.most)]
            return compute.is_in(column, nearby)

        groups = snapshot.index.find([(key, successor(key)) for key in wanted])
        return list(snapshot.read(groups, select))

    def range(self, start: Key | None = None, stop: Key | None = None) -> Iterator[Any]:
        """Iterate over the rows with `start <= key < stop`. See `get` for the errors.

        A limit of None leaves that end open. Null keys never match. The rows are read on demand,
        and all come from the version that was current when you called `range`.
        """
        snapshot = self._snapshot
        first, last = (None if key is None else snapshot.key.convert(key) for key in (start, stop))
        if snapshot.key.python_type is None:
            return iter(())
        least, end = snapshot.key.limits()
        first = least if first is None else max(first, least)
        if any(limit is not None and limit <= first for limit in (last, end)):
            return iter(())
        if last is not None and end is not None and last >= end:
            last = None

        def select(_group: RowGroup, column: Any) -> Any:
            mask = compute.greater_equal(column, pa.scalar(first, column.type))
            if last is None:
                return mask
            return compute.and_(mask, compute.less(column, pa.scalar(last, column.type)))

        return snapshot.read(snapshot.index.find([(first, last)]), select)

    def refresh(self) -> bool:
        """Switch to the table's current version, and return True if its files have changed.

        Other threads keep reading the previous version in the meantime. If this method raises one
        of the constructor's errors, the previous version remains in use.
        """
        with self._refreshing:
            version, entries = self._read_tag()
            if entries == self._snapshot.entries:
                self._snapshot = replace(self._snapshot, version=version)
                return False
            self._snapshot = self._open(version, entries)
            return True

    def __repr__(self) -> str:
        return f"<Lookup of {self._snapshot.name} by {self._key}, version {self.version}>"

    def _read_tag(self) -> tuple[int, list[list[str]]]:
        name, token = self._tag.name, self._tag.token or default_token(write=False)
        tag = self._cluster.tag(name, token=token)
        entries = list(expand(self._cluster, tag.urls, token=token, ancestors=frozenset({name})))
        if not all(readable(entry)[0].startswith(BLOB) for entry in entries):
            raise BadInput(
                f"{TAG}{name} links to files outside the cluster, which could change: read the "
                "tag, and write its rows to another tag"
            )
        return tag.version, entries

    def _open(self, version: int, entries: list[list[str]]) -> _Snapshot:
        name = TAG + self._tag.name
        source = build_source(self._cluster, entries, "parquet", None, None, {})
        if source.stored is None and entries:  # A footer could not be read.
            for _ in _inspect_parts(self._cluster, source):  # This raises the reason if it lasts.
                pass
            raise Unavailable(f"cannot read the files of {name} at the moment: try again")
        schema = visible_schema(source.schema or pa.schema([]))
        key = KeyColumn(_find_column(name, schema, self._key))
        names = schema.names if self._columns is None else self._columns
        returned = pa.schema(dict.fromkeys(_find_column(name, schema, one) for one in names))
        parts: list[Part] = []
        groups: list[RowGroup] = []
        footer_bytes = 0
        for part in _inspect_parts(self._cluster, source) if key.python_type else ():
            groups += part.list_groups(len(parts), key)
            footer_bytes += part.footer.serialized_size
            parts.append(part if footer_bytes <= FOOTER_BYTES_MAX else replace(part, footer=None))
        index = RowGroupIndex(groups)
        _warn_if_slow(name, key.field.name, index)
        return _Snapshot(self._cluster, name, version, entries, key, returned, parts, index)


@dataclass(frozen=True)
class _Snapshot:
    """One version of a table. A lookup reads a single snapshot, so it needs no lock."""

    cluster: Cluster
    name: str
    version: int
    entries: list[list[str]]
    key: KeyColumn
    returned: pa.Schema
    parts: Sequence[Part]
    index: RowGroupIndex

    def read(
        self, groups: Iterable[RowGroup], select: Callable[[RowGroup, Any], Any]
    ) -> Iterator[Any]:
        """Yield the rows of these groups for which `select` returns True in its mask."""
        key = self.key.field
        schema = self.returned if key.name in self.returned.names else self.returned.append(key)
        wanted = lowercase_names(schema.names)
        try:
            for part, members in groupby(groups, attrgetter("part")):
                for group, stored in self.parts[part].read(self.cluster, members, wanted):
                    table = _conform(stored, schema)
                    mask = select(group, table[key.name].cast(self.key.arrow_type))
                    yield from iter_rows(filter_rows(table, mask).select(self.returned.names))
        except NotFound as error:
            raise NotFound(
                error.status,
                f"version {self.version} of {self.name} is no longer stored ({error}). Garbage "
                "collection removes the earlier versions of a table: call refresh() to read the "
                "current version",
            ) from None


def _conform(table: pa.Table, schema: pa.Schema) -> pa.Table:
    try:
        return conformed(table, schema)
    except BadQuery:  # Like a query, use microseconds for years that nanoseconds cannot reach.
        return conformed(table, pa.schema(f.with_type(in_microseconds(f.type)) for f in schema))


def _find_column(table: str, schema: pa.Schema, name: str) -> pa.Field:
    if name.lower() in lowercase_names(schema.names):
        return find_field(schema, name)
    if schema == visible_schema(pa.schema([])):  # A table that never had rows has no columns yet.
        return pa.field(name, pa.null())
    hint = did_you_mean(name, schema.names) or "."
    raise BadQuery(
        f"{table} has no column {name!r}{hint} Its columns are {', '.join(schema.names)}"
    )


def _inspect_parts(cluster: Cluster, source: Source) -> Iterator[Part]:
    """Yield the files of a source with their footers, of which only a few are read at a time."""
    assert isinstance(source.reader, partial)
    inspect = partial(inspect_part, source.reader.keywords["text_partitions"])
    files = list_files(cluster, source.inputs)
    for start in range(0, len(files), FILES_AT_ONCE):
        parts = inspect_files(cluster, files[start : start + FILES_AT_ONCE], inspect)
        if isinstance(parts, Exception):
            raise parts
        yield from parts


def _warn_if_slow(table: str, key: str, index: RowGroupIndex) -> None:
    groups, rows = index.estimate_cost()
    if groups > QUIET_GROUPS_MAX or rows > QUIET_ROWS_MAX:
        cause = f"is not sorted by {key!r}" if groups > 1 else "has large row groups"
        warn(
            f"{table} {cause}, so a typical lookup reads {plural(rows, 'row')} in "
            f"{plural(groups, 'row group')}. For faster lookups, write the table with "
            f".sort({key!r}).write({table!r}, row_group_rows=4096)"
        )
