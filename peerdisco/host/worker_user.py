"""Looks up the `--worker-user`, and checks that the node can run non-Python workers as it."""

import os
import pwd
import subprocess
import tempfile
from pathlib import Path

from peerdisco.errors import ConfigurationError
from peerdisco.worker.foreign.user import ENTERED, WorkerUser

CAPABILITIES = "CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_KILL, CAP_SETGID and CAP_SETUID"


def worker_user(name: str, root: Path) -> WorkerUser:
    """Look up the user that workers run as, by name or ID.

    This also allows other users to enter the data directory `root`.

    Raises ConfigurationError if the user does not exist, could read the node's data or cannot enter
    `root`, or if the node lacks the privileges to run programs as that user.
    """
    try:
        account = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    except KeyError, OverflowError:
        raise ConfigurationError(f"--worker-user: there is no user {name!r} here") from None
    if account.pw_uid in (0, os.geteuid()):
        raise ConfigurationError(
            f"--worker-user: {name} can read the node's data; name an unprivileged user that owns "
            "none of the node's files"
        )
    groups = tuple(os.getgrouplist(account.pw_name, account.pw_gid))
    user = WorkerUser(account.pw_uid, account.pw_gid, groups)
    try:
        root.chmod(root.stat().st_mode & 0o777 | ENTERED)
        can_enter = _can_enter(user, root)
    except PermissionError:
        raise ConfigurationError(
            f"--worker-user: this node may not run programs as {name}: start it as root, or with "
            f"the capabilities {CAPABILITIES}"
        ) from None
    if not can_enter:
        raise ConfigurationError(
            f"--worker-user: {name} cannot enter {root}: a directory above it is closed to other "
            "users. Open it with `chmod o+x`, or choose another data directory with --data"
        )
    return user


def _can_enter(user: WorkerUser, root: Path) -> bool:
    """Run a shell as the user, and return True if it can work in a directory below `root`.

    This also tries what the node will do for each task: change the directory's owner, kill the
    user's process, and delete the user's files. Raises PermissionError if any of that is forbidden.
    """
    with tempfile.TemporaryDirectory(prefix="worker-", dir=root) as home:
        os.chown(home, user.user, user.group)
        with subprocess.Popen(  # noqa: S603 - our own command
            ["/bin/sh", "-c", 'cd "$0" && mkdir -m 700 own && echo here && read line', home],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd="/",
            user=user.user,
            group=user.group,
            extra_groups=user.extra_groups,
        ) as shell:
            assert shell.stdout
            can_enter = bool(shell.stdout.readline())
            if can_enter:
                shell.kill()
    return can_enter
