"""`BackupHistory`: the order of a target's backups and their clusters, found without clocks.

Release 0.3.0 recorded neither. Its backups are ordered by their ids. Each belongs to the cluster of
a later backup only if that backup has data of most of its tags; else to an unnamed cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property

from peerdisco.client.backup.folders import BackupTarget, Missing, TargetFailed
from peerdisco.client.backup.manifests import (
    Backup,
    Damaged,
    Manifest,
    SavedTag,
    backup_ids,
    start_of,
)
from peerdisco.client.errors import BadInput, PeerdiscoError
from peerdisco.client.parallel import Pool
from peerdisco_common.plural import plural
from peerdisco_common.units import size

SHRINKAGE_MAX = 2
"""A backup does not replace one with more than this many times its tags or bytes."""


class BackupHistory:
    """The backups that a target has at one moment.

    Attributes:
        backups: The readable backups, oldest first.
        damaged: The error of each unreadable backup, by its id.
    """

    def __init__(self, target: BackupTarget) -> None:
        self._target = target
        self.damaged: dict[str, PeerdiscoError] = {}
        with Pool() as pool:
            found = list(pool.map(self._read, backup_ids(target)))
        self.backups = sorted(filter(None, found), key=lambda one: (_order(one), one.id))

    @property
    def clusters(self) -> list[str]:
        """The ids of the clusters that have backups, with that of the newest backup last."""
        newest_first = (one.cluster for one in reversed(self.backups) if one.cluster)
        return list(dict.fromkeys(newest_first))[::-1]

    def next_order(self) -> tuple[str, int]:
        """Return the `order` for a new backup, which sorts after all existing ones."""
        after, number = max(map(_order, self.backups), default=("", 0))
        return after, number + len(self.damaged) + 1

    def cluster_named(self, start: str) -> str:
        """Return the one cluster id that begins with a text. Raises BadInput."""
        found = [one for one in self.clusters if start and one.startswith(start)]
        if len(found) != 1:
            many = "several clusters" if found else "no cluster"
            raise BadInput(
                f"{self._target.name} has backups of {many} whose id begins with {start!r}; see "
                "`peerdisco backup list`"
            )
        return found[0]

    def of(self, cluster: str) -> list[Backup]:
        """Return a cluster's backups; "" means the clusters of the newest backup of each series."""
        newest = {one.series: one for one in self.backups}
        wanted = {cluster} if cluster else {self._owners[one.id] for one in newest.values()}
        return [one for one in self.backups if self._owners[one.id] in wanted]

    def surely_of(self, cluster: str) -> list[Backup]:
        """Like `of`, but omit each series' last backup without a cluster id: it may be a copy's."""
        own = self.of(cluster)
        last = {one.series: one for one in own if cluster and not one.cluster}
        return [one for one in own if one not in last.values()]

    def _read(self, backup: str) -> Backup | None:
        try:
            with suppress(Missing):  # pruned meanwhile
                return Manifest(self._target, backup).backup()
        except (Damaged, TargetFailed) as error:
            self.damaged[backup] = error
        return None

    @cached_property
    def _owners(self) -> dict[str, str]:
        """The cluster of each backup; an unnamed cluster gets the id of its last backup."""
        owners = {one.id: one.cluster for one in self.backups}
        following: dict[object, dict[str, str]] = {}
        for one in reversed(self.backups):
            later = following.setdefault(one.series, {})
            if not one.cluster:
                heirs = [owner for owner, other in later.items() if self._continues(other, one)]
                owners[one.id] = heirs[0] if len(heirs) == 1 else one.id
            later[owners[one.id]] = one.id
        return owners

    def _continues(self, later: str, earlier: Backup) -> bool:
        with suppress(Damaged, TargetFailed):
            known = {mark for tag in Manifest(self._target, later).tags() for mark in _marks(tag)}
            tags = Manifest(self._target, earlier.id).tags()
            return 2 * sum(not known.isdisjoint(_marks(tag)) for tag in tags) > earlier.tags
        return False


def dwarfs(earlier: Backup, later: Backup) -> bool:
    """Whether an earlier backup is so much larger that a later one does not replace it."""
    return earlier.tags > SHRINKAGE_MAX * later.tags or earlier.bytes > SHRINKAGE_MAX * later.bytes


def contents(backup: Backup) -> str:
    """Format a backup's id and size for a message."""
    return f"{backup.id} ({plural(backup.tags, 'tag')}, {size(backup.bytes)})"


def expired(
    backups: Sequence[Backup], keep: int | None, older_than_s: float | None
) -> tuple[list[Backup], list[Backup]]:
    """Split the backups beyond both limits into those to remove and those kept for their size.

    Backups with other patterns do not replace each other, nor does an incomplete one replace the
    last complete one.
    """
    now = datetime.now(UTC)
    staying: dict[object, list[Backup]] = {}
    gone, large = [], []
    for one in reversed(backups):
        later = staying.setdefault(one.series, [])
        is_young = older_than_s is not None and (
            (now - start_of(one.id)).total_seconds() <= older_than_s
        )
        is_last_complete = not one.problems and all(other.problems for other in later)
        if len(later) < (keep or 1) or is_young or is_last_complete:
            later.append(one)
        elif all(dwarfs(one, other) for other in later if one.problems or not other.problems):
            later.append(one)
            large.append(one)
        else:
            gone.append(one)
    return gone, large


def _order(backup: Backup) -> tuple[str, int]:
    return backup.order or (backup.id, 0)


def _marks(tag: SavedTag) -> list[int]:
    """Hash a tag's name with each of its blobs or entries, to recognize it in another backup."""
    return [hash((tag.name, data)) for data in tag.blobs or tag.urls]
