"""Chooses which Parquet input files to split among several tasks. See `spec/inputs/splits.py`.

A file that this machine cannot read in ranges stays one task, which reports what is wrong with it.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple
from urllib.error import HTTPError

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.file_cache import FILE_CACHE
from peerdisco.client.tagging.walking import expand
from peerdisco.messages import Slice, Split
from peerdisco.spec.input_versions import checksum, validator_of_headers, validator_of_info
from peerdisco.spec.inputs.splits import footer_size
from peerdisco.stores.urls import is_encoded, locate
from peerdisco.worker.inputs.remote_inputs import current_info, open_exact
from peerdisco_common.range_file import ReadAt, reading_at
from peerdisco_common.rest.file_names import readable
from peerdisco_common.urls import BLOB, FILE, WEB, blob_id, file_path, is_foreign

SPLIT_BYTES_MIN, SPLIT_BYTES_MAX = 16 << 20, 128 << 20
"""The bounds of the default split size, which aims for one split per slot."""
FLEXIBLE_FACTOR = 2
"""Splits that only SQL reads can be this many times smaller than the lower bound."""
FRACTION_MIN = 1 / 4
"""Splits are enlarged when tasks read only a fraction of each file, down to this fraction."""
FILES_MAX = 10_000
"""The maximum number of input files to examine. A job with more files has enough tasks."""
FILES_AT_ONCE = 16
TIMEOUT_S = 10.0


class _File(NamedTuple):
    size: int
    validator: str
    read_at: ReadAt


def choose_splits(
    cluster: Cluster,
    inputs: Sequence[Sequence[str]],
    size: int | None,
    schemes: Container[str],
    default: int | None = None,
    fraction: float = 1.0,
    *,
    is_flexible: bool = False,
    slices: Mapping[str, Slice] = {},
) -> tuple[dict[str, Split], int | None, int]:
    """Choose which Parquet files to split among several tasks.

    Returns a map from the URL of each such file to its first `Split`, the split size, if one was
    chosen, and the number of splits beyond those that the largest default size would need.

    `size` is the option `split_size`; without it or a `default`, the size suits the cluster. URLs
    with one of `schemes` are not split, since the job's own functions open them. If tasks read
    only a `fraction` of each file's bytes, the splits are larger. A value above 1 shrinks them.
    Splits can also be smaller if the job `is_flexible`, meaning that only SQL reads their rows.
    `slices` contains the places of the files that are in combined blobs.
    """
    urls: dict[str, None] = {}
    with suppress(PeerdiscoError):  # the coordinator reports a tag that cannot be read
        for entry in map(readable, islice(expand(cluster, inputs, ignore_missing=True), FILES_MAX)):
            # Replicas outside DDFS have different validators, so such inputs are not split.
            is_single_file = len(entry) == 1 or (entry and entry[0].startswith(BLOB))
            # A signed URL may expire before the last split is read; a whole file is copied at once.
            may_expire = (
                is_single_file and not size and entry[0].startswith(WEB) and "?" in entry[0]
            )
            if is_single_file and not may_expire and entry[0].partition(":")[0] not in schemes:
                urls[entry[0]] = None
    size = size or default
    scale = 1 / max(FRACTION_MIN, fraction)
    size_min = int(scale * SPLIT_BYTES_MIN / (FLEXIBLE_FACTOR if is_flexible else 1))
    size_max = int(scale * SPLIT_BYTES_MAX)
    inspector = _FileInspector(cluster, size or size_min, slices)
    with ThreadPoolExecutor(FILES_AT_ONCE) as pool:
        files = dict(zip(urls, pool.map(inspector.inspect, urls), strict=True))
    if not any(version for _, version in files.values()):
        return {}, size, 0
    bytes_per_slot = sum(length for length, _ in files.values()) // max(1, cluster.slots())
    size = size or max(size_min, min(size_max, bytes_per_slot + 1))
    chosen = {
        url: Split(-(-length // size), *version)
        for url, (length, version) in files.items()
        if version and length > size
    }
    needed = sum(-(-files[url][0] // max(size, size_max)) for url in chosen)
    return chosen, size, sum(split.count for split in chosen.values()) - needed


class _FileInspector:
    """Finds the size of each input file, and identifies the contents of large Parquet files.

    A file is large if it exceeds `small_bytes`.
    """

    def __init__(self, cluster: Cluster, small_bytes: int, slices: Mapping[str, Slice]) -> None:
        self._cluster = cluster
        self._slices = slices
        self._small_bytes = small_bytes
        self._unreachable: set[str] = set()
        """Servers to skip: only the nodes may reach them, and each file could cost a timeout."""

    def inspect(self, url: str) -> tuple[int, tuple[str, str] | None]:
        """Return a file's size, and the values that identify its version if it can be split.

        The size is 0 if it is unknown. The second value is the pair (checksum, validator), or None.
        """
        server = "/".join(url.split("/")[:3])
        if server in self._unreachable:
            return 0, None
        try:
            with self._open(url) as (size, validator, read_at):
                if size <= self._small_bytes or not footer_size(read_at, size):
                    return size, None
                is_blob = url.startswith(BLOB)  # a blob never changes, so it needs no checksum
                return size, ("" if is_blob else checksum(read_at, size, validator), validator)
        except Exception as error:  # the errors of fsspec's file systems have no common base
            has_responded = isinstance(error.__cause__ or error, FileNotFoundError | HTTPError)
            if not has_responded and not url.startswith(FILE):
                self._unreachable.add(server)
            return 0, None

    @contextmanager
    def _open(self, url: str) -> Iterator[_File]:
        if place := self._slices.get(url):
            start, read_at = place.offset, open_for_ranges(self._cluster, place.url).read_at
            yield _File(place.size, "", lambda offset, size: read_at(start + offset, size))
        elif url.startswith((BLOB, *WEB)):
            yield open_for_ranges(self._cluster, url)
        elif url.startswith(FILE) and (path := Path(file_path(url))).is_file():
            with path.open("rb") as file:
                yield _File(path.stat().st_size, "", reading_at(file))
        elif is_foreign(url):
            system, name = locate(url)
            # The size may be cached from a pattern's listing.
            if (size := system.size(name) or 0) <= self._small_bytes:
                yield _File(size, "", _read_nothing)
                return
            # An encoded object cannot be read in ranges.
            if is_encoded(info := current_info(system, name)):
                yield _File(0, "", _read_nothing)
                return
            with open_exact(system, name) as file:
                yield _File(info["size"], validator_of_info(info), reading_at(file))
        else:
            yield _File(0, "", _read_nothing)


def open_for_ranges(cluster: Cluster, url: str) -> _File:
    """Open a blob or a web file for range reads. The size is 0 if ranges are not supported."""
    return _open_blob(cluster, blob_id(url)) if url.startswith(BLOB) else _open_web_file(url)


def _open_blob(cluster: Cluster, blob: str) -> _File:
    def download(offset: int, size: int) -> bytes:
        with cluster.open_blob(blob, start=offset, stop=offset + size) as file:
            return file.read()

    def read_at(offset: int, size: int) -> bytes:
        key = cluster.session, blob, offset, size
        return FILE_CACHE.get_or_read(key, partial(download, offset, size), len)

    size = FILE_CACHE.get_or_read((cluster.session, blob), partial(cluster.blob_size, blob))
    return _File(size, "", read_at)


def _open_web_file(url: str) -> _File:
    """Open a file on a web server for reading byte ranges.

    The reported size is 0 if the server does not support ranges, or sends no validator, such as an
    ETag.
    """
    from peerdisco.client.transport import web  # a job's environment may lack yarl

    with web.get(url, TIMEOUT_S, {"Range": "bytes=0-0"}) as response:
        validator = validator_of_headers(response.headers.get)
        size = web.find_ranged_size(response)
    return _File(size if validator else 0, validator, partial(web.read_range, url, TIMEOUT_S))


def _read_nothing(_offset: int, _size: int) -> bytes:
    return b""
