"""Stops a node whose data directory has been deleted or replaced while the node runs.

The node's databases stay open after their files are deleted, so the node would keep acknowledging
writes that no later start can find. Inode numbers cannot reveal this, because some file systems
change them. The node instead reads its own key again. To reveal a copy of its own directory, it
also keeps appending to an open file, the *stamp*. A copy of that file does not grow.
"""

import asyncio
import logging

from peerdisco.errors import LostDirectory, OtherDirectory
from peerdisco.machine import Disk
from peerdisco.node.joining.identity import KEY_PATH, Identity

logger = logging.getLogger(__name__)

STAMP_PATH = "metadata/stamp"
DATABASES = ("metadata/log.sqlite", "metadata/index.sqlite")
INTERVAL_S = 1.0
STAMP_BYTES_MAX = 4096


class DirectoryWatch:
    """Checks that the data directory is still the one with which the node has started."""

    def __init__(self, disk: Disk, identity: Identity) -> None:
        self._disk = disk
        self._identity = identity
        self._stamp_bytes: int | None = None
        """The size of the stamp, or None if it is unknown, as after a failed write."""

    async def run(self) -> None:
        """Watch the directory until cancelled. Raises LostDirectory."""
        while True:
            await self.check()
            try:
                await self._extend_stamp()
            except OSError as error:  # `probes.py` reports a disk that takes no writes.
                logger.debug("stamp_not_written error=%s", error)
                await asyncio.sleep(INTERVAL_S)

    async def _extend_stamp(self) -> None:
        """Create the stamp, and check the directory after each byte that is appended."""
        self._stamp_bytes = None
        stamp = await self._disk.create(STAMP_PATH)
        try:
            for size in range(1, STAMP_BYTES_MAX):
                self._stamp_bytes = None
                await stamp.write([b"."])
                self._stamp_bytes = size
                await asyncio.sleep(INTERVAL_S)
                await self.check()
        finally:
            await stamp.close()

    async def check(self) -> None:
        """Raise LostDirectory if the directory is certainly not the node's own any more."""
        try:
            await self._compare_files()
        except FileNotFoundError, NotADirectoryError:
            raise self._build_error("was deleted, moved or replaced") from None
        except OSError as error:  # A passing error, such as too many open files, proves nothing.
            logger.debug("directory_not_checked error=%s", error)

    async def _compare_files(self) -> None:
        key = await self._disk.read(KEY_PATH)
        if key.strip().lower() != self._identity.private_key.hex().encode():
            raise self._build_error("was replaced by the directory of another node", OtherDirectory)
        expected = self._stamp_bytes
        # One call is cheaper than three, but cannot tell a missing file from an error.
        *sizes, stamp_bytes = await self._disk.sizes([*DATABASES, STAMP_PATH])
        for path, size in zip(DATABASES, sizes, strict=True):
            if size is None and await self._disk.size(path) is None:
                raise self._build_error(f"has lost its database {path}")
        if expected not in (None, stamp_bytes) and await self._disk.size(STAMP_PATH) != expected:
            raise self._build_error("was replaced by a copy")

    def _build_error(self, change: str, kind: type[LostDirectory] = LostDirectory) -> LostDirectory:
        message = f"this node's data directory {change} while the node was running"
        return kind(message, self._identity.node_id)
