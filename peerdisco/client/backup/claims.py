"""Prevents a prune from deleting blobs that a running backup relies on.

Backups and prunes first write a claim file in `running/`, and then look for claims of the other
kind, so at least one of them sees the other. A backup then waits, and a prune leaves the blobs
alone. A claim has a timestamp in its name and is renewed regularly, so the claim of a killed
program expires.
"""

import enum
import re
import secrets
import threading
import time
from contextlib import suppress
from typing import Self

from peerdisco.client.backup.folders import BackupTarget, TargetFailed
from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.warnings import warn

RUNNING = "running"
RENEW_S = 30.0
EXPIRY_S = 1200.0
"""The lifetime of a claim. Its holder gives up after half of it, to allow for clock skew."""


class Work(enum.StrEnum):
    """The kind of operation that is running in a backup target: a backup or a prune."""

    BACKUP = "backup"
    PRUNE = "prune"


class BackupClaim:
    """Announces a running backup or prune in the target, for the duration of a `with` block."""

    def __init__(self, target: BackupTarget, work: Work) -> None:
        self._target = target
        self._prefix = f"{RUNNING}/{work}-{secrets.token_hex(8)}"
        self._paths: list[str] = []
        self._renewed_at = _now()
        self._has_lapsed = False
        self._ended = threading.Event()
        self._thread = threading.Thread(
            target=self._keep_renewing, name="peerdisco-claim", daemon=True
        )

    def __enter__(self) -> Self:
        self._renew()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()
        try:
            self._remove(keep=0)
        except TargetFailed as error:
            warn(
                f"{error}; the leftover file will block other backups or prunes for up to "
                f"{EXPIRY_S / 60:.0f} minutes"
            )

    def check(self) -> None:
        """Raise PeerdiscoError if other programs may think that this operation has ended.

        That happens if its claim, the file that marks it as running, was not renewed in time.
        """
        if self._has_lapsed or _now() - self._renewed_at > EXPIRY_S / 2:
            raise PeerdiscoError(
                f"this program was suspended, or could not write to {self._target.name}, for more "
                f"than {EXPIRY_S / 120:.0f} minutes; run the command again"
            )

    def _keep_renewing(self) -> None:
        while not self._ended.wait(RENEW_S):
            with suppress(PeerdiscoError):  # `check` reports a lasting failure
                self._renew()

    def _renew(self) -> None:
        """Renew the claim, which is the file that marks this operation as running.

        A new file is written each time, because some stores cannot replace a file.

        The previous file is kept too, so that a concurrent listing finds at least one of them.
        """
        now = _now()
        path = f"{self._prefix}-{now:.0f}"
        self._target.touch(path)
        self._paths.append(path)
        self._has_lapsed |= _now() - self._renewed_at > EXPIRY_S / 2
        self._renewed_at = now
        self._remove(keep=2)

    def _remove(self, keep: int) -> None:
        while len(self._paths) > keep:
            self._target.remove(self._paths.pop(0))


def is_running(target: BackupTarget, work: Work, *, tidy: bool = False) -> bool:
    """Return True if any program is running this kind of operation in the backup target.

    With `tidy`, the expired claim files of earlier operations are deleted.
    """
    is_claimed = False
    for name, _ in list(target.files(RUNNING)):
        if claim := re.fullmatch(r"([a-z]+)-[0-9a-f]{16}-([0-9]{1,12})", name):
            if _now() - int(claim[2]) < EXPIRY_S:
                is_claimed |= claim[1] == work
            elif tidy:
                target.remove(f"{RUNNING}/{name}")
    return is_claimed


def _now() -> float:
    return time.time_ns() / 1e9
