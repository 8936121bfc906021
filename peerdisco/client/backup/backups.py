"""`Backups`, the public interface for creating, restoring, verifying and pruning backups.

A backup target holds blobs, which are named by their content and shared by all backups
(`blob_files.py`), and a manifest for each backup, which is written last (`manifests.py`). No file
is ever modified, so an interrupted backup cannot harm another. `history.py` decides which backups
supersede others. `copying.py`, `restoring.py` and `upkeep.py` do the work.
"""

import builtins
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress

from peerdisco.client.backup import upkeep
from peerdisco.client.backup.copying import Copier
from peerdisco.client.backup.folders import BackupTarget
from peerdisco.client.backup.history import (
    BackupHistory,
    describe_backup,
    find_expired,
    is_much_larger,
)
from peerdisco.client.backup.manifests import (
    Backup,
    Damaged,
    Manifest,
    SavedTag,
    choose,
    new_id,
)
from peerdisco.client.backup.reports import Progress, Pruned, Report, Tally
from peerdisco.client.backup.restoring import TagRestorer
from peerdisco.client.backup.selection import TagSelection
from peerdisco.client.ddfs import DDFS
from peerdisco.client.errors import BadInput, Incomplete, PeerdiscoError
from peerdisco.client.resolve import Peer, find_tags
from peerdisco.client.warnings import warn
from peerdisco_common.plural import plural

PROBLEMS_SHOWN = 20


