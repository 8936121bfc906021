"""Orders the backups in a target, and assigns them to clusters, without relying on clocks.

Release 0.3.0 recorded neither an order nor a cluster. Its backups are ordered by their ids. Such a
backup belongs to the cluster of a later backup only if the later backup shares data with most of
its tags. Otherwise, it belongs to an unnamed cluster.
"""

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
"""A backup does not supersede a backup with more than this many times its tags or bytes."""


class BackupHistory:
    """A snapshot of the backups that a target contains.

    Attributes:
        backups: The readable backups, oldest first.
        damaged: The error of each unreadable backup, by its id.
    """

    def __init__(self, target: BackupTarget) -> None:
        self._target = target
        self.damaged: dict[str, PeerdiscoError] = {}
        with Pool() as pool:
            backups = list(pool.map(self._read, backup_ids(target)))
        self.backups = sorted(filter(None, backups), key=lambda backup: (_order(backup), backup.id))

    @property
    def clusters(self) -> list[str]:
        """The ids of the clusters that have backups, with the most recently backed up last."""
        newest_first = (backup.cluster for backup in reversed(self.backups) if backup.cluster)
        return list(dict.fromkeys(newest_first))[::-1]

    def next_order(self) -> tuple[str, int]:
        """Return the `order` for a new backup, which sorts after all existing ones."""
        after, number = max(map(_order, self.backups), default=("", 0))
        return after, number + len(self.damaged) + 1

    def cluster_named(self, prefix: str) -> str:
        """Return the only cluster id that starts with a prefix.

        Raises BadInput if none or several do.
        """
        matches = [cluster for cluster in self.clusters if prefix and cluster.startswith(prefix)]
        if len(matches) != 1:
            many = "several clusters" if matches else "no cluster"
            raise BadInput(
                f"{self._target.name} has backups of {many} whose id begins with {prefix!r}; see "
                "`peerdisco backup list`"
            )
        return matches[0]

    def of(self, cluster: str) -> list[Backup]:
        """Return the backups of one cluster.

        If `cluster` is "", return the backups of every cluster that made the newest backup of some
        series. A series consists of the backups with the same tag patterns.
        """
        newest = {backup.series: backup for backup in self.backups}
        wanted = {cluster} if cluster else {self._owners[backup.id] for backup in newest.values()}
        return [backup for backup in self.backups if self._owners[backup.id] in wanted]

    def surely_of(self, cluster: str) -> list[Backup]:
        """Return the backups that certainly belong to a cluster.

        Unlike `of`, this omits each series' last backup without a cluster id, which may come from a
        copy of the cluster.
        """
        own = self.of(cluster)
        last = {backup.series: backup for backup in own if cluster and not backup.cluster}
        return [backup for backup in own if backup not in last.values()]

    def _read(self, backup: str) -> Backup | None:
        try:
            with suppress(Missing):  # pruned meanwhile
                return Manifest(self._target, backup).backup()
        except (Damaged, TargetFailed) as error:
            self.damaged[backup] = error
        return None

    @cached_property
    def _owners(self) -> dict[str, str]:
        """The cluster of each backup, by id.

        An unnamed cluster is identified by its last backup's id.
        """
        owners = {backup.id: backup.cluster for backup in self.backups}
        following: dict[object, dict[str, str]] = {}
        for backup in reversed(self.backups):
            later = following.setdefault(backup.series, {})
            if not backup.cluster:
                heirs = [owner for owner, other in later.items() if self._continues(other, backup)]
                owners[backup.id] = heirs[0] if len(heirs) == 1 else backup.id
            later[owners[backup.id]] = backup.id
        return owners

    def _continues(self, later: str, earlier: Backup) -> bool:
        with suppress(Damaged, TargetFailed):
            known = {
                mark
                for tag in Manifest(self._target, later).tags()
                for mark in _content_hashes(tag)
            }
            tags = Manifest(self._target, earlier.id).tags()
            return (
                2 * sum(not known.isdisjoint(_content_hashes(tag)) for tag in tags) > earlier.tags
            )
        return False


def is_much_larger(earlier: Backup, later: Backup) -> bool:
    """Return True if the backup `earlier` is much larger than the backup `later`.

    The later backup then does not count as a replacement for the earlier one.
    """
    return earlier.tags > SHRINKAGE_MAX * later.tags or earlier.bytes > SHRINKAGE_MAX * later.bytes


def describe_backup(backup: Backup) -> str:
    """Format a backup's id and size for a message."""
    return f"{backup.id} ({plural(backup.tags, 'tag')}, {size(backup.bytes)})"


def find_expired(
    backups: Sequence[Backup], keep: int | None, older_than_s: float | None
) -> tuple[list[Backup], list[Backup]]:
    """Find the expired backups, and return them as two lists: to remove, and to keep.

    An expired backup is kept if it is much larger than the backups that would replace it.

    A backup expires if it exceeds both limits. Backups with different patterns do not supersede
    each other, and an incomplete backup does not supersede the last complete backup.
    """
    now = datetime.now(UTC)
    staying: dict[object, list[Backup]] = {}
    to_remove = []
    large = []
    for backup in reversed(backups):
        later = staying.setdefault(backup.series, [])
        is_young = older_than_s is not None and (
            (now - start_of(backup.id)).total_seconds() <= older_than_s
        )
        is_last_complete = not backup.problems and all(other.problems for other in later)
        if len(later) < (keep or 1) or is_young or is_last_complete:
            later.append(backup)
        elif all(
            is_much_larger(backup, other)
            for other in later
            if backup.problems or not other.problems
        ):
            later.append(backup)
            large.append(backup)
        else:
            to_remove.append(backup)
    return to_remove, large


def _order(backup: Backup) -> tuple[str, int]:
    return backup.order or (backup.id, 0)


def _content_hashes(tag: SavedTag) -> list[int]:
    """Return hashes that identify a tag's contents, for recognizing them in another backup.

    Each hash covers the tag's name and one blob, or one entry if the tag has no blobs.
    """
    return [hash((tag.name, data)) for data in tag.blobs or tag.urls]
