"""The client's description of what a dataset reads: inputs, reader and schema."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.jobs.output import is_external
from peerdisco.client.warnings import warn
from peerdisco.dataflow.formats import text_of
from peerdisco.dataflow.reader_kinds import ReaderKind, kind_of
from peerdisco.dataflow.texts.decoding import utf8
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.anchor import Anchor
from peerdisco.dataset.sources.deliveries import Load
from peerdisco.dataset.sources.doubts import Doubts
from peerdisco.dataset.sources.drift import Drift
from peerdisco.dataset.sources.files import File, list_files, pin_files
from peerdisco.dataset.sources.listing import Lister, Listing
from peerdisco.dataset.sources.statistics import (
    Statistics,
    estimate_lines,
    statistics_from_files,
    statistics_from_footers,
)
from peerdisco.dataset.tables.schemas import (
    RequiredColumns,
    is_wanted,
    lowercase_names,
    visible_names,
)
from peerdisco.errors import BadQuery

LISTED_MAX = 4096
"""A source with more files than this is assumed to be large, and is not inspected."""


@dataclass(eq=False)
class StoredRows:
    """The job whose results `persist` or `read_sql` has kept. All copies of a source share it."""

    job: str
    is_inline: bool
    is_deleted: bool = False


@dataclass(frozen=True)
class Source:
    """The files or items that a query reads, which become one named input of its job.

    Attributes:
        schema: The columns, if they are known. `read.schema` is set only if the reader produces
            tables with that schema.
        stored: The Parquet columns whose statistics can be used to skip row groups.
        selects: Whether the reader accepts a `columns` argument.
        spellings: Variants of the column names, in another letter case, that some files use.
        uneven_columns: The columns that some Parquet files lack, or store with another type.
        lacks_declared: Whether some CSV, Excel or Parquet file lacks a column of `schema=`.
        is_files: Whether `inputs` come from the user, and may be patterns, folders or tags.
        is_stored: Whether the files are read in place, instead of being uploaded for each action.
        options: The CSV and Excel options that the user passed, as text.
        is_folder: Whether the user passed a plain folder, and so has not chosen the files.
        statistics: Size estimates, which are collected only if a join needs them.
        bounds: Comparisons that all rows used by the query satisfy.
        folders: The partition values of each file, keyed by file name.
        find_excluded: For a table whose metadata describes its files, a function that returns the
            names of the files in which no row satisfies the given `bounds`.
        skipped: A description of the files that partition pruning has removed from `inputs`.
        may_widen: Whether some types were inferred from only a sample of the rows.
        drift: Detects whether the files' columns have changed since `read` was called.
        listings: The table versions that the rows come from, once the file list is fixed.
        is_from_csv: Whether some types were inferred from CSV or Excel.
        valueless: The CSV or Excel columns that have no sampled value, and so fit any type.
        with_documents: For a data frame with dictionaries, a function that rebuilds the source with
            the named columns as JSON. The names are lowercase.
        sample_rows: For JSON without a schema, a function that returns the first few rows.
        sample_column: For other sources, a function that returns a few values of a string column.
        doubts: The undecided columns.
        anchor: The folder to which the relative paths in `inputs` refer.
        stored_rows: The job that holds the rows, if they are the result of an earlier query.
        may_hide_totals: Whether that query may have aggregated or changed the values that it read.
        is_interval: Whether that query has selected rows with `run_interval().contains`.
        whole_tables: The tables which that query has read; see `reloading.list_whole_tables`.
        has_chosen_tasks: Whether the user has chosen among how many tasks the items are divided.
        loads: The files that the rows come from, if they were read with `not_in`.
        libraries: What the reader imports. A job with `packages` receives these too.
    """

    name: str
    inputs: Sequence[Input]
    read: Read
    reader: Callable[..., Any] | None = None
    schema: pa.Schema | None = None
    stored: pa.Schema | None = None
    encoding: str | None = None
    selects: bool = False
    spellings: Sequence[str] = ()
    is_files: bool = True
    is_stored: bool = False
    options: str = ""
    is_folder: bool = False
    statistics: Statistics | None = None
    bounds: Sequence[tuple[str, str, Any]] = ()
    folders: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    find_excluded: Callable[[Sequence[tuple[str, str, Any]]], Collection[str]] | None = None
    skipped: str = ""
    may_widen: bool = False
    drift: Drift | None = None
    listings: Sequence[Listing] = ()
    is_from_csv: bool = False
    valueless: Collection[str] = ()
    with_documents: Callable[[Collection[str]], Source] | None = None
    sample_rows: Callable[[], Sequence[Any]] | None = None
    anchor: Anchor = field(default_factory=Anchor)
    stored_rows: StoredRows | None = None
    may_hide_totals: bool = False
    is_interval: bool = False
    whole_tables: frozenset[str] = frozenset()
    libraries: Sequence[str] = ()
    uneven_columns: Collection[str] = ()
    has_chosen_tasks: bool = False
    sample_column: Callable[[str], Sequence[Any]] | None = None
    doubts: Doubts = field(default_factory=dict)
    loads: Sequence[Load] = ()
    lacks_declared: bool = False

    @property
    def anchored_inputs(self) -> Sequence[Input]:
        """The inputs, in a form that is valid in the current working directory."""
        return self.anchor.resolve(self.inputs)

    @property
    def is_in_memory(self) -> bool:
        """Whether this process holds the rows, and the planner may choose their tasks."""
        return decoding.find_items(self.read.decode) is not None and not self.has_chosen_tasks

    def reader_for(self, wanted: RequiredColumns) -> Callable[..., Any] | None:
        if not self.selects or self.reader is None:
            return self.reader
        names = [*self._columns(wanted), *(n for n in self.spellings if is_wanted(n, wanted))]
        reader = partial(self.reader, columns=None if wanted is None else names)
        return partial(reader, skip_unless=self.bounds) if self.bounds else reader

    @property
    def is_retypable(self) -> bool:
        """Whether the reader parses the strings of CSV files or sheets."""
        return "guess" in getattr(self.reader, "keywords", {})

    def with_types(self, kinds: Mapping[str, pa.DataType]) -> Source:
        """Return a retypable source in which some columns have other types."""
        reader: Any = self.reader
        guess: Any = self.read.guess
        retyped = guess.with_types(kinds, self.valueless)
        own = reader.keywords["guess"].with_types(kinds, self.valueless)
        decided = lowercase_names(kinds)
        return replace(
            self,
            read=replace(self.read, guess=retyped, schema=retyped.revised(())),
            reader=partial(reader, guess=own),
            schema=own.schema,
            valueless=[name for name in self.valueless if name not in kinds],
            doubts={
                name: doubt
                for name, doubt in self.doubts.items()
                if name not in decided or doubt.other_names
            },
        )

    def _columns(self, wanted: RequiredColumns) -> list[str]:
        return [name for name in visible_names(self.schema) if is_wanted(name, wanted)]

    def describe(self, wanted: RequiredColumns) -> str:
        if self.schema is None:
            return f"read {self.name}"
        limited = ", ".join(dict.fromkeys(name for name, _, _ in self.bounds))
        skips = (self.skipped, limited and f"skip row groups by {limited}")
        skipping = "".join(f"; {skip}" for skip in skips if skip)
        return f"read {self.name}: {', '.join(self._columns(wanted)) or 'no column'}{skipping}"

    def with_fixed_files(self, cluster: Cluster, lister: Lister | None = None) -> Source:
        """Return the source with a fixed file list, so that a whole action sees the same files.

        With a `lister`, the versions of the tables are recorded too. This warns if the columns have
        changed since `read` was called, and raises BadQuery if `unpersist` has deleted the rows.
        """
        if self.stored_rows and self.stored_rows.is_deleted:
            raise BadQuery(
                f"this query reads {self.name}, which unpersist() has deleted. Call unpersist() "
                "only after the last action on every dataset that is built on those rows"
            )
        if not self.is_files:
            return self
        anchored = self.anchored_inputs
        inputs, listings = lister.pin(anchored) if lister else (pin_files(cluster, anchored), [])
        inputs = self.anchor.restore_names(cluster, self.inputs, inputs)
        changes, doubts = self.drift.inspect(cluster, inputs) if self.drift else ("", {})
        if changes:
            warn(
                f"the columns of {self.name} have changed since read was called: {changes}. This "
                "dataset still has the earlier columns. Call read again"
            )
            listings = [replace(listing, changed_columns=changes) for listing in listings]
        listings = [*self.listings, *listings]
        doubts = {**self.doubts, **doubts}
        return replace(self, inputs=inputs, drift=None, listings=listings, doubts=doubts)

    def with_statistics(self, cluster: Cluster, compared: Collection[str]) -> Source:
        """Return the source with statistics, including value ranges of the `compared` columns."""
        if self.statistics is not None:
            return self
        files = list_files(cluster, self.inputs, LISTED_MAX + 1)
        if len(files) > LISTED_MAX:
            statistics = Statistics()
        elif self.stored is not None:
            statistics = statistics_from_footers(cluster, files, self.schema, compared)
        else:
            statistics = statistics_from_files(cluster, files)
        return replace(self, statistics=statistics)

    def rows(self, cluster: Cluster) -> float:
        """Estimate the number of rows for progress displays, or return 0 if it is unknown."""
        if not self.is_files or self.stored is not None:
            known = (
                self.with_statistics(cluster, ()).statistics if self.is_files else self.statistics
            )
            return known.rows if known and known.is_counted else 0
        if kind_of(self.reader) is ReaderKind.STORED:  # Such files have no lines to count.
            return 0
        files = list_files(cluster, self.inputs)
        return len(files) if self.read.decode is decoding.files else estimate_lines(cluster, files)

    def may_lack_tasks(self, cluster: Cluster) -> bool:
        """Return True if the source might produce no task, as an empty local text file does."""
        first = list_files(cluster, self.inputs, 1) if self.is_files else self.inputs
        if not first or not isinstance(first[0], File) or not isinstance(first[0].place, Path):
            return not first
        if kind_of(self.reader) is ReaderKind.STORED:  # Each file is a task.
            return False
        if is_external(first[0].place):
            return True  # A run may have removed the file before it restarted, so do not open it.
        try:
            with first[0].place.open("rb") as file:
                return not utf8(text_of(file)).read(1)
        except ValueError:  # The file is not text.
            return False
