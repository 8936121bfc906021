"""Lets tasks on this machine read a dataset's local files where they are.

Each file's URL names its version, and a task fails if it reads from any other version. All tasks
thus read the same contents, and a job that has read a change never commits its output.
"""

import os
import stat
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from peerdisco.spec.input_versions import TICK_S, has_change_time, version_of_file
from peerdisco_common.urls import FILE_VERSION, file_path, file_url

NAMES_BYTES_MAX = 8 << 20
"""The limit on the URLs and names of a job's files. Blobs have shorter URLs than deep folders."""
GROWING_S = 3600.0


def may_grow(path: Path) -> bool:
    """Return True if a text file was modified so recently that it may be an active log."""
    return time.time_ns() / 1e9 < path.stat().st_mtime + GROWING_S


def has_changed(url: str) -> bool:
    """Return True if a file no longer has the version that its URL from `find_urls` names."""
    try:
        return version_of_file(os.stat(file_path(url)), "-") != url.partition(FILE_VERSION)[2]
    except OSError:
        return True


def find_urls(paths: Iterable[Path]) -> dict[Path, str]:
    """Return a versioned URL for each file that another process can safely read in place."""
    resolve_folder = cache(os.path.realpath)
    urls: dict[Path, str] = {}
    total = 0
    changed_at = 0.0
    for path in paths:
        # A link may be redirected later, and `/dev/stdin` means another file in each process.
        folder, name = os.path.split(path)
        real = os.path.join(resolve_folder(folder), name)
        real = os.path.realpath(real) if os.path.islink(real) else real
        with suppress(OSError, UnicodeError):  # The upload handles such a file.
            status = os.stat(real)
            if has_change_time(status) and stat.S_ISREG(status.st_mode) and status.st_blocks:
                urls[path] = file_url(real) + FILE_VERSION + version_of_file(status, "-")
                total += len(urls[path]) + len(os.fsencode(path))
                changed_at = max(changed_at, status.st_ctime)
    # Until the file system's clock ticks, a file can change and keep its version.
    remaining_s = changed_at + TICK_S - time.time_ns() / 1e9
    time.sleep(min(max(remaining_s, 0), TICK_S))  # noqa: TID251 - a client, not a node
    return urls if total <= NAMES_BYTES_MAX else {}