class Backups:
    """Create, restore and manage backups of tags in a directory or an object store.

    `create`, `restore` and `verify` return a report with the `backup` ID and the numbers of `tags`,
    `blobs` and `bytes` that were copied or read. If some tags fail, these methods finish the other
    tags and then raise Incomplete.

    The `backup` and `cluster` arguments of the methods accept an ID or a prefix of an ID. The
    default backup is the cluster's newest. If the target holds backups of several clusters, the
    default cluster is the one that the program is connected to.

    Args:
        target: A directory, or any URL that fsspec can write to.

    Example:
        >>> from io import BytesIO
        >>> from peerdisco import DDFS, Backups
        >>> stored = DDFS().push("notes", [(BytesIO(b"hello"), "greeting.txt")])
        >>> backups = Backups("backups")
        >>> backups.create("notes").tags
        1
        >>> report = backups.restore(prefix="restored:")
        >>> DDFS().exists("restored:notes")
        True
    """

    def __init__(self, target: str | os.PathLike[str]) -> None:
        self._target = BackupTarget(target)
        self._cluster = ""

    def create(
        self,
        patterns: str | Iterable[str] = (),
        *,
        exclude: str | Iterable[str] = (),
        peer: Peer = None,
        tokens: Mapping[str, str] | None = None,
        progress: Progress | None = None,
    ) -> Report:
        """Back up a consistent version of each tag, copying only blobs that the target lacks.

        Args:
            patterns: Tag names or glob patterns, such as `logs:*`. The default is all tags. Nested
                tags are included. The tags that jobs create for themselves are included only by a
                pattern that starts with `disco:`.
            exclude: Patterns of tags to skip.
            peer: The `host:port` of any node, or a client string.
            tokens: A mapping from patterns to the tokens of protected tags. The default token is
                `DDFS_READ_TOKEN`.
            progress: A function that receives the report so far. It is called from different
                threads, but never concurrently.
        """
        selection = TagSelection.of(patterns, exclude)
        tally = Tally(new_id(), progress)
        files = _files(peer)
        self._cluster = _id_of(files)
        Copier(files, self._target, selection, tokens, tally, self._cluster).run()
        return _raise_if_incomplete(tally.report, "was made, but is incomplete")

    def restore(
        self,
        patterns: str | Iterable[str] = (),
        *,
        exclude: str | Iterable[str] = (),
        backup: str | None = None,
        cluster: str | None = None,
        prefix: str = "",
        overwrite: bool = False,
        unprotected: bool = False,
        peer: Peer = None,
        tokens: Mapping[str, str] | None = None,
        progress: Progress | None = None,
    ) -> Report:
        """Restore tags into a cluster, verifying each blob that is uploaded.

        If a restore is interrupted, call this method again to continue.

        Args:
            patterns: Tag names or glob patterns, such as `logs:*`. The default is all tags.
            exclude: Patterns of tags to skip.
            backup: The backup's ID, or a prefix of the ID. The default is the newest backup.
            cluster: The ID of the source cluster, if the target holds backups of several clusters.
            prefix: A string to prepend to each tag name, including references between the tags.
            overwrite: Whether to replace existing tags that differ from the backup. By default,
                such tags are left unchanged and reported as problems.
            unprotected: Whether to restore protected tags without protection if no token is given.
            peer: The `host:port` of any node, or a client string.
            tokens: A mapping from patterns of the original tag names to new tokens for protected
                tags. The default token is `DDFS_WRITE_TOKEN`.
            progress: A function that receives the report so far, as for `create`.
        """
        selection = TagSelection.of(patterns, exclude)
        chosen = self._choose(backup, cluster, lambda: _id_of(_files(peer)), must_know=True)
        if backup is None and cluster is None:
            self._check_foreign(chosen, _id_of(_files(peer)), overwrite=overwrite)
        tally = Tally(chosen, progress)
        TagRestorer(
            files=_files(peer),
            target=self._target,
            manifest=Manifest(self._target, chosen),
            selection=selection,
            tokens=tokens,
            tally=tally,
            prefix=prefix,
            overwrite=overwrite,
            unprotected=unprotected,
        ).run()
        return _raise_if_incomplete(tally.report, "was not restored completely")

    def verify(
        self,
        backup: str | None = None,
        *,
        cluster: str | None = None,
        progress: Progress | None = None,
    ) -> Report:
        """Read a whole backup and check each blob against its hash. No cluster is needed."""
        tally = Tally(self._choose(backup, cluster, self._own_cluster), progress)
        upkeep.verify(self._target, Manifest(self._target, tally.report.backup), tally)
        return _raise_if_incomplete(tally.report, "cannot be restored completely")

    def tags(self, backup: str | None = None) -> Iterator[SavedTag]:
        """Yield the tags in a backup.

        Each tag has a `name`, `urls`, `attributes`, an `owner`, and the sizes of its `blobs`.
        """
        return Manifest(
            self._target, self._choose(backup, None, self._own_cluster, warns=False)
        ).tags()

    def prune(
        self,
        backups: str | Iterable[str] = (),
        *,
        keep: int | None = None,
        older_than_s: float | None = None,
        cluster: str | None = None,
        dry_run: bool = False,
    ) -> Pruned:
        """Delete old backups, and the blobs that no remaining backup needs.

        Args:
            backups: The IDs of specific backups to delete.
            keep: The number of backups to keep for each set of patterns. The newest backup and the
                newest complete backup are always kept. So is a backup that has more than twice the
                tags or bytes of every later backup.
            older_than_s: Delete backups that are older than this many seconds. If `keep` is also
                set, a backup must exceed both limits to be deleted.
            cluster: The ID of the cluster whose backups the limits apply to.
            dry_run: Whether to only report what would be deleted.

        Returns:
            A report that lists the `removed` backups. If a backup is in progress, deleting the
            blobs is `postponed` until the next prune.
        """
        if (keep is not None and keep < 1) or (older_than_s is not None and older_than_s < 0):
            raise BadInput("keep must be at least 1, and older_than_s at least 0")
        history = self._history()  # refuses a target without backups: it may be the wrong one
        named = [backups] if isinstance(backups, str) else backups
        ids = {choose(self._target, prefix) for prefix in named}
        others: set[str] = set()
        if keep is not None or older_than_s is not None:
            cluster_id = self._choose_cluster(history, cluster, self._own_cluster, must_know=True)
            if cluster is None and cluster_id and self._own_cluster() not in ("", cluster_id):
                raise BadInput(
                    f"the backups in {self._target.name} belong to a different cluster than the "
                    f"one you are connected to; to prune them, pass --cluster {cluster_id}"
                )
            own = history.surely_of(cluster_id)
            outdated, large = find_expired(
                [backup for backup in own if backup.id not in ids], keep, older_than_s
            )
            ids.update(backup.id for backup in outdated)
            others = {backup.id for backup in history.backups} - {backup.id for backup in own} - ids
            for backup in large:
                warn(
                    f"backup {describe_backup(backup)} stays, since all later backups are much "
                    "smaller. If that is intended, remove it: peerdisco backup prune TARGET "
                    f"{backup.id}"
                )
        pruned = upkeep.prune(self._target, sorted(ids), dry_run=dry_run)
        pruned.others = sorted(others)
        return pruned

    def _check_foreign(self, chosen: str, own: str, *, overwrite: bool) -> None:
        """Guard against restoring another cluster's backup by mistake.

        This applies if the chosen backup belongs to another cluster, and some other backup may
        belong to this one. With `overwrite`, it raises BadInput, and otherwise it warns.
        """
        if (theirs := Manifest(self._target, chosen).backup().cluster) in ("", own):
            return
        history = self._history()
        known = history.of(theirs)
        if unknown := [
            backup.id for backup in history.backups if not backup.cluster and backup not in known
        ]:
            message = (
                f"the newest backup, {chosen}, belongs to another cluster, and {unknown[-1]} may "
                "belong to this cluster: choose with --backup; see `peerdisco backup list`"
            )
            if overwrite:
                raise BadInput(message)
            warn(message)

    def _history(self) -> BackupHistory:
        history = BackupHistory(self._target)
        if not history.backups and not history.damaged:
            raise BadInput(f"{self._target.name} has no backups")
        return history

    def _own_cluster(self) -> str:
        """Return the id of the user's own cluster, or '' if it is unknown.

        This is the cluster that was last backed up, or else the default cluster.
        """
        with suppress(PeerdiscoError):
            return self._cluster or _id_of(_files(None))
        return ""

    def _choose_cluster(
        self,
        history: BackupHistory,
        cluster: str | None,
        own: Callable[[], str],
        *,
        must_know: bool,
    ) -> str:
        """Choose the cluster whose backups to use, and return its id.

        The result is '' if the backups do not record any cluster.
        """
        if cluster is not None:
            return history.cluster_named(cluster)
        if len(clusters := history.clusters) < 2:
            return "".join(clusters)
        if (ours := own()) in clusters:
            return ours
        if must_know:
            raise BadInput(
                f"{self._target.name} has backups of the clusters {', '.join(clusters)}: name one "
                "with --cluster; see `peerdisco backup list`"
            )
        return clusters[-1]

    def _choose(
        self,
        backup: str | None,
        cluster: str | None,
        own: Callable[[], str],
        *,
        must_know: bool = False,
        warns: bool = True,
    ) -> str:
        """Return the id of the backup to use, which by default is the newest.

        This warns if the default may not be the backup that the user wants.
        """
        if backup is not None:
            return choose(self._target, backup)
        history = self._history()
        backups = history.of(self._choose_cluster(history, cluster, own, must_know=must_know))
        for damaged, error in sorted(history.damaged.items()):
            if not backups or damaged > backups[-1].id:  # the damaged one is probably the newest
                raise error
            warn(str(error))
        if warns:
            _warn_of_others(backups, history.backups if cluster is None else backups)
        return backups[-1].id

    # Defined last, since it hides the built-in `list` from the annotations that follow it.
    def list(self) -> builtins.list[Backup]:
        """Return all backups, oldest first.

        Each backup has the attributes `id`, `cluster`, `patterns`, `tags`, `bytes` and `problems`.
        """
        history = BackupHistory(self._target)
        for _, error in sorted(history.damaged.items()):
            if not isinstance(error, Damaged):
                raise error
            warn(str(error))
        return history.backups


