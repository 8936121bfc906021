"""Claims the directory of `host/local_tags.py` for an embedded node, or hands it to a daemon."""

import contextlib
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from peerdisco.errors import ConfigurationError
from peerdisco.host import local_tags
from peerdisco.host.storage.disk import sync_descriptor, sync_directory
from peerdisco.node.startup.startup import FORMAT_FILE, LOCK_FILE, DirectoryInUse, claim_directory


class LocalDirectory:
    """The directory of local tags, while this process has its lock."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._marker = root / local_tags.MARKER
        self._is_announced = False

    @property
    def has_tags(self) -> bool:
        return self._marker.stat().st_size > 0

    def note_change(self) -> None:
        """Protect the directory from being emptied, before the first change of a tag."""
        if self._is_announced:
            return
        if not self.has_tags:
            with self._marker.open("w", encoding="utf-8") as file:
                file.write(local_tags.HAS_TAGS)
                file.flush()
                sync_descriptor(file.fileno())
            sync_directory(self.root)
        self._is_announced = True
        with contextlib.suppress(OSError, ValueError):  # A closed stream must not fail the change.
            sys.stderr.write(f"peerdisco: without a cluster, tags are stored in {self.root}\n")

    def clear_if_unused(self) -> None:
        """Delete the node's data, unless a tag was ever changed."""
        if self.has_tags:
            return
        for entry in self.root.iterdir():
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry, ignore_errors=True)
            elif entry.name not in (LOCK_FILE, FORMAT_FILE, local_tags.MARKER):
                entry.unlink()


@contextlib.contextmanager
def claim_local_directory(*, is_asked_for: bool) -> Iterator[LocalDirectory]:
    """Lock the directory of local tags for the `with` block.

    Raises ConfigurationError or OSError with the reason why this program cannot have it.
    """
    if not is_asked_for and (own_node := local_tags.find_own_node()):
        raise ConfigurationError(
            f"this machine's node is stopped, and its tags are in {own_node}. Start that node, or "
            f"set PEERDISCO={local_tags.PEER} to keep separate tags without a node"
        )
    root = local_tags.directory()
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(claim_directory(root))
        except DirectoryInUse as error:
            raise ConfigurationError(
                f"another program (process id {error.owner}) is using the tags in {root}. Wait "
                "until it has ended, or run `peerdisco` to start a node that programs can share"
            ) from None
        except ConfigurationError as error:
            reason = str(error).partition(". ")[0]  # The remaining advice is for a daemon.
            raise ConfigurationError(
                f"of this error: {reason}. Set XDG_STATE_HOME to a folder that you can write"
            ) from None
        marker = root / local_tags.MARKER
        if not marker.exists():
            if (root / "identity").exists():
                raise ConfigurationError(
                    f"{root} now belongs to a node that is stopped. Start that node with "
                    f"`peerdisco --data {root}`"
                )
            marker.touch()
        directory = LocalDirectory(root)
        directory.clear_if_unused()
        stack.callback(directory.clear_if_unused)
        yield directory


def adopt_local_tags(root: Path) -> None:
    """Make the directory of local tags the data directory of a new node, if that is possible.

    It is not possible while a program uses the tags, or across file systems.
    """
    if local_tags.has_tags() and not root.exists():
        with contextlib.suppress(ConfigurationError, OSError):
            with claim_directory(local_tags.directory()):
                local_tags.directory().rename(root)
            sync_directory(root.parent)


def take_over(root: Path) -> None:
    """Keep embedded nodes away from a claimed directory, because a daemon may join a cluster."""
    with contextlib.suppress(FileNotFoundError):
        (root / local_tags.MARKER).unlink()
        sync_directory(root)
