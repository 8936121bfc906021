"""The files behind a source, as the client lists and opens them to learn their columns."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import IO, Any, TypeVar
from urllib.parse import unquote

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import Input, TableFile, find_inputs
from peerdisco.client.jobs.splitting import opened_in_ranges
from peerdisco.client.opening import open_any
from peerdisco.client.tagging.walking import expand
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import BadRow, CorruptRecords, NoText, UnreadableKind
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.spec.table_folders import (
    is_marker,
    name_in_table,
    partition_folders,
    partition_values,
)
from peerdisco.stores.urls import locate
from peerdisco_common.range_file import RangeFile, ReadAt
from peerdisco_common.rest.file_names import file_name, readable
from peerdisco_common.urls import BLOB, FILE, WEB, file_path, is_foreign

T = TypeVar("T")
FILES_AT_ONCE = 16


@dataclass(frozen=True)
class File:
    """One input of a job: a file, or a chunk of one.

    Attributes:
        given: What names it alone among a job's inputs.
        name: As its reader is told it, with the lines of a chunk and the columns of its folders.
    """

    given: Input
    name: str
    place: Path | Sequence[str]

    def open(self, cluster: Cluster) -> IO[bytes]:
        """Open it, seekable if possible. It may raise anything: some only the nodes can read."""
        if isinstance(self.place, Path):
            return self.place.open("rb")
        url = readable(self.place)[0]
        if url.startswith(FILE):
            return Path(file_path(url)).open("rb")
        if is_foreign(url):
            system, path = locate(url)
            return system.open(path)  # type: ignore[no-any-return]  # fsspec has no types
        if url.startswith((BLOB, *WEB)):
            size, _, read_at = opened_in_ranges(cluster, url)
            if size:
                return io.BufferedReader(_Ranges(size, read_at))
        return open_any(cluster, self.place)


class _Ranges(RangeFile):
    def __init__(self, size: int, read_at: ReadAt) -> None:
        self.size, self._read_at = size, read_at

    def read_at(self, offset: int, size: int) -> bytes:
        size = min(size, self.size - offset)
        return self._read_at(offset, size) if size > 0 else b""


def pinned(cluster: Cluster, given: Sequence[Input]) -> Sequence[Input]:
    """Replace patterns and folders by their files, so that none is listed again. Raises BadInput.

    Tags stay, since nodes expand them. So does all beside a protected one, which a job must know.
    """
    in_tables: set[str] = set()
    protected: list[str] = []
    places = find_inputs(cluster, given, protected=protected.append, in_table=in_tables.add)
    names = (str(one) if isinstance(one, Path) else one[0] for one in places)
    pairs = zip(places, names, strict=True)
    return given if protected else [TableFile(n) if n in in_tables else one for one, n in pairs]


def files_of(cluster: Cluster, given: Iterable[Input], count: int | None = None) -> list[File]:
    """List the first files of some inputs, or all. Raises BadInput and NotFound."""
    in_tables: set[str] = set()

    def each(place: Any) -> Iterator[File]:
        for one in [place] if isinstance(place, Path) else expand(cluster, [place]):
            name = str(one if isinstance(one, Path) else file_name(one) or one[0])
            if name in in_tables:
                yield File(TableFile(name), name_in_table(name), one)
            elif not is_marker(name):
                yield File(one, name, one)

    places = find_inputs(cluster, given, in_table=in_tables.add)
    return list(islice((file for place in places for file in each(place)), count))


def of_each(
    cluster: Cluster, files: Sequence[File], look: Callable[[Any, File], T]
) -> list[T] | Exception:
    """Look into files; return the error of one that cannot be read from this machine."""

    def opened(file: File) -> T:
        with file.open(cluster) as content:
            return look(content, file)

    pool = ThreadPoolExecutor(FILES_AT_ONCE)
    try:
        return list(pool.map(opened, files))
    except (BadRow, CorruptRecords, NoText, UnreadableKind) as error:
        raise BadInput(str(error)) from None
    except Exception as error:  # those of fsspec's file systems have no common base
        return error
    finally:
        pool.shutdown(cancel_futures=True)


def warn_of_folders(source: str, files: Iterable[File], columns: Iterable[str]) -> None:
    """Name the columns of folders that these files of a pattern or a list do not get."""
    known = {name.lower() for name in columns}
    for file in files:
        name = origin_of(file.name)[0]
        is_alone = name.endswith(source.removeprefix("./"))
        folders = [] if is_alone or partition_values(name) else partition_folders(name)
        lost = [one for one in folders if unquote(one.partition("=")[0]).lower() not in known]
        if lost:
            names = ", ".join(repr(one.partition("=")[0]) for one in lost)
            warn(
                f"{source} leaves out the columns of folders such as {'/'.join(lost)}: {names}. To "
                "get them, read the folder of the whole table, which must have Parquet files"
            )
            return
