"""Stops a node whose data directory has been deleted or replaced while the node runs.

The node's databases stay open after their files are deleted, so the node would keep acknowledging
writes that no later start can find. Inode numbers cannot reveal this, because some file systems
change them. The node instead reads its own key again. To reveal a copy of its own directory, it
also keeps appending to an open file, the *stamp*. A copy of that file does not grow.
"""

from __future__ import annotations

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
OTHER_NODE = "was replaced by the directory of another node"


class DirectoryWatch:
    """Checks that the data directory is still the one with which the node `name` has started."""

    def __init__(self, disk: Disk, identity: Identity, name: str) -> None:
        self._disk = disk
        self._identity = identity
        self._name = name
        self._stamp_bytes: int | None = None
        """The size of the stamp, or None if it is unknown, as after a failed write."""

    async def run(self) -> None:
        """Watch the directory until cancelled. Raises LostDirectory."""
        while True:
            await self.check()
            try:
                await self._extend_stamp()
            except OSError as error:  # A node with a full disk keeps running.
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
            change = await self._find_change()
        except (FileNotFoundError, NotADirectoryError):
            change = "was deleted, moved or replaced"
        except OSError as error:  # A passing error, such as too many open files, proves nothing.
            logger.debug("directory_not_checked error=%s", error)
            return
        if change:
            kind = OtherDirectory if change == OTHER_NODE else LostDirectory
            message = f"this node's data directory {change} while the node was running"
            raise kind(message, self._name, self._identity.node_id)

    async def _find_change(self) -> str:
        key = await self._disk.read(KEY_PATH)
        if key.strip().lower() != self._identity.private_key.hex().encode():
            return OTHER_NODE
        for path in DATABASES:
            if await self._disk.size(path) is None:
                return f"has lost its database {path}"
        expected = self._stamp_bytes
        if expected is not None and await self._disk.size(STAMP_PATH) != expected:
            return "was replaced by a copy"
        return ""
