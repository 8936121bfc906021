"""Finds the blob ID of each local file, and reads only the files that may have changed.

A hash is remembered under the file's version, which includes its change time (ctime). Programs can
restore a modification time, but not a change time.
"""

import io
import os
import platform
import stat
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from peerdisco.client.local_files import hash_cache
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.upload import identify_blob
from peerdisco.spec.input_versions import (
    FileVersion,
    find_file_system,
    has_change_time,
    version_of_file,
)
from peerdisco_common.rest.messages import BlobView

SETTLED_S = 2.0
"""A newer file is not remembered, because a further change might leave its times as they are."""
REMEMBERED_BYTES_MIN = 128 << 10
"""Hashing a smaller file costs no more than looking it up."""


class Hashed(NamedTuple):
    """The contents of a file as one blob, and the file's version before it was read."""

    blob: BlobView
    version: str


def hash_files(paths: Iterable[Path], on_read: Callable[[int], None]) -> dict[Path, Hashed]:
    """Hash the regular files among the paths. Pipes and files that are changing are left out.

    Raises OSError or BadInput if a file cannot be read.
    """
    hashed: dict[Path, Hashed] = {}
    large: dict[Path, tuple[os.stat_result, bytes]] = {}
    for path in paths:
        status = path.stat()
        if not stat.S_ISREG(status.st_mode) or not status.st_size:
            continue
        if status.st_size >= REMEMBERED_BYTES_MIN:
            large[path] = _inspect(path)
            continue
        with io.FileIO(path) as file:
            contents = file.readall()
            on_read(len(contents))
            if version_of_file(os.fstat(file.fileno())) == version_of_file(status):
                hashed[path] = Hashed(identify_blob(io.BytesIO(contents)), version_of_file(status))
    known = hash_cache.load(key for _, key in large.values() if key)
    new: dict[bytes, bytes] = {}
    try:
        for path, (status, key) in large.items():
            blob = known[key].decode() if key in known else _hash_large(path, key, on_read)
            version = version_of_file(status)
            if version_of_file(path.stat()) == version:
                hashed[path] = Hashed(BlobView(id=blob, size=status.st_size), version)
                if key and key not in known:
                    new[key] = blob.encode()
    finally:  # An interrupted program keeps what it has hashed.
        hash_cache.save(new)
    return hashed


def _inspect(path: Path) -> tuple[os.stat_result, bytes]:
    """Return a file's status and cache key. The key is empty if a change could go unnoticed."""
    now = time.time_ns() / 1e9
    with io.FileIO(path) as file:  # Opening a file makes NFS refresh its status.
        status = os.fstat(file.fileno())
        sampled = FileVersion.of(file.fileno())
    is_reliable = has_change_time(status) and not _is_in_memory(status.st_dev)
    if not is_reliable or now < status.st_ctime + SETTLED_S:
        return status, b""
    place = platform.node(), os.path.abspath(path)
    return status, hash_cache.make_key(place, version_of_file(status), sampled.samples)


def _is_in_memory(device: int) -> bool:
    """Return True for Linux's tmpfs, where a write through a memory map may change no time."""
    return find_file_system(device) == "tmpfs"


def _hash_large(path: Path, key: bytes, on_read: Callable[[int], None]) -> str:
    if key:
        # A write through a memory map updates the file's times only if the page was synced.
        with suppress(OSError), io.FileIO(path) as raw:
            os.fsync(raw.fileno())
    with replace(whole(path), on_read=on_read).open() as file:
        return identify_blob(file).id
