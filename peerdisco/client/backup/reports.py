"""The reports returned by a backup, restore, verification or prune."""

import threading
from collections.abc import Callable

import msgspec


class Report(msgspec.Struct, kw_only=True):
    """The result of a backup, restore or verification, or its progress so far.

    Attributes:
        tags: The number of tags saved, restored or verified.
        tags_total: The number of selected tags found so far.
        unchanged: The number of tags that a restore found to be in the cluster already.
        blobs: The number of blobs copied or read, not counting those that were there already.
        bytes: The size of these blobs.
        problems: What is wrong with a tag, by its name.
    """

    backup: str
    tags: int = 0
    tags_total: int = 0
    unchanged: int = 0
    blobs: int = 0
    bytes: int = 0
    problems: dict[str, str] = {}


class Pruned(msgspec.Struct, kw_only=True):
    """The result of a prune: the backups and blobs that it removed.

    Attributes:
        removed: The ids of backups.
        blobs: The number of blobs that no other backup needed.
        bytes: The size of these blobs.
        postponed: Whether the blobs stay until the next prune, since a backup is running.
        others: The ids of backups that the limits do not apply to, since they are, or may be,
            of other clusters.
    """

    removed: list[str]
    blobs: int = 0
    bytes: int = 0
    postponed: bool = False
    others: list[str] = []


Progress = Callable[[Report], None]


class Tally:
    """Updates a `Report` from several threads, and passes it to `progress` after each change."""

    def __init__(self, backup: str, progress: Progress | None) -> None:
        self.report = Report(backup=backup)
        self._progress = progress
        self._lock = threading.Lock()

    def add(self, *, tags: int = 0, blobs: int = 0, size: int = 0) -> None:
        with self._lock:
            self.report.tags += tags
            self.report.blobs += blobs
            self.report.bytes += size
            if self._progress is not None:
                self._progress(self.report)
