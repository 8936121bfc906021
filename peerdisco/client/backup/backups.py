"""`Backups`: the backups in one folder, as seen by a program.

A target holds blobs, named by their content and shared by all its backups (`blob_files.py`), and a
manifest for each backup, which is written last (`manifests.py`). No file is ever changed, so a
backup that is broken off harms no other. `copying.py`, `restoring.py` and `upkeep.py` do the work.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from peerdisco.client.backup import upkeep
from peerdisco.client.backup.copying import Copier
from peerdisco.client.backup.folders import Missing, Target
from peerdisco.client.backup.manifests import (
    Backup,
    Damaged,
    Manifest,
    SavedTag,
    backup_ids,
    choose,
    new_id,
)
from peerdisco.client.backup.reports import Progress, Pruned, Report, Tally
from peerdisco.client.backup.restoring import Restorer
from peerdisco.client.backup.selection import Selection
from peerdisco.client.ddfs import DDFS
from peerdisco.client.errors import BadInput, Incomplete
from peerdisco.client.resolve import Peer, find
from peerdisco.client.warnings import warn
from peerdisco_common.plural import plural

PROBLEMS_SHOWN = 20


class Backups:
    """The backups of tags in one place.

    Args:
        target: A folder, or a URL that fsspec can write to.

    `create`, `restore` and `verify` return a report with `backup` (the id), the number of `tags`,
    and the `blobs` and `bytes` that they copied or read; their `progress` gets it while it grows.
    If some tags fail, they finish the others and raise Incomplete. A `backup` is an id or its
    beginning, by default the newest.
    """

    def __init__(self, target: str | os.PathLike[str]) -> None:
        self._target = Target(target)

    def create(
        self,
        patterns: str | Iterable[str] = (),
        *,
        exclude: str | Iterable[str] = (),
        peer: Peer = None,
        tokens: Mapping[str, str] | None = None,
        progress: Progress | None = None,
    ) -> Report:
        """Copy tags, each in one of its versions, and the blobs that the target lacks.

        Args:
            patterns: Names of tags, with wildcards as in `logs:*`; by default all. Tags that these
                refer to are included, the jobs' own only by a pattern that begins with `disco:`.
            exclude: Patterns of tags to leave out.
            peer: See `connect`; no embedded node is started.
            tokens: The tokens of protected tags, by pattern. Default: `DDFS_READ_TOKEN`.
            progress: Called often, from several threads in turn.
        """
        selection, tally = Selection.of(patterns, exclude), Tally(new_id(), progress)
        Copier(_files(peer), self._target, selection, tokens, tally).run()
        return _complete(tally.report, "was made, but is incomplete")

    def restore(
        self,
        patterns: str | Iterable[str] = (),
        *,
        exclude: str | Iterable[str] = (),
        backup: str | None = None,
        prefix: str = "",
        overwrite: bool = False,
        unprotected: bool = False,
        peer: Peer = None,
        tokens: Mapping[str, str] | None = None,
        progress: Progress | None = None,
    ) -> Report:
        """Bring tags into a cluster, and verify each blob that is sent. Repeat it to continue.

        Args:
            patterns: See `create`; by default all tags of the backup.
            exclude: See `create`.
            backup: Which one.
            prefix: Goes before the name of each tag, also where these tags refer to each other.
            overwrite: Replace tags of the same names that differ; by default they are problems.
            unprotected: Restore protected tags for which there is no token, without protection.
            peer: See `create`.
            tokens: New tokens for the tags that were protected, by patterns of their names in the
                backup. Default: `DDFS_WRITE_TOKEN`.
            progress: See `create`.
        """
        selection, chosen = Selection.of(patterns, exclude), self._choose(backup)
        tally = Tally(chosen, progress)
        Restorer(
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
        return _complete(tally.report, "was not restored completely")

    def verify(self, backup: str | None = None, *, progress: Progress | None = None) -> Report:
        """Read all of a backup, and compare each blob with its hash. It needs no cluster."""
        tally = Tally(self._choose(backup), progress)
        upkeep.verify(self._target, Manifest(self._target, tally.report.backup), tally)
        return _complete(tally.report, "cannot be restored completely")

    def tags(self, backup: str | None = None) -> Iterator[SavedTag]:
        """The tags of a backup: `name`, `urls`, `attributes`, `owner`, and the sizes of `blobs`."""
        return Manifest(self._target, choose(self._target, backup)).tags()

    def prune(
        self,
        backups: str | Iterable[str] = (),
        *,
        keep: int | None = None,
        older_than_s: float | None = None,
        dry_run: bool = False,
    ) -> Pruned:
        """Remove backups, and the blobs that no other one needs; it says which it has `removed`.

        While a backup is running, the blobs stay until the next prune (`postponed`).

        Args:
            backups: Remove these.
            keep: Remove all but so many, of each set of patterns. The newest one and the newest
                complete one always stay.
            older_than_s: Remove those that are older; with `keep`, only those beyond both limits.
            dry_run: Change nothing.
        """
        if (keep is not None and keep < 1) or (older_than_s is not None and older_than_s < 0):
            raise BadInput("keep must be at least 1, and older_than_s at least 0")
        choose(self._target, None)  # without any, the listing or the target may be wrong
        named = [backups] if isinstance(backups, str) else backups
        ids = {choose(self._target, one) for one in named}
        if keep is not None or older_than_s is not None:
            others = [one for one in self.list() if one.id not in ids]
            ids.update(upkeep.expired(others, keep, older_than_s))
        return upkeep.prune(self._target, sorted(ids), dry_run=dry_run)

    def _choose(self, backup: str | None) -> str:
        """Warns if the default is a backup of some tags, which could be taken for one of all."""
        chosen = choose(self._target, backup)
        if backup is not None:
            return chosen
        newest = Manifest(self._target, chosen).backup()
        if newest.patterns or newest.exclude:
            others = [one.id for one in self.list() if one.series != newest.series]
            if others:
                warn(
                    f"the newest backup, {chosen}, has only {newest.selection}; for other tags, "
                    f"name another one, such as {others[-1]}: see `peerdisco backup list`"
                )
        return chosen

    # Defined last, since it hides the built-in `list` from the annotations that follow it.
    def list(self) -> list[Backup]:
        """The backups, the oldest first: `id`, `patterns`, `tags`, `bytes` and `problems`."""
        found = []
        for backup in backup_ids(self._target):
            try:
                with suppress(Missing):  # pruned meanwhile
                    found.append(Manifest(self._target, backup).backup())
            except Damaged as error:
                warn(str(error))
        return found


def _files(peer: Peer) -> DDFS:
    """Never of an embedded node, which would lose what is restored when the program ends."""
    return DDFS(find(peer))


def _complete(report: Report, otherwise: str) -> Report:
    """Raises Incomplete for a report with problems."""
    if not report.problems:
        return report
    lines = [f"  {name}: {why}" for name, why in sorted(report.problems.items())[:PROBLEMS_SHOWN]]
    if (more := len(report.problems) - len(lines)) > 0:
        lines.append(f"  and {more} more, which --json lists")
    heading = f"backup {report.backup} {otherwise}; {plural(len(report.problems), 'problem')}:"
    raise Incomplete("\n".join([heading, *lines]), report)
