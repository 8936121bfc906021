"""A disk that can lose power: an ext4 file system in a file, mounted through a loop device.

`cut` has the effect of a power cut: what was not synced is lost, and the journal is replayed
at the next mount. It uses ext4's own shutdown call (EXT4_IOC_SHUTDOWN without flushing the log),
made for exactly such tests. Needs root, loop devices and e2fsprogs.
"""

import contextlib
import fcntl
import os
import struct
import time
from pathlib import Path

from peerdisco.host.descriptors import closing_descriptor
from peerdisco.host.storage.disk import sync_directory
from peerdisco_sim.real.shell import ToolFailed, call

_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2
_UNMOUNT_S_MAX = 10.0
_BALLOON = "balloon"


class PowerDisk:
    """An ext4 file system in a sparse file, whose power can be cut.

    The image file and the mount point are created in `root`.
    """

    def __init__(self, root: Path, name: str, size_mib: int = 512) -> None:
        self._image = root / f"{name}.ext4"
        self._point = root / f"{name}.disk"
        self._size_bytes = size_mib << 20
        self._mounted = False

    @property
    def directory(self) -> Path:
        """The folder for data on the mounted file system."""
        return self._point / "data"

    def make(self) -> None:
        """Create the file system and mount it."""
        with self._image.open("xb") as image:
            image.truncate(self._size_bytes)
        self._point.mkdir()
        call("mkfs.ext4", "-q", "-F", "-m", "0", str(self._image))
        self.mount()
        self.directory.mkdir()
        sync_directory(self._point)

    def mount(self) -> None:
        """Mount the file system, which replays its journal."""
        if call("losetup", "--associated", str(self._image)):
            self._replace_image()
        call("mount", "-t", "ext4", "-o", "loop", str(self._image), str(self._point))
        self._mounted = True

    def _replace_image(self) -> None:
        """Replace the disk image with a copy, because another process still uses the old image.

        A process with its own mount namespace, such as a container, holds a copy of our mount, and
        the kernel would give us the same shut-down file system again.
        """
        copy = self._image.with_suffix(".copy")
        call("cp", "--sparse=always", str(self._image), str(copy))
        copy.replace(self._image)

    def cut(self) -> None:
        """Cut the power now. Processes that still use the file system get EIO."""
        with closing_descriptor(os.open(self._point, os.O_RDONLY | os.O_DIRECTORY)) as descriptor:
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))

    def fill(self, free_share: float = 0.0) -> None:
        """Fill the disk until `free_share` of it is free; at 0, writes fail with ENOSPC."""
        kept = int(free_share * self._size_bytes)
        with (self._point / _BALLOON).open("ab") as balloon:
            for size in (1 << 20, 1 << 12):
                with contextlib.suppress(OSError):
                    while self._free_bytes() > kept:
                        os.posix_fallocate(balloon.fileno(), balloon.seek(0, os.SEEK_END), size)

    def _free_bytes(self) -> int:
        space = os.statvfs(self._point)
        return space.f_bavail * space.f_frsize

    def empty(self) -> None:
        """Free the space that `fill` has taken."""
        with contextlib.suppress(OSError):
            (self._point / _BALLOON).unlink()

    def unmount(self) -> None:
        """Unmount the file system, waiting for its last users to exit."""
        deadline = time.monotonic() + _UNMOUNT_S_MAX
        while self._mounted:
            try:
                call("umount", str(self._point))
                self._mounted = False
            except ToolFailed:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)

    def close(self) -> None:
        """Unmount and delete the file system. Idempotent."""
        try:
            self.unmount()
        except ToolFailed:
            with contextlib.suppress(ToolFailed):
                call("umount", "--lazy", str(self._point))
            self._mounted = False
        with contextlib.suppress(OSError):
            self._point.rmdir()
        self._image.unlink(missing_ok=True)
