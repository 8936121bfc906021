"""`Source`: what a dataset reads, on the client: a job's inputs, their reader and their columns."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.warnings import warn
from peerdisco.dataflow.formats import text_of
from peerdisco.dataflow.texts.decoding import utf8
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.drift import Drift
from peerdisco.dataset.sources.files import File, files_of, pinned
from peerdisco.dataset.sources.listing import Lister, Listing
from peerdisco.dataset.sources.statistics import Statistics, lines_of, of_files, of_footers
from peerdisco.dataset.tables.schemas import Wanted, is_wanted, names_of

LISTED_MAX = 4096
"""A source with more files counts as large, without a look at them."""


@dataclass(frozen=True)
class Source:
    """One named input of a query's job.

    Attributes:
        schema: The columns, if they are known; `read` has them only if it gives such tables.
        stored: The columns of Parquet files whose statistics have the types of `schema`.
        selects: Whether the reader takes `columns`.
        spellings: The names that some files have for its columns, in another letter case.
        is_files: Whether `inputs` are the user's, and may be patterns, folders or tags.
        is_stored: Whether its files stay where they are, and are not uploaded for each action.
        statistics: None until a join needs them.
        bounds: Comparisons that hold for all rows which the query uses.
        folders: The values that each file gets from its folders, by its name.
        skipped: Says which files `inputs` leaves out for these values.
        may_widen: Whether some types are guessed from a part of its rows.
        drift: Finds out whether its files still have the columns that `read` has found.
        listings: The versions of the tables that its rows come from, once these are fixed.
        is_from_csv: Whether some of its types were inferred from CSV.
        with_strings: For CSV, returns the source again, with the named columns as strings.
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
    statistics: Statistics | None = None
    bounds: Sequence[tuple[str, str, Any]] = ()
    folders: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    skipped: str = ""
    may_widen: bool = False
    drift: Drift | None = None
    listings: Sequence[Listing] = ()
    is_from_csv: bool = False
    with_strings: Callable[[Sequence[str]], Source] | None = None

    def reader_for(self, wanted: Wanted) -> Callable[..., Any] | None:
        if not self.selects or self.reader is None:
            return self.reader
        names = [*self._columns(wanted), *(n for n in self.spellings if is_wanted(n, wanted))]
        reader = partial(self.reader, columns=None if wanted is None else names)
        return partial(reader, skip_unless=self.bounds) if self.bounds else reader

    def _columns(self, wanted: Wanted) -> list[str]:
        return [name for name in names_of(self.schema) if is_wanted(name, wanted)]

    def described(self, wanted: Wanted) -> str:
        if self.schema is None:
            return f"read {self.name}"
        limited = ", ".join(dict.fromkeys(name for name, _, _ in self.bounds))
        skips = (self.skipped, limited and f"skip row groups by {limited}")
        skipping = "".join(f"; {one}" for one in skips if one)
        return f"read {self.name}: {', '.join(self._columns(wanted)) or 'no column'}{skipping}"

    def listed(self, cluster: Cluster, lister: Lister | None = None) -> Source:
        """The source with the files that it has now: all steps of one action see the same.

        With a `lister` it also records their tables' versions. It warns if columns have changed.
        """
        if not self.is_files:
            return self
        inputs, listings = lister.pin(self.inputs) if lister else (pinned(cluster, self.inputs), [])
        if self.drift and (changes := self.drift.describe(cluster, inputs)):
            warn(
                f"the columns of {self.name} have changed since read was called: {changes}. This "
                "dataset still has the earlier columns. Call read again"
            )
            listings = [replace(one, changed_columns=changes) for one in listings]
        return replace(self, inputs=inputs, drift=None, listings=[*self.listings, *listings])

    def measured(self, cluster: Cluster, compared: Collection[str]) -> Source:
        """The source with its statistics, which have the extremes of the `compared` columns."""
        if self.statistics is not None:
            return self
        files = files_of(cluster, self.inputs, LISTED_MAX + 1)
        if len(files) > LISTED_MAX:
            found = Statistics()
        elif self.stored is not None:
            found = of_footers(cluster, files, self.schema, compared)
        else:
            found = of_files(cluster, files)
        return replace(self, statistics=found)

    def rows(self, cluster: Cluster) -> float:
        """About how many rows it has, for display; 0 if that is unknown."""
        if not self.is_files or self.stored is not None:
            known = self.measured(cluster, ()).statistics if self.is_files else self.statistics
            return known.rows if known and known.is_counted else 0
        files = files_of(cluster, self.inputs)
        return len(files) if self.read.decode is decoding.files else lines_of(cluster, files)

    def may_lack_tasks(self, cluster: Cluster) -> bool:
        """Whether a job may have no task for it: an empty local text is not uploaded."""
        first = files_of(cluster, self.inputs, 1) if self.is_files else self.inputs
        if not first or not isinstance(first[0], File) or not isinstance(first[0].place, Path):
            return not first
        try:
            with first[0].place.open("rb") as file:
                return not utf8(text_of(file)).read(1)
        except ValueError:  # it is no text
            return False
