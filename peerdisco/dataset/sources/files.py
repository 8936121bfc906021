"""Client-side listing and opening of a source's files, in order to find their columns."""

import io
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache, partial
from itertools import groupby, islice
from pathlib import Path
from typing import IO, Any
from urllib.parse import unquote

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import (
    CheckedPath,
    Input,
    Location,
    TableFile,
    find_inputs,
    name_location,
)
from peerdisco.client.jobs.output import is_external
from peerdisco.client.jobs.splitting import open_for_ranges
from peerdisco.client.opening import open_any
from peerdisco.client.steps.current import current_run, read_recorded
from peerdisco.client.tagging.walking import expand
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import BadRow, CorruptRecords, NoText, UnreadableKind
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.sources.folders import expand_folders, is_plain_folder
from peerdisco.spec.writing.table_folders import (
    is_marker,
    name_in_table,
    partition_folders,
    partition_values,
)
from peerdisco.stores.urls import locate
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.range_file import RangeFile, ReadAt
from peerdisco_common.rest.file_names import file_name, readable
from peerdisco_common.urls import BLOB, FILE, WEB, file_path, has_scheme, is_foreign, split_chain

FILES_AT_ONCE = 16
READ_AHEAD_BYTES = 64 << 10
PLAIN_PATH = type(Path())


@dataclass(frozen=True)
class File:
    """One input of a job: a file, or a chunk of a file.

    Attributes:
        job_input: The value that selects just this file when it is used as a job input.
        name: The name that the reader receives. It includes a chunk's line offset and any partition
            folders.
        place: The local path, or the URLs of the replicas.
    """

    job_input: Input
    name: str
    place: Path | Sequence[str]

    def is_path_or_at(self, *schemes: str) -> bool:
        """Return True if the file is a local path, or if its URL has one of these schemes."""
        return isinstance(self.place, Path) or self.place[0].startswith(schemes)

    def open(self, cluster: Cluster) -> IO[bytes]:
        """Open the file for binary reading, with seek support if possible.

        This can raise any exception, because some files are accessible only from the nodes.
        """
        if isinstance(self.place, Path):
            return self.place.open("rb")
        url = readable(self.place)[0]
        if url.startswith(FILE):
            return Path(file_path(url)).open("rb")
        if is_foreign(url):
            system, path = locate(url)
            return system.open(path)  # type: ignore[no-any-return]  # fsspec has no types
        if url.startswith((BLOB, *WEB)):
            size, _, read_at = open_for_ranges(cluster, url)
            if size:
                return io.BufferedReader(_Ranges(size, read_at))
        return open_any(cluster, self.place)


class _Ranges(RangeFile):
    def __init__(self, size: int, read_at: ReadAt) -> None:
        self.size = size
        self._read_at = read_at

    def read_at(self, offset: int, size: int) -> bytes:
        size = min(size, self.size - offset)
        return self._read_at(offset, size) if size > 0 else b""


def limit_read_ahead(content: Any) -> None:
    """Prepare an open file for small reads, for which fsspec would download tens of megabytes."""
    if getattr(getattr(content, "cache", None), "name", "") in ("readahead", "bytes"):
        content.cache.blocksize = READ_AHEAD_BYTES


def pin_files(cluster: Cluster, inputs: Sequence[Input]) -> Sequence[Input]:
    """Expand glob patterns and folders into a fixed list of files.

    Tags are kept, because the nodes expand them. If any tag is protected, all inputs are returned
    unchanged, because the job must know about that tag. Raises BadInput for an invalid input.
    """
    in_tables: set[str] = set()
    protected: list[str] = []
    inputs, places = _find(cluster, inputs, protected=protected.append, in_table=in_tables.add)
    if protected:
        return inputs
    if not (in_tables or current_run()):  # A run's journal compares the types of the inputs.
        return [CheckedPath(place) if type(place) is PLAIN_PATH else place for place in places]
    pairs = zip(places, map(name_location, places), strict=True)
    return [TableFile(name) if name in in_tables else place for place, name in pairs]


