"""Locks the directory of `host/local_tags.py` for an embedded node, or hands it to a daemon."""

import asyncio
import contextlib
import os
import secrets
import time
from pathlib import Path

from peerdisco.errors import ConfigurationError, PeerdiscoError
from peerdisco.host import local_tags
from peerdisco.host.storage.disk import sync_directory
from peerdisco.node.joining.identity import KEY_BYTES, KEY_PATH, SECRET_PATH
from peerdisco.node.startup import leftovers
from peerdisco.node.startup.startup import DirectoryInUse, claim_directory, save_text
from peerdisco.security.private_dirs import make_private
from peerdisco.security.secrets import SECRET_BYTES

LOCK_WAIT_S = 2.0
"""How long a program's first try waits for the lock, which an ending program may still hold."""
LOCK_POLL_S = 0.02


class LocalDirectory:
    """The directory of local tags, as the embedded node of the process `program` uses it.

    `is_asked_for` ignores the machine's own node.
    """

    def __init__(self, program: int, *, is_asked_for: bool) -> None:
        self.root = local_tags.directory()
        self._program = program
        self._is_asked_for = is_asked_for
        self._marker = self.root / local_tags.MARKER
        self._claim: contextlib.ExitStack | None = None
        self._wait_s = LOCK_WAIT_S
        self._has_changed = False

    def share_identity(self, private: Path) -> None:
        """Give a new private directory the same identity as this directory, if that is possible.

        A node can move its jobs here only if it keeps its identity. Raises OSError if `private`
        cannot be written.
        """
        make_private((private / KEY_PATH).parent)
        for path, size in ((SECRET_PATH, SECRET_BYTES), (KEY_PATH, KEY_BYTES)):
            save_text(private / path, secrets.token_hex(size))
        if not os.path.exists(self.root / KEY_PATH):
            self.lock(private)  # This creates the directory, with that identity.
            self.unlock()
        with contextlib.suppress(OSError):
            if self._marker.exists():
                _copy_identity(self.root, private)

    def lock(self, private: Path) -> str:
        """Lock the directory for the node in `private`, or return the reason why that fails."""
        if self._claim is not None:
            return ""
        if not self._is_asked_for and (own_node := local_tags.find_own_node()):
            return (
                f"this machine's node is stopped, and its tags are in {own_node}. Start that "
                f"node, or set PEERDISCO={local_tags.PEER} to keep separate tags without a node"
            )
        deadline = time.monotonic() + self._wait_s
        while True:
            try:
                with contextlib.ExitStack() as stack:
                    stack.enter_context(claim_directory(self.root, self._program))
                    refusal = self._check_identity(private)
                    self._claim = None if refusal else stack.pop_all()
                    return refusal
            except DirectoryInUse as error:
                if time.monotonic() >= deadline:
                    self._wait_s = 0
                    return (
                        f"another program (process id {error.owner}) is using the tags in "
                        f"{self.root}. Wait until it has ended, or run `peerdisco` to start a "
                        "node that programs can share"
                    )
                time.sleep(LOCK_POLL_S)  # noqa: TID251 - The node serves only the waiting program.
            except (PeerdiscoError, OSError) as error:
                reason = str(error).partition(". ")[0]  # The remaining advice is for a daemon.
                return (
                    f"of this error: {reason}. Correct it, or set XDG_STATE_HOME to another folder"
                )

    def _check_identity(self, private: Path) -> str:
        key = self.root / KEY_PATH
        if not self._marker.exists():
            if key.parent.exists():
                return (
                    f"{self.root} now belongs to a node that is stopped. Start that node with "
                    f"`peerdisco --data {self.root}`"
                )
            self._marker.touch()
        if not key.exists():
            _copy_identity(private, self.root)
        if key.read_bytes() != (private / KEY_PATH).read_bytes():
            return f"{self.root} was replaced after this program had started. Run the program again"
        return ""

    def unlock(self) -> None:
        if self._claim is not None:
            self._claim.close()
            self._claim = None

    def note_change(self) -> bool:
        """Record that the directory has tags, and return True for this program's first change."""
        if self._has_changed:
            return False
        save_text(self._marker, local_tags.HAS_TAGS)
        sync_directory(self.root)
        self._has_changed = True
        return True


def _copy_identity(source: Path, target: Path) -> None:
    make_private((target / KEY_PATH).parent)
    for path in (SECRET_PATH, KEY_PATH):  # The key shows that the identity is complete.
        save_text(target / path, (source / path).read_text())
        (target / path).chmod(0o600)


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
    """Clean up after the programs that have used a claimed directory, and keep later ones away.

    The marker is gone before the daemon runs, so a daemon's own jobs are never removed.
    """
    if (root / local_tags.MARKER).exists():
        asyncio.run(leftovers.clean_up(root))
        (root / local_tags.MARKER).unlink()
        sync_directory(root)
