"""Refuses to read a Delta table's Parquet files directly.

Only the log knows which files and rows are current, and what the columns are called. A single file
that the user has named is always read.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import Input, find_inputs
from peerdisco.client.jobs.output import is_external
from peerdisco.client.steps.current import read_recorded
from peerdisco.client.warnings import warn
from peerdisco.dataset.sources.delta.log import LOG_FOLDER, has_log
from peerdisco.dataset.sources.files import FILES_AT_ONCE, File, list_locations
from peerdisco.dataset.sources.listing import Lister
from peerdisco.dataset.sources.source import Source
from peerdisco.spec.writing.table_folders import is_marker, is_partition
from peerdisco.spec.writing.written_output import shown
from peerdisco.stores.urls import locate
from peerdisco_common.urls import is_foreign

PROBES_MAX = 8
"""With more remote folders than this, one recursive listing replaces a request for each folder."""

_RANDOM_PREFIX = re.compile(r"[0-9A-Za-z]{2}")
"""Some writers put data files into folders with such names, instead of partition folders."""


@dataclass(frozen=True)
class CheckedSource(Source):
    """A Parquet source that checks before each action that its files are not in a Delta table.

    The check is repeated because each action lists the files again.

    Attributes:
        given: The inputs that were passed to `read`. It is empty once the files are fixed.
    """

    given: Sequence[Input] = ()

    def with_fixed_files(self, cluster: Cluster, lister: Lister | None = None) -> Source:
        fixed = super().with_fixed_files(cluster, lister)
        assert isinstance(fixed, CheckedSource)
        if self.given:
            # Patterns remain among the inputs if one of the inputs is a protected tag.
            patterns = [entry for entry in fixed.inputs if type(entry) is str]
            files = [entry for entry in fixed.inputs if type(entry) is not str]
            given = self.anchor.resolve(self.given)
            places = [*files, *find_inputs(cluster, patterns)]
            if set(list_locations(places)) - set(list_locations(given)):
                _check_files(given, places)
        return replace(fixed, given=())


def check_direct_read(source: Source, files: Sequence[File]) -> Source:
    """Raise BadInput if these Parquet files are within a Delta table.

    The returned source repeats this check before each later action.
    """
    _check_files(source.inputs, [file.place for file in files])
    return CheckedSource(**vars(source), given=source.inputs)


def _check_files(given: Sequence[Input], places: Iterable[Input]) -> None:
    names = [name for name in list_locations(places) if not is_marker(name)]
    if not names or (len(names) == 1 and names[0] in list_locations(given)):
        return
    perform = partial(_find_problem, given, names)
    is_recorded = any(map(is_external, given))
    problem = (
        read_recorded("compare files with Delta logs", given, perform) if is_recorded else perform()
    )
    if problem:
        raise BadInput(problem)


def _find_problem(given: Sequence[Input], names: Sequence[str]) -> str:
    """Return an error message if any of the files is within a Delta table, or else ""."""
    folders = {name.rpartition("/")[0] for name in names}
    roots = _find_tables(given, {root for folder in folders for root in _possible_roots(folder)})
    if not roots:
        return ""
    table = shown(min(roots))
    return (
        f"these Parquet files bypass the log of the Delta table {table}, so they may contain "
        f"deleted or outdated rows. Call read({table!r}) without a format, and select rows with "
        "filter"
    )


def _possible_roots(folder: str) -> Iterator[str]:
    """Yield the folders that could be the root of a Delta table with data files in `folder`."""
    yield folder
    parent, _, name = folder.rpartition("/")
    if not parent.strip("/") or parent.endswith(":/"):
        return
    if is_partition(name):
        yield from _possible_roots(parent)
    elif _RANDOM_PREFIX.fullmatch(name):
        yield parent


def _find_tables(given: Sequence[Input], candidates: Collection[str]) -> set[str]:
    """Return the folders that contain a Delta log.

    Where an input was found by a recursive listing, the same listing shows all logs. Any other
    pattern has cost a request for each of its folders already.
    """
    tables = {folder for folder in candidates if not is_foreign(folder) and has_log(folder)}
    remote = set(filter(is_foreign, candidates))
    for url in list_locations(given) if len(remote) > PROBES_MAX else ():
        if is_foreign(url) and (url.endswith("/") or "**" in url):
            top = url.partition("*")[0].rpartition("/")[0]
            below = {folder for folder in remote if folder.startswith(f"{top}/")}
            with suppress(Exception):  # fsspec's exceptions have no common base class.
                tables |= below.intersection(_list_tables(top) if below else ())
                remote -= below
    if remote:
        with ThreadPoolExecutor(FILES_AT_ONCE) as pool:
            answers = dict(zip(remote, pool.map(_has_remote_log, remote), strict=True))
        tables.update(folder for folder, is_table in answers.items() if is_table)
        if unknown := sorted(folder for folder, is_table in answers.items() if is_table is None):
            # This is no error, because a user may have access to only a part of the bucket.
            warn(
                f"cannot list {shown(unknown[0])}/{LOG_FOLDER}. If that folder exists, these "
                "files belong to a Delta table, and may contain deleted or outdated rows"
            )
    return tables


def _list_tables(top: str) -> Iterator[str]:
    system, path = locate(top)
    for name in system.find(path):
        table, found, _ = (
            name.lstrip("/").removeprefix(path.strip("/")).partition(f"/{LOG_FOLDER}/")
        )
        if found:
            yield top + table


def _has_remote_log(folder: str) -> bool | None:
    """Return whether a remote folder contains a Delta log.

    Returns None if the object store fails or denies the request.

    This uses any listings that fsspec has kept from expanding the inputs.
    """
    with suppress(Exception):  # fsspec's exceptions have no common base class.
        system, path = locate(folder)
        return bool(system.isdir(f"{path.rstrip('/')}/{LOG_FOLDER}"))
    return None