def _find(
    cluster: Cluster, inputs: Sequence[Input], **callbacks: Any
) -> tuple[Sequence[Input], list[Location]]:
    """Locate the files of the inputs.

    Returns the inputs, with any plain folder replaced by its files, and the locations of the files.
    """
    try:
        return inputs, find_inputs(cluster, inputs, **callbacks)
    except BadInput:  # Trying this first saves a second listing of each table.
        if not any(map(is_plain_folder, inputs)):
            raise
    inputs = expand_folders(inputs)
    return inputs, find_inputs(cluster, inputs, **callbacks)


def list_files(cluster: Cluster, inputs: Iterable[Input], count: int | None = None) -> list[File]:
    """List the files of the given inputs, stopping after `count` files if that is set."""
    in_tables: set[str] = set()

    def files_at(place: Any) -> Iterator[File]:
        for location in [place] if isinstance(place, Path) else expand(cluster, [place]):
            if isinstance(location, Path):
                name = name_location(location)
            else:
                name = str(file_name(location) or location[0])
            if name in in_tables:
                yield File(TableFile(name), name_in_table(name), location)
            elif not is_marker(name):
                yield File(location, name, location)

    _, places = _find(cluster, list(inputs), in_table=in_tables.add)
    return list(islice((file for place in places for file in files_at(place)), count))


def inspect_files[T](
    cluster: Cluster, files: Sequence[File], inspect: Callable[[Any, File], T]
) -> list[T] | Exception:
    """Open the files concurrently, and return the result of `inspect` for each file.

    If a file cannot be opened from this machine, the exception is returned instead of a list.
    Invalid file contents raise BadInput.
    """
    results: list[T] = []
    for is_recorded, members in groupby(files, lambda file: is_external(file.place)):
        group = list(members)
        perform = partial(_inspect_concurrently, cluster, group, inspect)
        # By the time that a run restarts, its own writes may have removed these files.
        places = [file.place for file in group]
        inspected = read_recorded("inspect files", places, perform) if is_recorded else perform()
        if isinstance(inspected, Exception):
            return inspected
        results += inspected
    return results


def _inspect_concurrently[T](
    cluster: Cluster, files: Sequence[File], inspect: Callable[[Any, File], T]
) -> list[T] | Exception:
    def open_and_inspect(file: File) -> T:
        with file.open(cluster) as content:
            return inspect(content, file)

    pool = ThreadPoolExecutor(FILES_AT_ONCE)
    try:
        return list((pool.map if len(files) > 1 else map)(open_and_inspect, files))
    except (BadRow, CorruptRecords, NoText, UnreadableKind) as error:
        raise BadInput(str(error)) from None
    except Exception as error:  # fsspec's exceptions have no common base class.
        return error
    finally:
        pool.shutdown(cancel_futures=True)


def warn_of_folders(source: str, files: Iterable[File], columns: Iterable[str]) -> None:
    """Warn if files are in `key=value` folders whose partition columns will not be read."""
    known = {name.lower() for name in columns}
    for file in files:
        name = origin_of(file.name)[0]
        is_alone = name.endswith(source.removeprefix("./"))
        folders = [] if is_alone or partition_values(name) else partition_folders(name)
        lost = [
            folder for folder in folders if unquote(folder.partition("=")[0]).lower() not in known
        ]
        if lost:
            names = ", ".join(repr(folder.partition("=")[0]) for folder in lost)
            warn(
                f"{source} leaves out the columns of folders such as {'/'.join(lost)}: {names}. To "
                "get them, read the folder of the whole table, which must have Parquet files"
            )
            return


def list_locations(inputs: Iterable[Input]) -> Iterator[str]:
    """Yield the paths and fsspec URLs among the inputs, with symbolic links to folders resolved."""
    resolve = cache(os.path.realpath)
    for entry in inputs:
        name = str(entry) if isinstance(entry, str | Path) else next(iter(entry), "")
        if name.startswith(FILE) or not has_scheme(name):
            folder, file = os.path.split(file_path(name) if name.startswith(FILE) else name)
            yield with_slashes(os.path.join(resolve(folder), file))
        elif is_foreign(name) and not split_chain(name)[1]:
            yield name
