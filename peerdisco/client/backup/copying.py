"""Creates a backup: reads each tag, copies the blobs that the target lacks, writes the manifest.

A backup only reads from the cluster, and takes no locks there. Each read returns one version of a
tag, and blobs never change. If a blob is gone because the tag has changed meanwhile, the tag is
read again.
"""

import io
import tempfile
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import BinaryIO

from peerdisco.client.backup.blob_files import (
    BlobLocks,
    blob_path,
    blobs_in,
    verify_blocks,
    whole_blobs,
)
from peerdisco.client.backup.claims import BackupClaim, Work, is_running
from peerdisco.client.backup.folders import BackupTarget
from peerdisco.client.backup.history import BackupHistory, describe_backup, is_much_larger
from peerdisco.client.backup.manifests import Backup, ManifestWriter, SavedTag
from peerdisco.client.backup.reports import Tally
from peerdisco.client.backup.schedules import attach_settings, hold_if_run_overlaps, list_by_tag
from peerdisco.client.backup.selection import TagSelection, inner_tags, is_asked_for, token_of
from peerdisco.client.ddfs import DDFS
from peerdisco.client.errors import (
    BadInput,
    NotFound,
    PeerdiscoError,
    Refused,
    TimedOut,
    TokenNeeded,
    Unavailable,
)
from peerdisco.client.parallel import Pool
from peerdisco.client.storage.batches import read_ahead
from peerdisco.client.tagging.tagnames import TagRef
from peerdisco.client.warnings import warn
from peerdisco_common.plural import plural
from peerdisco_common.rest.messages import TagView
from peerdisco_common.rest.schedules import ScheduleView
from peerdisco_common.urls import (
    BLOB,
    DIR,
    DISCO,
    JOB,
    RAW,
    SCHEDULE_TAG,
    SEGMENT,
    TAG,
    TEXT,
    blob_url,
)

VERSIONS_MAX = 4
"""The maximum number of times that a tag is read if its blobs keep disappearing."""
PRUNE_WAIT_S_MAX, PRUNE_POLL_S = 3600.0, 1.0
NAMES_SHOWN = 5
OF_RESULTS = (JOB, SEGMENT, DIR, DISCO)
"""The prefixes of URLs that refer to a job's results, which a backup does not copy."""


