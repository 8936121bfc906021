"""Reserves disk space for the node's metadata, by keeping a file that can be shrunk.

When a metadata write finds the disk full, the file is shortened by one step and the write is
retried. Once there is free space, the file grows again. `peerdisco/spec/disk_space.py` explains why
the reserve is needed, and sets its size.
"""

import contextlib
import logging
import os
import shutil
import sys
import threading
from pathlib import Path

from peerdisco.host.descriptors import closing_descriptor
from peerdisco.spec.disk_space import margin_of

logger = logging.getLogger(__name__)

STEPS = 64
STEP_BYTES_MIN = 64 << 10
"""The reserve is released in `STEPS` steps of at least this size. It is not released all at once,
because the program that fills the disk would immediately take whatever the metadata leaves."""
BLOCK_BYTES = 512
"""The unit of `st_blocks`."""


class Reserve:
    """A placeholder file whose space is freed when the disk is too full for the node's metadata.

    If the space cannot be allocated, a warning is logged. A full disk may then stop the node. This
    class is thread-safe.

    Args:
        path: The path of the file, in an existing directory.
        wanted_bytes: The full size of the file, or 0 for no reserve.
    """

    def __init__(self, path: Path, wanted_bytes: int) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._wanted_bytes = wanted_bytes
        self._step_bytes = max(STEP_BYTES_MIN, wanted_bytes // STEPS)
        self._held_bytes = self._adopt_existing_file()
        self._is_in_use = False
        self._allocation_error = ""
        self.fill()
        if self.missing_bytes:
            logger.warning(
                "reserve_incomplete path=%s held=%d missing=%d reason=%r: the node may crash "
                "if this disk fills up",
                path,
                self._held_bytes,
                self.missing_bytes,
                self._allocation_error or "no space",
            )

    @property
    def missing_bytes(self) -> int:
        return self._wanted_bytes - self._held_bytes

    def release(self, recipient: Path | None = None) -> bool:
        """Shrink the placeholder file by one step, to free disk space. Return False if it cannot.

        If `recipient` is given, that file is extended by the released space where the system
        supports it. Otherwise any program may take the space.
        """
        with self._lock:
            if not self._held_bytes:
                return False
            remaining_bytes = max(0, self._held_bytes - self._step_bytes)
            try:
                os.truncate(self._path, remaining_bytes)
            except OSError as error:
                logger.warning("reserve_stuck path=%s error=%s", self._path, error)
                return False
            if recipient is not None:
                with contextlib.suppress(OSError):
                    _lengthen(recipient, self._held_bytes - remaining_bytes)
            if not self._is_in_use:
                self._is_in_use = True
                logger.warning(
                    "disk_full path=%s reserve_mb=%d: the node accepts no data and uses its "
                    "reserve until space is free again",
                    self._path.parent,
                    self._held_bytes >> 20,
                )
            self._held_bytes = remaining_bytes
            if not remaining_bytes:
                logger.error("reserve_used_up path=%s: free disk space now", self._path)
            return True

    def fill(self) -> None:
        """Grow the placeholder file towards its full size, but leave some disk space free."""
        if not self.missing_bytes:
            return
        with self._lock:
            usage = shutil.disk_usage(self._path.parent)
            available = usage.free - margin_of(usage.total)
            while self.missing_bytes:
                step = min(self._step_bytes, self.missing_bytes)
                if step > available:
                    break
                try:
                    self._extend(step)
                except OSError as error:
                    self._allocation_error = error.strerror or str(error)
                    with contextlib.suppress(OSError):
                        os.truncate(self._path, self._held_bytes)
                    return
                self._held_bytes += step
                available -= step
            if self._is_in_use and not self.missing_bytes:
                self._is_in_use = False
                logger.info("disk_space_recovered path=%s", self._path.parent)

    def _adopt_existing_file(self) -> int:
        """Reuse the placeholder file from before the restart, and return the bytes it reserves."""
        try:
            status = self._path.stat()
            # A copy of the data directory may have made the file sparse, which reserves nothing.
            is_sparse = status.st_blocks * BLOCK_BYTES < status.st_size
            size = 0 if is_sparse else min(status.st_size, self._wanted_bytes)
            os.truncate(self._path, size)
        except FileNotFoundError:
            return 0
        return size

    def _extend(self, step: int) -> None:
        """Allocate `step` more bytes on disk. Raises OSError."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
        with closing_descriptor(os.open(self._path, flags, 0o600)) as descriptor:
            blocks_before = os.fstat(descriptor).st_blocks
            if sys.platform != "darwin":
                os.posix_fallocate(descriptor, self._held_bytes, step)
            allocated_bytes = (os.fstat(descriptor).st_blocks - blocks_before) * BLOCK_BYTES
            if allocated_bytes < step:
                # Write random bytes, because some file systems store zeros without any blocks.
                os.lseek(descriptor, self._held_bytes, os.SEEK_SET)
                data = memoryview(os.urandom(step))
                while data:
                    data = data[os.write(descriptor, data) :]


def _lengthen(path: Path, step: int) -> None:
    if sys.platform != "darwin":
        with closing_descriptor(os.open(path, os.O_WRONLY | os.O_CLOEXEC)) as descriptor:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, step)
