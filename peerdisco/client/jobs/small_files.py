"""Chooses how many small files each task reads. See `spec/inputs/file_groups.py`."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.file_cache import FILE_CACHE
from peerdisco.client.jobs.inputs import PackInputs
from peerdisco.client.tagging.walking import expand
from peerdisco.messages import FileGroups
from peerdisco.stores.urls import locate
from peerdisco_common.rest.file_names import readable
from peerdisco_common.rest.messages import LISTED_BLOBS_MAX, BlobList
from peerdisco_common.urls import BLOB, FILE, blob_id, file_path, is_foreign

SMALL_BYTES = 4 << 20
"""A larger file is never grouped with other files."""
FILES_MIN = 32
FILES_MAX = 100_000
"""Files are grouped only if their number is within these limits."""
PARALLEL_FILES_MAX = 2_000_000
"""The limit for a parallel step, whose batches would otherwise have one row each."""
LARGE_FILES_MAX = 2_000
"""An input with more large files is not grouped, because the job's spec must list each of them."""
GROUP_BYTES = 32 << 20
LENGTH_MAX = 256
"""The limits on the average size of a group, in bytes and in files.

A task opens all files of its group, which may be twice as long. Most systems allow 1,024 files.
"""
CACHED_LENGTH = 16
"""The average number of files per group with `cache`, which needs the same groups in every run."""
TASKS_PER_SLOT = 2
"""Groups differ in length, so each slot gets several of them."""

type Sizes = list[tuple[str, int | None]]


def measure_files(cluster: Cluster, pushed: PackInputs, *, is_parallel: bool = False) -> Sizes:
    """Return the URL and size of each input file, for grouping small files into tasks.

    The list is empty if the files should not be grouped.

    A size is None if this machine cannot find it cheaply.
    """
    least, most = (2, PARALLEL_FILES_MAX) if is_parallel else (FILES_MIN, FILES_MAX)
    try:
        entries = islice(expand(cluster, pushed.inputs, ignore_missing=True), most + 1)
        replicas = [readable(entry) for entry in entries if entry]
    except PeerdiscoError:  # The coordinator reports a tag that cannot be read.
        return []
    has_mirrors = any(len(urls) > 1 and not urls[0].startswith(BLOB) for urls in replicas)
    if has_mirrors or not least <= len(replicas) <= most:
        return []
    sizes: dict[str, int | None] = dict.fromkeys(urls[0] for urls in replicas)
    sizes.update((url, place.size) for url, place in pushed.find_slices().items())
    # Stop at the first failure, because each further file could cost a timeout. The errors of
    # fsspec have no common base class.
    with suppress(Exception):
        sizes.update(_find_sizes(cluster, [url for url, size in sizes.items() if size is None]))
    return [(urls[0], sizes[urls[0]]) for urls in replicas]


def _find_sizes(cluster: Cluster, urls: Sequence[str]) -> Iterator[tuple[str, int | None]]:
    yield from _find_blob_sizes(cluster, [url for url in urls if url.startswith(BLOB)])
    for url in urls:
        if url.startswith(FILE):
            yield url, Path(file_path(url)).stat().st_size
        elif is_foreign(url):
            system, name = locate(url)
            yield url, system.size(name)  # The listing of a pattern has usually cached this.


def _find_blob_sizes(cluster: Cluster, urls: Sequence[str]) -> Iterator[tuple[str, int | None]]:
    sizes = {url: FILE_CACHE.get((cluster.session, blob_id(url))) for url in urls}
    yield from sizes.items()
    unknown = [blob_id(url) for url, size in sizes.items() if size is None]
    for start in range(0, len(unknown), LISTED_BLOBS_MAX):
        query = {"ids": ",".join(unknown[start : start + LISTED_BLOBS_MAX])}
        for blob in cluster.session.call("GET", "/api/v1/blobs", BlobList, query=query).blobs:
            FILE_CACHE.put((cluster.session, blob.id), blob.size)
            yield blob.url, blob.size


def choose_groups(
    cluster: Cluster, name: str, sizes: Sizes, length: int | None
) -> FileGroups | None:
    """Return the grouping of an input's files, or None if each file should get its own task.

    If `length` is None, the average length of the groups is chosen to suit the cluster.
    """
    small = [size for _, size in sizes if size is not None and size <= SMALL_BYTES]
    large = tuple(url for url, size in sizes if size is None or size > SMALL_BYTES)
    if len(small) < FILES_MIN or len(large) > LARGE_FILES_MAX:
        return None
    if length is None:
        tasks = max(1, TASKS_PER_SLOT * cluster.slots(), sum(small) // GROUP_BYTES)
        length = min(LENGTH_MAX, len(small) // tasks)
    return FileGroups(name, length, large, len(small)) if length > 1 else None


def group_by_folder(
    cluster: Cluster, name: str, pushed: PackInputs, length: int
) -> FileGroups | None:
    """Return the grouping of the files before a parallel step, which ignores the cluster's size."""
    sizes = measure_files(cluster, pushed, is_parallel=True)
    large = tuple(url for url, size in sizes if size is None or size > SMALL_BYTES)
    if len(large) == len(sizes) or len(large) > LARGE_FILES_MAX:
        return None
    return FileGroups(name, length, large, len(sizes) - len(large), by_folder=True)
