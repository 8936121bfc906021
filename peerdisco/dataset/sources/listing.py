"""Tracking of the part files that a table contained when a query read it.

A write that has read its own target may remove only those parts. The query must therefore read
exactly the listed parts, instead of leaving the expansion of the tag to the nodes.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import Input, ProtectedEntry, find_inputs
from peerdisco.client.jobs.output import committed_parts, parts_by_table
from peerdisco.client.table_ids import table_id
from peerdisco.client.tagging.tagnames import TAG_NAME, default_token, istag, parse_tag
from peerdisco.dataset.sources.files import pin_files
from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.written_output import is_tag
from peerdisco_common.rest.file_names import file_name
from peerdisco_common.urls import FILE, TAG, is_foreign

type Entries = Sequence[Sequence[str]]


@dataclass(eq=False)
class KnownParts:
    """The files of a table that a persisted dataset may replace when it is written back.

    Each write by that dataset updates this set.
    """

    paths: frozenset[str]


@dataclass(frozen=True)
class Listing:
    """The part files of one version of a table, which is a tag or a folder.

    Attributes:
        table: The `table_id` of the tag or folder.
        paths: The paths of all part files, including files that the query skips.
        version: The version that the user requested, or None for the current version.
        changed_columns: A description of any column changes since the query was built.
        has_filtered: Whether the table may already have excluded rows from a source that is the
            stored result of an earlier query.
        known: For the result of `persist`, the paths as updated by the dataset's own writes.
    """

    table: str
    paths: frozenset[str]
    version: int | None = None
    changed_columns: str = ""
    has_filtered: bool = False
    known: KnownParts | None = None

    def tracking_own_writes(self) -> Listing:
        """Return a listing for a dataset that may be written back to this table several times."""
        return replace(self, known=self.known or KnownParts(self.paths))

    def after_own_writes(self) -> Listing:
        """Return the listing, updated with the files that the dataset itself has written since."""
        return replace(self, paths=self.known.paths) if self.known else self


def list_version(cluster: Cluster, tag: object, version: int) -> tuple[Entries, Listing]:
    """Return the job inputs and the file listing for an earlier version of a tag."""
    if isinstance(version, bool) or not isinstance(version, int):
        raise TypeError(
            f"version must be a number that `peerdisco ddfs history` lists; got {version!r}"
        )
    tag = as_url(tag)
    if not (isinstance(tag, str) and is_tag(tag)):
        raise BadInput(
            f"version= needs one tag, as in read('tag://orders', version={version}). Folders and "
            "files keep no earlier versions"
        )
    reference = parse_tag(tag)
    entries = read_entries(cluster, reference.name, reference.token, version)
    return entries, Listing(TAG + reference.name, _paths_in(entries), version)


def read_entries(
    cluster: Cluster, name: str, token: str | None = None, version: int | None = None
) -> Entries:
    """Return a tag's entries as job inputs, or raise NotFound or TokenNeeded."""
    tag = cluster.tag(name, token=token or default_token(write=False), version=version)
    return [ProtectedEntry(urls, name) for urls in tag.urls] if tag.read_protected else tag.urls


class Lister:
    """Records the current files of the tables that one dataset action reads.

    Args:
        target: The only table of interest. None stands for all tables, since the result of
            `persist` may later be written anywhere.
    """

    def __init__(self, cluster: Cluster, target: str | None) -> None:
        self._cluster = cluster
        self._target = target and table_id(target)
        self._tags: dict[str, Entries] = {}

    def pin(self, original: Sequence[Input]) -> tuple[Sequence[Input], list[Listing]]:
        """Replace the tables among a job's inputs with their current part files.

        Returns the new inputs and the file listings. If the lister has a target table, only that
        table is listed.
        """
        inputs, listings = self._pin_folders(original)
        if self._target and not is_tag(self._target):
            return inputs, listings
        visited: dict[str, None] = {}
        expanded = list(self._expand(map(as_url, inputs), visited, (), None))
        tags = [
            Listing(TAG + name, _paths_in(self._tags[name]))
            for name in visited
            if self._target in (None, TAG + name) and _is_table(self._tags[name])
        ]
        return (expanded if tags else inputs), [*listings, *tags]

    def _pin_folders(self, original: Sequence[Input]) -> tuple[Sequence[Input], list[Listing]]:
        inputs = pin_files(self._cluster, original)
        if self._target and is_tag(self._target):
            return inputs, []
        roots = [root for root in self._by_folder(inputs) if self._target in (None, table_id(root))]
        if not roots:
            return inputs, []
        # The source is listed again after the folders. A part that is committed in between is then
        # read. In the other order it would count as listed, and be removed without being read.
        parts = {root: frozenset(committed_parts(root)) for root in roots}
        inputs = pin_files(self._cluster, original)
        read = self._by_folder(inputs)
        return inputs, [
            Listing(table_id(root), parts[root].union(read.get(root, ()))) for root in roots
        ]

    def _by_folder(self, inputs: Sequence[Input]) -> dict[str, list[str]]:
        """Group the part files among the inputs by the folder of their table."""
        places = find_inputs(self._cluster, inputs)
        paths = [str(place.absolute()) for place in places if isinstance(place, Path)]
        urls = [place[0] for place in places if not isinstance(place, Path)]
        in_folders = [url for url in urls if is_foreign(url) or url.startswith(FILE)]
        return parts_by_table([*paths, *in_folders])

    def _expand(
        self,
        inputs: Iterable[Input],
        visited: dict[str, None],
        ancestors: tuple[str, ...],
        token: str | None,
    ) -> Iterator[Input]:
        """Yield the inputs, recursively replacing each tag with its entries.

        Tags are expanded as the nodes would expand them. Their names are added to `visited`.
        """
        for entry in inputs:
            url = str(entry) if isinstance(entry, str | Path) else next(iter(entry), "")
            if not istag(url):
                yield entry
                continue
            tag = parse_tag(url)
            if tag.name in ancestors:
                continue
            inner_token = tag.token or token
            if tag.name not in self._tags:
                self._tags[tag.name] = read_entries(self._cluster, tag.name, inner_token)
            visited[tag.name] = None
            yield from self._expand(
                self._tags[tag.name], visited, (*ancestors, tag.name), inner_token
            )


def as_url(location: object) -> Any:
    """Convert a bare tag name to a `tag://` URL, and return any other input unchanged."""
    is_name = (
        isinstance(location, str) and TAG_NAME.fullmatch(location) and not os.path.exists(location)
    )
    return f"{TAG}{location}" if is_name else location


def _is_table(entries: Entries) -> bool:
    return all(file and parse_part_path(file.name) for file in map(file_name, entries))


def _paths_in(entries: Entries) -> frozenset[str]:
    return frozenset(file.name for file in map(file_name, entries) if file)
