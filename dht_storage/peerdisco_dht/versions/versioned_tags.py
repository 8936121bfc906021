"""The interface to the earlier versions of tags: list, read, restore and drop them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from peerdisco_dht.blobs.pins import TAG_OWNER
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import (
    Conflict,
    Denied,
    NoSuchTag,
    NoSuchVersion,
    OverQuota,
)
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.deltas import Rewinder
from peerdisco_dht.tags.head import (
    Comparison,
    DeletedTag,
    Event,
    KeptVersion,
    TagHead,
    Urls,
    check_name,
    open_content,
)
from peerdisco_dht.tags.tags import (
    PREFIX,
    RACE_PAUSE_S,
    OpId,
    SegmentStore,
    Tag,
    TagInfo,
    Tags,
    UrlPinner,
)
from peerdisco_dht.tags.tokens import ANONYMOUS, Caller, Protected, may_read
from peerdisco_dht.versions.pages import Pages
from peerdisco_dht.versions.rules import DropVersions, Revert, latest_versions

REVERT_TRIES_MAX = 8
"""How often a revert to a given version is tried while others change the tag."""
LISTED_MAX = 10_000
"""The maximum number of versions in one page of a listing."""

Admit = Callable[[Sequence[Urls]], Awaitable[None]]
"""Raises OverQuota if the tag may not have these entries."""


@dataclass(frozen=True, slots=True)
class VersionListing:
    """A part of a tag's history.

    Attributes:
        versions: Newest first: the change that created each, and whether it can be read.
        next: Continue with `before=next`; 0 at the end.
    """

    owner: str
    versions: Sequence[tuple[Event, bool]]
    next: int


class VersionedTags(Tags):
    """The tags of the cluster with their earlier versions. These methods accept deleted tags."""

    def __init__(
        self,
        context: StorageContext,
        router: Router,
        segments: SegmentStore,
        pinner: UrlPinner,
        pages: Pages,
    ) -> None:
        super().__init__(context, router, segments, pinner)
        self._pages = pages

    async def versions(
        self, name: str, *, before: int = 0, caller: Caller = ANONYMOUS
    ) -> VersionListing:
        """List the latest changes, or with `before` the kept versions below that number.

        The versions of a deleted tag of the same name are listed only for callers with its token.
        """
        version, head = await self._open(name)
        _check_reader(name, head, caller)
        if not before:
            return _list_latest(head, version)
        listed: list[tuple[Event, bool]] = []
        is_allowed = True
        for kept in await self._pages.versions(head.log):
            if kept.deleted is not None:
                is_allowed = may_read(kept.deleted, caller.token)
            if is_allowed and kept.event.version < before:
                if len(listed) == LISTED_MAX:
                    return VersionListing(head.owner, listed, listed[-1][0].version)
                listed.append((kept.event, kept.event.what != "delete"))
        return VersionListing(head.owner, listed, 0)

    async def get_version(self, name: str, version: int, *, caller: Caller = ANONYMOUS) -> Tag:
        """Return the tag with the entries that it had in a version; raises NoSuchVersion."""
        current, head = await self._open(name)
        path = await self._path(name, head, current, version, caller)
        entries = await self._rewind(head, path)
        tag = _origin(path) or head
        return Tag(
            name,
            version,
            entries,
            dict(tag.attributes),
            path[-1].event.at,
            tag.owner,
            tag.read_token is not None,
            tag.write_token is not None,
            len(entries),
        )

    async def revert(
        self,
        name: str,
        version: int | None = None,
        *,
        if_version: int | None = None,
        op_id: OpId | None = None,
        caller: Caller = ANONYMOUS,
        admit: Admit | None = None,
    ) -> TagInfo:
        """Restore the entries of a version as a new change; by default undo their last change.

        Raises NoSuchVersion. Raises Conflict if the newest change is not `if_version`, or if the
        change that is to be undone is no longer the last one. The same `op_id` reverts only once.
        """
        try:
            if version is not None and if_version is None:
                for _ in range(REVERT_TRIES_MAX - 1):
                    with suppress(Conflict):
                        action = await self._plan_revert(name, version, None, caller, admit)
                        return await self._write(name, action, op_id)
                    await asyncio.sleep(self._context.rng.uniform(0, RACE_PAUSE_S))
            action = await self._plan_revert(name, version, if_version, caller, admit)
        except (Conflict, Denied, NoSuchTag, NoSuchVersion, OverQuota):
            # This may be the retry of a revert that was applied. The register answers a retry
            # from memory, and otherwise refuses this action, since no tag has version 0.
            if op_id is not None:
                with suppress(Conflict):
                    probe = Revert((), 0.0, self._claim(caller), 0, Comparison(0))
                    return await self._write(name, probe, op_id)
            raise
        return await self._write(name, action, op_id)

    async def drop_versions(
        self, name: str, *, op_id: OpId | None = None, caller: Caller = ANONYMOUS
    ) -> TagInfo:
        """Release all earlier versions, including those of deleted tags of the same name."""
        return await self._write(check_name(name), DropVersions(self._claim(caller)), op_id)

    async def _plan_revert(
        self,
        name: str,
        version: int | None,
        if_version: int | None,
        caller: Caller,
        admit: Admit | None,
    ) -> Revert:
        current, head = await self._open(name)
        _check_reader(name, head, caller)
        if if_version not in (None, current):
            raise Conflict(
                f"tag {name!r} has changed: its version is {current}, not {if_version}. Nothing "
                "was reverted; check its history and try again"
            )
        if version is None:
            version = await self._before_last_change(name, head, current)
        path = await self._path(name, head, current, version, caller)
        entries = await self._rewind(head, path)
        if admit is not None:
            await admit(entries)
        # The version may be released before the revert commits, so its blobs need pins.
        await self._pinner.pin_urls(entries, TAG_OWNER)
        comparison = await self._compare(head, current, entries)
        items = await self._items(entries)
        claim = self._claim(caller)
        return Revert(items, self._context.wall_time(), claim, version, comparison, _origin(path))

    async def _before_last_change(self, name: str, head: TagHead, current: int) -> int:
        """Return the version that a revert restores by default."""
        if head.deleted:
            return current - 1
        change = latest_versions(head, current, 0.0)[0].event
        for kept in await self._pages.versions(head.log):
            if kept.event.version != change.version - 1:
                break
            if kept.delta is not None:
                # A job creates a missing tag empty, and then writes it. Users see one change.
                is_by_job = change.what != "revert" and bool(change.detail)
                if not (is_by_job and kept.event.creates and not kept.event.entries):
                    return kept.event.version
            elif change.what == "delete":
                raise NoSuchVersion(
                    f"the last change of tag {name!r} restored it after a deletion: "
                    f"`peerdisco ddfs rm {name}` undoes that. To go back further, name a version"
                )
            change = kept.event
        if change.creates:
            raise NoSuchVersion(
                f"tag {name!r} has no version from before its first write, so there is nothing to "
                f"restore; `peerdisco ddfs rm {name}` deletes it"
            )
        raise self._not_kept(name, change.version - 1)

    async def _open(self, name: str) -> tuple[int, TagHead]:
        value = await self._router.read(PREFIX + check_name(name))
        head = open_content(name, value)
        if head is None:
            raise NoSuchTag(name)
        return value.version, head

    async def _path(
        self, name: str, head: TagHead, current: int, version: int, caller: Caller
    ) -> list[KeptVersion]:
        """Return the versions from the current one back to `version`, which the caller may read."""
        latest = latest_versions(head, current, 0.0)
        path = [kept for kept in latest if kept.event.version >= version]
        path += await self._pages.versions(head.log, since=version)
        _check_reader(name, _origin(path) or head, caller)
        if not 0 < version <= current:
            raise NoSuchVersion(f"tag {name!r} has no version {version}; its newest is {current}")
        if path[-1].event.version != version:
            raise self._not_kept(name, version)
        if path[-1].event.what == "delete":
            raise NoSuchVersion(
                f"version {version} of tag {name!r} is its deletion; version {version - 1} has the "
                "deleted entries"
            )
        return path

    async def _rewind(self, head: TagHead, path: Sequence[KeptVersion]) -> tuple[Urls, ...]:
        """Return the entries of the last version of a path, starting at the nearest whole list."""
        whole, deltas = head.items, []
        for kept in path:
            if kept.delta is None:
                continue
            if kept.delta.ranges:
                deltas.append(kept.delta)
            else:
                whole, deltas = kept.delta.items, []
        rewinder = Rewinder(await self._expand(whole))
        for delta in deltas:
            rewinder.undo(await self._expand(delta.items), delta.ranges)
            await asyncio.sleep(0)
        return rewinder.entries

    def _not_kept(self, name: str, version: int) -> NoSuchVersion:
        reason = self._context.why_unversioned(name) or (
            "it has expired, was dropped, exceeded the space budget, or dates from a release "
            "before 0.6.0"
        )
        return NoSuchVersion(
            f"version {version} of tag {name!r} is not kept: {reason}. "
            f"`peerdisco ddfs history {name}` lists the readable versions"
        )


def _list_latest(head: TagHead, version: int) -> VersionListing:
    latest = [kept.event for kept in latest_versions(head, version, 0.0)]
    events = head.history or latest
    first = head.log.first if head.log is not None else latest[-1].version
    listed = [(event, event.version >= first and event.what != "delete") for event in events]
    has_more = head.log is not None and head.log.first_deleted < events[-1].version
    return VersionListing(head.owner, listed, events[-1].version if has_more else 0)


def _origin(path: Sequence[KeptVersion]) -> DeletedTag | None:
    """Return the deleted tag to which the last version of a path belonged, if any."""
    return next((kept.deleted for kept in reversed(path) if kept.deleted is not None), None)


def _check_reader(name: str, tag: Protected, caller: Caller) -> None:
    if may_read(tag, caller.token):
        return
    message = f"missing or wrong read token for tag {name!r}"
    if isinstance(tag, DeletedTag):
        message += ": this version needs the token that the tag had when it was deleted"
    raise Denied(message)
