"""Identifies the current version of a file, without reading its contents."""

from collections.abc import Hashable
from contextlib import suppress
from pathlib import Path

from peerdisco.dataset.sources.files import File
from peerdisco.spec.input_versions import identify_file
from peerdisco.stores.urls import locate
from peerdisco_common.rest.file_names import readable
from peerdisco_common.urls import BLOB, FILE, JOB, RAW, file_path

CHANGE_MARKS = (
    "mtime",
    "LastModified",
    "Last-Modified",
    "last_modified",
    "updated",
    "ETag",
    "etag",
)
"""The entries of fsspec's `info` that reveal a changed file, as the various stores name them."""


def find_version(file: File, *, is_fresh: bool = True) -> Hashable | None:
    """Return a value that changes with the file, or None if changes cannot be detected.

    Unless `is_fresh` is set, an object store's answer may come from an earlier listing.
    """
    if isinstance(file.place, Path):
        return _find_local_version(file.place)
    url = readable(file.place)[0]
    if url.startswith((BLOB, RAW, JOB)):  # These contents never change.
        return url
    if url.startswith(FILE):
        return _find_local_version(Path(file_path(url)))
    with suppress(Exception):  # Some files are accessible only from the nodes.
        system, path = locate(url)
        if is_fresh:
            system.invalidate_cache()
        facts = system.info(path)
        marks = tuple(str(facts[name]) for name in CHANGE_MARKS if facts.get(name))
        if marks:
            return url, facts.get("size"), marks
    return None


def _find_local_version(path: Path) -> Hashable | None:
    try:
        status = path.stat()
    except OSError:
        return None
    # `cp -p` can preserve everything but the change time.
    times = status.st_mtime_ns, status.st_ctime_ns
    return str(path.absolute()), status.st_size, times, identify_file(status)[1]
