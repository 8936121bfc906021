"""The private data directory of an embedded node, which is deleted when its program ends."""

import fcntl
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from peerdisco.host.descriptors import closing_descriptor

PREFIX = "peerdisco-program-"


class ProgramDirectory:
    """A directory that stays locked while this process lives, so that others leave it alone."""

    def __init__(self) -> None:
        self._made: list[Path] = []

    def make(self, folder: Path) -> Path:
        """Create the directory in `folder`, and delete abandoned ones there. Raises OSError."""
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for other in folder.glob(f"{PREFIX}*"):
            with suppress(OSError):
                if any(other.iterdir()):  # An empty directory may not have been locked yet.
                    _remove_if_unlocked(other)
        root = Path(tempfile.mkdtemp(prefix=PREFIX, dir=folder))
        self._made.append(root)
        fcntl.flock(os.open(root, os.O_RDONLY), fcntl.LOCK_EX)
        return root

    def remove(self) -> None:
        for root in self._made:
            shutil.rmtree(root, ignore_errors=True)


def _remove_if_unlocked(root: Path) -> None:
    with closing_descriptor(os.open(root, os.O_RDONLY)) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        shutil.rmtree(root)
