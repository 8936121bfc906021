"""The user that runs foreign workers, if the node is configured with one (`--worker-user`).

A worker owns its home, and can read its inputs. All else in the data directory is closed to it:

    spool/JOB/                  can be entered, but not listed; the files in it are the node's alone
        work-N/inputs/          the worker's user can read its files, but not replace them
        work-N/HOST/HH/JOB/     the worker's home
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

VARIABLE = "PEERDISCO_WORKER_IDS"
"""Passes the IDs of the user and of its groups to task processes."""
ENTERED = 0o711
"""The mode of a directory that others may enter, but not list."""


class WorkerUser(NamedTuple):
    """A user with its groups, as `subprocess.Popen` takes them."""

    user: int
    group: int
    extra_groups: tuple[int, ...]

    def variable(self) -> dict[str, str]:
        """Return the environment variable that tells a task process to run workers as this user."""
        return {VARIABLE: " ".join(map(str, (self.user, self.group, *self.extra_groups)))}

    def grant_access(self, home: Path, inputs: Path) -> None:
        """Make this user the owner of a task's files, and open the directories above them.

        These stay closed while the files are written, or another worker of this user could replace
        a file with a link.
        """
        for directory, names, files in os.walk(home):
            for name in (*names, *files):
                os.chown(Path(directory, name), self.user, self.group)
        os.chown(home, self.user, self.group)
        home.chmod(0o700)
        spool = inputs.parents[2]
        for above in (*home.parents, inputs):
            if above.is_relative_to(spool):
                above.chmod(ENTERED)

    def grant_input(self, copy: Path) -> None:
        """Make this user the owner of a copied input file, with read-only access.

        The file is in a directory that this user cannot change.
        """
        os.chown(copy, self.user, self.group)
        copy.chmod(0o400)

    @contextmanager
    def connecting(self) -> Iterator[None]:
        """Open connections as this user during the `with` block.

        The node then does not trust these connections, as it would trust those of its own user.
        """
        own = os.geteuid()
        os.seteuid(self.user)
        try:
            yield
        finally:
            os.seteuid(own)


def chosen_user() -> WorkerUser | None:
    """Return the user that the node has configured for foreign workers, or None."""
    ids = [int(number) for number in os.environ.get(VARIABLE, "").split()]
    return WorkerUser(ids[0], ids[1], tuple(ids[2:])) if ids else None