def _warn_of_others(own: list[Backup], backups: list[Backup]) -> None:
    """Warn if other backups may have data that the cluster's newest backup lacks."""
    newest = own[-1]
    see = "see `peerdisco backup list`"
    perhaps_own = (backup for backup in backups if backup.cluster in ("", newest.cluster))
    unlike = [backup.id for backup in perhaps_own if backup.series != newest.series]
    if unlike and (newest.patterns or newest.exclude):
        warn(
            f"the newest backup, {newest.id}, has only {newest.selection}; for other tags, "
            f"name another one, such as {unlike[-1]}: {see}"
        )
    alike = [backup for backup in backups if backup.series == newest.series]
    if larger := [backup for backup in alike if is_much_larger(backup, newest)]:
        whose = "" if larger[-1] in own else " of another or an unknown cluster"
        warn(
            f"the newest backup, {describe_backup(newest)}, is much smaller than "
            f"{describe_backup(larger[-1])}{whose}; for that one, give its id: {see}"
        )
    elif foreign := [backup.id for backup in backups if backup.cluster not in ("", newest.cluster)]:
        warn(
            f"backup {newest.id} is the newest of cluster {newest.cluster}; other clusters have "
            f"backups there too, such as {foreign[-1]}: {see}"
        )
    elif backups[-1] != newest:
        warn(f"the later backup {backups[-1].id} may be another cluster's, and is not taken: {see}")


def _id_of(files: DDFS) -> str:
    return files.cluster.status().facts.cluster


def _files(peer: Peer) -> DDFS:
    """Return a DDFS client for an existing cluster, or for the existing local tags."""
    return DDFS(find_tags(peer))


def _raise_if_incomplete(report: Report, otherwise: str) -> Report:
    """Return the report, or raise Incomplete if it has problems."""
    if not report.problems:
        return report
    lines = [f"  {name}: {why}" for name, why in sorted(report.problems.items())[:PROBLEMS_SHOWN]]
    if (more := len(report.problems) - len(lines)) > 0:
        lines.append(f"  and {more} more, which --json lists")
    heading = f"backup {report.backup} {otherwise}; {plural(len(report.problems), 'problem')}:"
    raise Incomplete("\n".join([heading, *lines]), report)