@dataclass(slots=True)
class Copier:
    """Copies the selected tags of a cluster to a backup target, as one new backup."""

    files: DDFS
    target: BackupTarget
    selection: TagSelection
    tokens: Mapping[str, str] | None
    tally: Tally
    cluster: str
    _present: dict[str, int] = field(default_factory=dict)
    _needed: dict[str, int] = field(default_factory=dict)
    _outside: list[str] = field(default_factory=list)
    _schedules: dict[str, ScheduleView] = field(default_factory=dict)
    _blob_pool: Pool = field(default_factory=Pool)
    _locks: BlobLocks = field(default_factory=BlobLocks)

    def run(self) -> None:
        """Make the backup. If this raises, there is no new backup."""
        names = self._list_selected()
        with BackupClaim(self.target, Work.BACKUP) as claim, tempfile.TemporaryFile() as spool:
            self._wait_for_prunes()
            self._present = whole_blobs(self.target)
            manifest = ManifestWriter(spool)
            with Pool() as tag_pool, self._blob_pool:
                for tag in self._save_all(names, tag_pool):
                    manifest.add(tag)
                    self._needed |= tag.blobs
                    self._check_entries(tag)
                    self.tally.add(tags=1)
            self._commit(manifest, claim)
        if self._outside:
            warn(
                f"the backup has only the URLs of files outside the cluster, not their contents, "
                f"in {plural(len(self._outside), 'tag')}: {', '.join(self._outside[:NAMES_SHOWN])}"
            )

    def _list_selected(self) -> list[str]:
        """Return the names of the tags that the backup's patterns select.

        Raises Unavailable if the cluster's listing may be incomplete.
        """
        names: dict[str, None] = {}
        unused = dict.fromkeys(self.selection.patterns)
        for prefix in self.selection.prefixes():
            for name in self.files.list(prefix):
                for pattern in self.selection.matching(name):
                    if is_asked_for(name, pattern):
                        names[name] = None
                        unused.pop(pattern, None)
        if not names:  # an empty backup would be the newest, and displace good ones
            like = f" that match {' or '.join(unused)}" if unused else ""
            raise BadInput(f"the cluster has no tags{like}, so no backup was made")
        self.tally.report.problems |= dict.fromkeys(unused, "no tag of the cluster matches this")
        return list(names)

    def _wait_for_prunes(self) -> None:
        for number in range(int(PRUNE_WAIT_S_MAX / PRUNE_POLL_S)):
            if not is_running(self.target, Work.PRUNE):
                return
            if not number:
                warn(f"waiting for a prune of {self.target.name} to end")
            threading.Event().wait(PRUNE_POLL_S)
        raise TimedOut(f"a prune of {self.target.name} is still running; no backup was made")

    def _save_all(self, names: list[str], pool: Pool) -> Iterator[SavedTag]:
        """Save and yield the named tags, and the tags that they refer to."""
        programs = [name for name in names if name.startswith(SCHEDULE_TAG)]
        # The positions are read before the data, so that a restore never skips an interval.
        before = list_by_tag(self.files.cluster) if programs else {}
        yield from self._save_tags([name for name in names if name not in programs], pool)
        if programs:
            self._schedules = hold_if_run_overlaps(before, list_by_tag(self.files.cluster))
            yield from self._save_tags(programs, pool)

    def _save_tags(self, names: list[str], pool: Pool) -> Iterator[SavedTag]:
        seen = set(names)
        while names:
            self.tally.report.tags_total += len(names)
            inner = []
            for tag in pool.map(self._save, names):
                if tag is None:
                    continue
                for name in inner_tags(tag.urls):
                    if name not in seen and not self.selection.excludes(name):
                        seen.add(name)
                        inner.append(name)
                yield tag
            names = inner

    def _save(self, name: str) -> SavedTag | None:
        """Copy a tag's blobs, and return that version of the tag, or None if it cannot be saved."""
        try:
            if name.startswith(SCHEDULE_TAG):
                return self._save_schedule(name)
            return self._save_version(name)
        except TokenNeeded:
            problem = "the tag is protected: give its token, or exclude it"
        except Refused as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            problem = "it holds a job's code, which a read-only token cannot read: exclude it"
        self.tally.report.problems[name] = problem
        return None

    def _save_schedule(self, name: str) -> SavedTag | None:
        if name not in self._schedules:  # This program has been replaced.
            return None
        if (tag := self._save_version(name)) is None:
            self.tally.report.problems.setdefault(name, "the schedule changed during the backup")
            return None
        return attach_settings(tag, self._schedules[name])

    def _save_version(self, name: str) -> SavedTag | None:
        failed_version = None
        problem = ""
        for _ in range(VERSIONS_MAX):
            if (tag := self._read(name)) is None:
                return None
            if tag.version == failed_version:
                break
            blobs = blobs_in(tag.urls)
            if not (problem := self._copy_all(blobs)):
                return _saved_tag(tag, {blob: self._present[blob] for blob in blobs})
            failed_version = tag.version
        self.tally.report.problems[name] = problem
        return None

    def _copy_all(self, blobs: list[str]) -> str:
        """Copy blobs to the backup target, and return an error message, or '' on success.

        The error is not raised, because the failure of one tag must not abort a backup.
        """
        absent = [blob for blob in blobs if blob not in self._present]
        fetched = read_ahead(self.files.cluster, absent, blob_url)
        try:
            for _ in self._blob_pool.map(self._copy, fetched):
                pass
        except Unavailable as error:  # in a full outage, the next read of the tag raises
            return f"its data cannot be read now: {error}"
        if lost := next((blob for blob in absent if blob not in self._present), None):
            return f"the cluster has lost its blob {lost}: restore it, or remove that entry"
        return ""

    def _read(self, name: str) -> TagView | None:
        token = self.files.read_token(TagRef(name), token_of(name, self.tokens))
        try:
            return self.files.cluster.tag(name, token=token)
        except NotFound as error:
            # The tag exists, but a blob that holds part of its long entry list is missing.
            if error.message.startswith("blob "):
                raise PeerdiscoError(f"cannot read tag {name}: {error}") from error
            return None
        except Refused as error:
            # An entry may refer to a tag that cannot exist.
            if error.status != HTTPStatus.BAD_REQUEST:
                raise
            return None

    def _copy(self, fetched: tuple[str, bytes | None]) -> None:
        blob, contents = fetched
        with self._locks.hold([blob]):
            if blob in self._present:
                return
            try:
                if contents is None:
                    with self.files.cluster.open_blob(blob) as file:
                        self._write(blob, file, len(file))
                else:
                    self._write(blob, io.BytesIO(contents), len(contents))
            except NotFound:
                return

    def _write(self, blob: str, file: BinaryIO, size: int) -> None:
        self.target.write(blob_path(blob, size), verify_blocks(blob, self._blocks(file)))
        self._present[blob] = size
        self.tally.add(blobs=1)

    def _blocks(self, file: BinaryIO) -> Iterator[bytes]:
        for block in self._blob_pool.blocks(file):
            self.tally.add(size=len(block))
            yield block

    def _check_entries(self, tag: SavedTag) -> None:
        """Report any entries of a tag that point to data outside the backup.

        A link to a job's results is recorded as a problem. Other outside links lead to a warning.
        """
        urls = [entry[0] for entry in tag.urls if not any(url.startswith(BLOB) for url in entry)]
        if any(url.startswith(OF_RESULTS) for url in urls):
            self.tally.report.problems[tag.name] = (
                "it links to results of a job, which are not copied: use save=True"
            )
        elif not all(url.startswith((TAG, RAW, TEXT)) for url in urls):
            self._outside.append(tag.name)

    def _commit(self, manifest: ManifestWriter, claim: BackupClaim) -> None:
        """Complete the backup by writing its manifest.

        This warns if the previous backup is much larger than the new one.
        """
        report = self.tally.report
        history = BackupHistory(self.target)
        backup = Backup(
            id=report.backup,
            patterns=self.selection.patterns,
            exclude=self.selection.exclude,
            tags=report.tags,
            bytes=sum(self._needed.values()),
            problems=report.problems,
            cluster=self.cluster,
            order=history.next_order(),
        )
        self._present.clear()
        if not self._needed.items() <= whole_blobs(self.target).items():
            raise PeerdiscoError(
                f"files have disappeared from {self.target.name} during the backup, so no backup "
                "was made; run it again"
            )
        claim.check()
        self.target.sync()
        manifest.write(self.target, backup)
        self.target.sync()
        earlier = [other for other in history.backups if other.series == backup.series]
        own = [other for other in earlier if other.cluster == self.cluster]
        last = (own or earlier)[-1] if earlier else None
        if last is not None and is_much_larger(last, backup):
            warn(
                f"backup {describe_backup(backup)} is much smaller than {describe_backup(last)}, "
                "which a prune will therefore keep. If data is missing, restore it from the "
                "larger backup with --backup"
            )


def _saved_tag(tag: TagView, blobs: dict[str, int]) -> SavedTag:
    return SavedTag(
        name=tag.name,
        version=tag.version,
        urls=tag.urls,
        blobs=blobs,
        attributes=tag.attributes,
        owner=tag.owner,
        read_protected=tag.read_protected,
        write_protected=tag.write_protected,
    )
