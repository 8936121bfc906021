"""Restores tags: uploads their blobs, then writes each tag with its owner, tokens and attributes.

The node names an upload by its hash, which verifies the content. The upload's lease keeps a blob
for a day. If blobs are gone nevertheless, the node rejects their tag, and they are uploaded again.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from itertools import accumulate, chain

from msgspec.structs import replace

from peerdisco.client.backup.blob_files import BlobLocks, WrongContent, blob_path, describe_damage
from peerdisco.client.backup.folders import BackupTarget, Missing
from peerdisco.client.backup.manifests import Manifest, SavedTag
from peerdisco.client.backup.reports import Tally
from peerdisco.client.backup.schedules import is_schedule, restore_schedule
from peerdisco.client.backup.selection import TagSelection, inner_tag, inner_tags, token_of
from peerdisco.client.ddfs import DDFS, entry_batches
from peerdisco.client.errors import BadInput, NotFound, Refused, TokenNeeded
from peerdisco.client.parallel import Pool
from peerdisco.client.storage.batches import plan_uploads, put_batch
from peerdisco.client.tagging.tagnames import TagRef
from peerdisco.client.warnings import warn
from peerdisco_common.plural import plural
from peerdisco_common.rest.messages import TagTokenKind, TagView
from peerdisco_common.urls import SCHEDULE_TAG, tag_url

UPLOAD_ROUNDS_MAX = 3
ASK_FIRST_BYTES_MIN = 1 << 20
"""The minimum size of a blob for which to ask whether the cluster has it before uploading it."""
NAME_MAX = 511
NAMES_SHOWN = 5
REPLICAS = "ddfs:replicas"
OF_ALL_TAGS = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
"""The HTTP statuses that abort a restore, because they would recur for every tag."""


class _Problem(Exception):
    """A problem that prevents one tag from being restored. The message gives the reason."""


@dataclass(slots=True)
class TagRestorer:
    """Restores the tags of one backup. The attributes match the arguments of `Backups.restore`."""

    files: DDFS
    target: BackupTarget
    manifest: Manifest
    selection: TagSelection
    tokens: Mapping[str, str] | None
    tally: Tally
    prefix: str
    overwrite: bool
    unprotected: bool
    _blob_pool: Pool = field(default_factory=Pool)
    _locks: BlobLocks = field(default_factory=BlobLocks)
    _stored: set[tuple[str, str]] = field(default_factory=set)
    """The blobs known to be in the cluster, each with the number of replicas that was requested."""

    def run(self) -> None:
        """Restore every tag that can be restored.

        If the manifest is damaged, nothing is restored.
        """
        if not re.fullmatch(r"[A-Za-z0-9_\-@:]*", self.prefix):
            raise BadInput(f"invalid prefix {self.prefix!r}: use A-Z a-z 0-9 _ - @ :")
        names = self._select_names()
        self.tally.report.tags_total = len(names)
        unprotected_names: list[str] = []
        with Pool() as tag_pool, self._blob_pool:
            # Schedules come last, so that restoring a watched tag does not count as a change.
            schedules = {name for name in names if name.startswith(SCHEDULE_TAG)}
            groups = filter(None, (names - schedules, schedules))
            results = (tag_pool.map(self._try_restore, self._tags(group)) for group in groups)
            for tag, is_changed in chain.from_iterable(results):
                if tag is not None:
                    self.tally.report.unchanged += not is_changed
                    self.tally.add(tags=1)
                    if _is_protected(tag) and self._token(tag) is None:
                        unprotected_names.append(tag.name)
        if unprotected_names:
            warn(
                f"restored {plural(len(unprotected_names), 'protected tag')} without protection: "
                f"{', '.join(unprotected_names[:NAMES_SHOWN])}; `peerdisco ddfs chtok` sets tokens"
            )

    def _select_names(self) -> set[str]:
        """Return the names of the selected tags, and of the tags that they refer to."""
        inner = {tag.name: tuple(set(inner_tags(tag.urls))) for tag in self.manifest.tags()}
        lacking = self.manifest.backup().problems
        waiting = [name for name in chain(inner, lacking) if self.selection.matching(name)]
        used = {pattern for name in waiting for pattern in self.selection.matching(name)}
        if unused := [wanted for wanted in self.selection.patterns or ("*",) if wanted not in used]:
            raise BadInput(
                f"no tag in backup {self.tally.report.backup} matches {' or '.join(unused)}; "
                "see `peerdisco backup list`"
            )
        names = set(waiting)
        if self.prefix and (schedules := {name for name in names if name.startswith(SCHEDULE_TAG)}):
            warn("schedules are not restored with a prefix: their programs use the original tags")
            names -= schedules
        while waiting:
            for name in inner.get(waiting.pop(), ()):
                if name not in names and not self.selection.excludes(name):
                    names.add(name)
                    waiting.append(name)
        for name in sorted(names & lacking.keys()):
            self.tally.report.problems[name] = f"the backup is incomplete: {lacking[name]}"
        referred = {name for outer in names for name in inner.get(outer, ())}
        names &= inner.keys()
        if absent := sorted(referred - names):
            warn(
                f"restored tags refer to {plural(len(absent), 'tag')} that will not be restored: "
                + ", ".join(absent[:NAMES_SHOWN])
            )
        if too_long := [name for name in names if len(self.prefix + name) > NAME_MAX]:
            raise BadInput(
                f"with the prefix added, the tag name {too_long[0]} has more than {NAME_MAX} "
                "characters"
            )
        return names

    def _tags(self, names: set[str]) -> Iterator[SavedTag]:
        """Yield the named tags from the manifest, renamed with the restore's prefix.

        Links from one of these tags to another are renamed too.
        """

        def add_prefix(url: str) -> str:
            name = inner_tag(url)
            return tag_url(self.prefix + name) if name is not None and name in names else url

        for tag in self.manifest.tags():
            if tag.name in names:
                urls = (
                    tuple(tuple(map(add_prefix, entry)) for entry in tag.urls)
                    if self.prefix
                    else None
                )
                yield replace(tag, name=self.prefix + tag.name, urls=urls or tag.urls)

    def _try_restore(self, tag: SavedTag) -> tuple[SavedTag | None, bool]:
        """Restore a tag.

        Return the tag, or None after a problem, and whether the cluster changed.
        """
        try:
            return tag, self._restore(tag)
        except TokenNeeded:
            problem = "a protected tag of this name exists: give its token"
        except Refused as error:
            if error.status in OF_ALL_TAGS:
                raise
            problem = str(error)
        except (_Problem, Missing, WrongContent) as error:
            problem = str(error)
        self.tally.report.problems[tag.name] = problem
        return None, False

    def _token(self, tag: SavedTag) -> str | None:
        """Return the access token with which to protect a restored tag.

        A read token is never used as a write token.
        """
        ref = TagRef(tag.name)
        given = token_of(tag.name.removeprefix(self.prefix), self.tokens)
        if tag.read_protected and not tag.write_protected:
            return self.files.read_token(ref, given)
        return self.files.write_token(ref, given)

    def _restore_schedule(self, tag: SavedTag) -> bool:
        self._upload(tag, ask=True)
        try:
            return restore_schedule(self.files.cluster, tag, overwrite=self.overwrite)
        except (ValueError, BadInput) as error:
            raise _Problem(str(error)) from None

    def _restore(self, tag: SavedTag) -> bool:
        if is_schedule(tag):
            return self._restore_schedule(tag)
        token = self._token(tag)
        if _is_protected(tag) and token is None:
            if not self.unprotected:
                raise _Problem(
                    "the tag was protected by a token, and backups do not store tokens: provide a "
                    "token (DDFS_WRITE_TOKEN, --tokens), or pass --unprotected"
                )
            tag = replace(tag, read_protected=False, write_protected=False)
        existing = None
        with suppress(NotFound):
            existing = self.files.cluster.tag(tag.name, token=token)
        batches = entry_batches(_entries_as_lists(tag))
        is_begun = existing is not None and _is_begun(existing, tag, batches)
        if existing is not None and not is_begun and not self.overwrite:
            raise _Problem("another tag of this name exists: pass --overwrite, or --prefix")
        sent = self._upload(tag, ask=existing is not None)
        is_overwritten = existing is not None and not is_begun
        if _is_protected(tag) and is_overwritten:  # before others can read its entries
            self._protect(tag, token, is_overwritten=True)
            existing = self.files.cluster.tag(tag.name, token=token)
        written = self._write_entries(tag, batches, existing, token, is_begun=is_begun)
        if _is_protected(tag) and not is_overwritten:
            self._protect(tag, token, is_overwritten=False)
        attributes = self._set_attributes(tag, existing.attributes if existing else {}, token)
        return bool(sent or written or attributes)

    def _upload(self, tag: SavedTag, *, ask: bool) -> int:
        """Send the blobs that the cluster lacks, and return their number."""
        # Each blob is looked up alone, so the lookups of a batch would not run in parallel.
        batches = [[blob] for blob in tag.blobs] if ask else plan_uploads(tag.blobs)
        return sum(self._blob_pool.map(partial(self._send_once, tag, ask), batches))

    def _send_once(self, tag: SavedTag, ask: bool, batch: list[str]) -> int:
        """Upload a batch of blobs, except those that were already uploaded for another tag.

        This is common, because copies of a tag share their blobs.
        """
        with self._locks.hold(batch):
            new = [blob for blob in batch if _stored_key(tag, blob) not in self._stored]
            missing = [blob for blob in new if not self._is_in_cluster(blob, tag.blobs[blob], ask)]
            self._send(tag, missing)
            self._stored.update(_stored_key(tag, blob) for blob in new)
            return len(missing)

    def _is_in_cluster(self, blob: str, size: int, ask: bool) -> bool:
        return (ask or size >= ASK_FIRST_BYTES_MIN) and self.files.cluster.has_blob(blob)

    def _send(self, tag: SavedTag, blobs: list[str]) -> None:
        paths = [blob_path(blob, tag.blobs[blob]) for blob in blobs]
        replicas = tag.attributes.get(REPLICAS, "")
        stored = put_batch(
            self.files.cluster,
            [partial(self.target.open, path, self._blob_pool.check) for path in paths],
            replicas=int(replicas) if re.fullmatch("[1-7]", replicas) else None,
            tag=tag.name,
            user=tag.owner,
        )
        for blob, view in zip(blobs, stored, strict=True):
            if view.id != blob:
                raise WrongContent(describe_damage(self.target, blob, tag.blobs[blob]))
            self.tally.add(blobs=1, size=view.size)

    def _write_entries(
        self,
        tag: SavedTag,
        batches: list[list[list[str]]],
        existing: TagView | None,
        token: str | None,
        *,
        is_begun: bool,
    ) -> bool:
        """Write the batches of entries that the restored tag still lacks.

        The last batch is written first. Returns True if any entries were missing.
        """
        cluster = self.files.cluster
        if existing is None and not _is_protected(tag):
            token = None  # a token would protect the new tag
        version = existing.version if existing else 0
        written_count = len(existing.urls) if existing and is_begun else -1
        for batch, end in zip(reversed(batches), _batch_ends(batches), strict=True):
            if end > written_count:
                is_first = batch is batches[-1]
                write = partial(cluster.replace, user=tag.owner) if is_first else cluster.append
                change = partial(write, tag.name, batch, if_version=version, token=token)
                version = self._retry_with_blobs(tag, change).version
        return written_count < len(tag.urls)

    def _retry_with_blobs(self, tag: SavedTag, change: Callable[[], TagView]) -> TagView:
        for _ in range(UPLOAD_ROUNDS_MAX - 1):
            try:
                return change()
            except NotFound:  # blobs were collected since their upload
                self._stored.difference_update([_stored_key(tag, blob) for blob in tag.blobs])
                self._upload(tag, ask=True)
        return change()

    def _protect(self, tag: SavedTag, token: str | None, *, is_overwritten: bool) -> None:
        """Restore a tag's read and write protection, as recorded in the backup.

        A token that a user has set on the tag is never removed.
        """
        cluster = self.files.cluster
        current = cluster.tag(tag.name, token=token)
        events = cluster.tag_history(tag.name, token=token).events
        # Creating a tag with a token sets both its read and its write token.
        is_new = not is_overwritten and len(events) <= len(entry_batches(_entries_as_lists(tag)))
        for kind, wanted, is_set in (
            (TagTokenKind.READ, tag.read_protected, current.read_protected),
            (TagTokenKind.WRITE, tag.write_protected, current.write_protected),
        ):
            if wanted != is_set and (wanted or is_new):
                cluster.set_token(tag.name, kind, token if wanted else None, token=token)

    def _set_attributes(self, tag: SavedTag, current: Mapping[str, str], token: str | None) -> bool:
        """Set a tag's attributes to the saved values, and return True if any had to change."""
        for key in current.keys() - tag.attributes.keys():
            self.files.cluster.delete_attribute(tag.name, key, token=token)
        for key, value in tag.attributes.items() - current.items():
            self.files.cluster.set_attribute(tag.name, key, value, token=token)
        return current != tag.attributes


def _stored_key(tag: SavedTag, blob: str) -> tuple[str, str]:
    return blob, tag.attributes.get(REPLICAS, "")


def _entries_as_lists(tag: SavedTag) -> list[list[str]]:
    return list(map(list, tag.urls))


def _is_protected(tag: SavedTag) -> bool:
    return tag.read_protected or tag.write_protected


def _is_begun(existing: TagView, tag: SavedTag, batches: list[list[list[str]]]) -> bool:
    """Return True if the `existing` tag results from an earlier restore of the saved `tag`.

    That restore may have been complete or partial.
    """
    return (
        len(existing.urls) in _batch_ends(batches)
        and existing.urls == tag.urls[len(tag.urls) - len(existing.urls) :]
        and existing.attributes.items() <= tag.attributes.items()
        and existing.read_protected >= tag.read_protected
        and existing.write_protected >= tag.write_protected
    )


def _batch_ends(batches: list[list[list[str]]]) -> Iterator[int]:
    """Yield the running total of a tag's entries as its batches are written, last batch first."""
    return accumulate(map(len, reversed(batches)))
