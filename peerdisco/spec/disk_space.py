"""Disk space that stays free for a node's metadata.

A data file that does not fit fails alone, but a store that cannot write stops its node. So blobs,
spools and segments leave a *margin* of the disk free. Other programs do not, so the node holds a
*reserve*: a file that it shrinks step by step when commits find no other space
(`host/storage/reserve.py`).
"""

import errno
import os

MARGIN_BYTES_MAX = 256 << 20
"""The largest margin. It must hold the logs of both metadata stores, `LOG_BYTES_MAX` or more.

A log stays on the disk while it is copied into its database.
"""
MARGIN_PART = 50
"""The margin is 1/50 of the file system, at most `MARGIN_BYTES_MAX`: on 10 GB about the usual size
of the logs. Below it a node accepts no puts either; see `StorageConfig.read_only_share`."""

RESERVE_BYTES_MAX = 64 << 20
RESERVE_PART = 16
"""The reserve is 1/16 of the file system, at most `RESERVE_BYTES_MAX`."""

NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
"""The error numbers of a full disk and of an exhausted user quota."""


def says_no_space(message: str) -> bool:
    """Return True if a message contains the error text for a full disk or an exhausted quota."""
    return any(os.strerror(number) in message for number in NO_SPACE)


def margin_of(total_bytes: int) -> int:
    """Return how many bytes bulk data must leave free on a file system of this size."""
    return min(MARGIN_BYTES_MAX, total_bytes // MARGIN_PART)


def reserve_of(total_bytes: int) -> int:
    """Return the size of the node's reserve file on a file system of this size."""
    return min(RESERVE_BYTES_MAX, total_bytes // RESERVE_PART)


def check_space(descriptor: int, size_bytes: int) -> None:
    """Raise OSError (ENOSPC) if writing `size_bytes` more would leave too little free space."""
    if not hasattr(os, "fstatvfs"):
        return  # an inline job on Windows, where no node needs the margin
    system = os.fstatvfs(descriptor)
    total = system.f_blocks * system.f_frsize
    if not total:
        return  # a file system that does not report sizes
    free = system.f_bavail * system.f_frsize
    if free - size_bytes < margin_of(total):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
