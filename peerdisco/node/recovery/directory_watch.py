"""Stops a node whose data directory has been deleted or replaced while the node runs.

The node's databases stay open after their files are deleted, so the node would keep acknowledging
writes that no later start can find. Inode numbers cannot reveal this, because some file systems
change them. The node instead reads its own key again, and a stamp that it keeps changing. The stamp
also reveals an earlier copy of the same directory.
"""

from __future__ import annotations

import asyncio
import itertools
import logging

from peerdisco.errors import LostDirectory
from peerdisco.machine import Disk
from peerdisco.node.joining.identity import KEY_PATH, Identity

logger = logging.getLogger(__name__)

STAMP_PATH = "metadata/stamp"
DATABASES = ("metadata/log.sqlite", "metadata/index.sqlite")
INTERVAL_S = 1.0
CHECKS_PER_STAMP = 5


class DirectoryWatch:
    """Checks that the data directory is still the one with which the node `name` has started."""

    def __init__(self, disk: Disk, identity: Identity, name: str) -> None:
        self._disk = disk
        self._identity = identity
        self._name = name
        self._stamp: bytes | None = None
        """What the stamp's file contains, or None if that is unknown, as after a failed write."""

    async def run(self) -> None:
        """Watch the directory until cancelled. Raises LostDirectory."""
        for number in itertools.count():
            await self.check()
            if number % CHECKS_PER_STAMP == 0:
                await self._save_stamp(b"%d.%d" % (self._identity.generation, number))
            await asyncio.sleep(INTERVAL_S)

    async def _save_stamp(self, stamp: bytes) -> None:
        self._stamp = None
        try:
            await self._disk.save(STAMP_PATH, stamp)
        except OSError as error:  # A node with a full disk keeps running.
            logger.debug("stamp_not_saved error=%s", error)
        else:
            self._stamp = stamp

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
            raise LostDirectory(
                f"this node's data directory {change} while the node was running", self._name
            )

    async def _find_change(self) -> str:
        key = await self._disk.read(KEY_PATH)
        if key.strip().lower() != self._identity.private_key.hex().encode():
            return "was replaced by the directory of another node"
        for path, size in zip(DATABASES, await self._disk.sizes(DATABASES), strict=True):
            if size is None:
                return f"has lost its database {path}"
        if self._stamp is not None and await self._disk.read(STAMP_PATH) != self._stamp:
            return "was replaced by an earlier copy"
        return ""
