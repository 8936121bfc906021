"""The reserve: disk space that is kept free for this node's metadata.

It is a file. When a write of metadata finds the disk full, the file is shortened by a step and the
write is retried; once there is space, the file grows again. `peerdisco/spec/disk_space.py` has the
reason for the reserve and its size.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import sys
import threading
from pathlib import Path

from peerdisco.spec.disk_space import margin_of

logger = logging.getLogger(__name__)

STEPS = 64
STEP_BYTES_MIN = 64 << 10
"""The reserve is released in STEPS steps of at least this size, since other programs that fill the
disk immediately take what the metadata leaves of a step."""
BLOCK_BYTES = 512
"""The unit of `st_blocks`."""


class Reserve:
    """A file of allocated blocks. Thread-safe.

    If it cannot be allocated, there is a warning in the log; the node then stops on a full disk.

    Args:
        path: The file, in an existing directory.
        wanted_bytes: The full size of the file; 0 for no reserve.
    """

    def __init__(self, path: Path, wanted_bytes: int) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._wanted_bytes = wanted_bytes
        self._step_bytes = max(STEP_BYTES_MIN, wanted_bytes // STEPS)
        self._held_bytes = self._found()
        self._is_in_use = False
        self._refusal = ""
        self.fill()
        if self.missing_bytes:
            logger.warning(
                "reserve_incomplete path=%s held=%d missing=%d reason=%r: the node may crash "
                "if this disk fills up",
                path,
                self._held_bytes,
                self.missing_bytes,
                self._refusal or "no space",
            )

    @property
    def missing_bytes(self) -> int:
        return self._wanted_bytes - self._held_bytes

    def release(self, recipient: Path | None = None) -> bool:
        """Release a step, and extend the file `recipient` by it; False when nothing is left.

        Without a recipient, or where the system cannot extend it, any program may take the space.
        """
        with self._lock:
            if not self._held_bytes:
                return False
            left = max(0, self._held_bytes - self._step_bytes)
            try:
                os.truncate(self._path, left)
            except OSError as error:
                logger.warning("reserve_stuck path=%s error=%s", self._path, error)
                return False
            if recipient is not None:
                with contextlib.suppress(OSError):
                    _lengthen(recipient, self._held_bytes - left)
            if not self._is_in_use:
                self._is_in_use = True
                logger.warning(
                    "disk_full path=%s reserve_mb=%d: the node accepts no data and uses its "
                    "reserve until space is free again",
                    self._path.parent,
                    self._held_bytes >> 20,
                )
            self._held_bytes = left
            if not left:
                logger.error("reserve_used_up path=%s: free disk space now", self._path)
            return True

    def fill(self) -> None:
        """Restore the full size, as far as there is space beyond the margin."""
        if not self.missing_bytes:
            return
        with self._lock:
            usage = shutil.disk_usage(self._path.parent)
            available = usage.free - margin_of(usage.total)
            while (step := min(self._step_bytes, self.missing_bytes)) and step <= available:
                try:
                    self._extend(step)
                except OSError as error:
                    self._refusal = error.strerror or str(error)
                    with contextlib.suppress(OSError):
                        os.truncate(self._path, self._held_bytes)
                    return
                self._held_bytes += step
                available -= step
            if self._is_in_use and not self.missing_bytes:
                self._is_in_use = False
                logger.info("disk_space_recovered path=%s", self._path.parent)

    def _found(self) -> int:
        """Adopt an earlier run's reserve and return its size; a sparse copy counts as empty."""
        try:
            found = self._path.stat()
            is_real = found.st_blocks * BLOCK_BYTES >= found.st_size
            held = min(found.st_size, self._wanted_bytes) if is_real else 0
            os.truncate(self._path, held)
        except FileNotFoundError:
            return 0
        return held

    def _extend(self, step: int) -> None:
        """Allocate another step; where the system has no call for that, by writing random bytes.

        Some file systems would store zeros in no blocks at all.
        """
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(self._path, flags, 0o600)
        try:
            before = os.fstat(descriptor).st_blocks
            if sys.platform != "darwin":
                os.posix_fallocate(descriptor, self._held_bytes, step)
            if (os.fstat(descriptor).st_blocks - before) * BLOCK_BYTES < step:
                os.lseek(descriptor, self._held_bytes, os.SEEK_SET)
                data = memoryview(os.urandom(step))
                while data:
                    data = data[os.write(descriptor, data) :]
        finally:
            os.close(descriptor)


def _lengthen(path: Path, step: int) -> None:
    if sys.platform != "darwin":
        descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, step)
        finally:
            os.close(descriptor)
