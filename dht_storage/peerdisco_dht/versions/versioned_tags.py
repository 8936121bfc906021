"""`VersionedTags`: the interface for listing, reading, restoring and dropping earlier versions."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress

import msgspec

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
from peerdisco_dht.tags.head import check_name
from peerdisco_dht.tags.messages import Comparison, DeletedTag, Event, KeptVersion, TagHead, Urls
from peerdisco_dht.tags.tags import (
    RACE_PAUSE_S,
    OpId,
    SegmentStore,
    Tag,
    TagInfo,
    Tags,
    UrlPinner,
    check_reader,
)
from peerdisco_dht.tags.tokens import ANONYMOUS, Caller, may_read
from peerdisco_dht.versions.pages import Pages
from peerdisco_dht.versions.rules import DropVersions, Revert, latest_versions

REVERT_TRIES_MAX = 8
"""How often a revert to a given version is tried while others change the tag."""
LISTED_MAX = 10_000
"""The maximum number of versions in one page of a listing."""

type Admit = Callable[[Sequence[Urls]], Awaitable[None]]
"""Raises OverQuota if the tag may not have these entries."""


class VersionListing(msgspec.Struct, frozen=True):
    """One page of a tag's history.

    Attributes:
        versions: An (event, is_readable) pair for each version, newest first.
        next: The value of `before` for the next page, or 0 if this is the last page.
    """

    owner: str
    versions: Sequence[tuple[Event, bool]]
    next: int


class VersionedTags(Tags):
    """Extends `Tags` with access to earlier versions, including those of deleted tags."""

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
        """List a tag's latest changes.

        If `before` is given, list the retained versions with lower numbers instead.

        The tag may have been deleted and created again. Versions from before the deletion are
        listed only if the caller has the token of the deleted tag.
        """
        version, head = await self._read_head(name)
        check_reader(name, head, caller)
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
        """Return a tag as it was at `version`. Raises NoSuchVersion if that version is not kept."""
        current, head = await self._read_head(name)
        path = await self._load_path(name, head, current, version, caller)
        entries = await self._rewind(head, path)
        tag = _find_origin(path) or head
        return Tag(
            name=name,
            version=version,
            urls=entries,
            attrs=dict(tag.attributes),
            modified=path[-1].event.at,
            owner=tag.owner,
            read_protected=tag.read_token is not None,
            write_protected=tag.write_token is not None,
            entries=len(entries),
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
        """Restore the entries that a tag had at `version`, as a new change.

        Without `version`, undo the last change to the entries. `admit` is called with the restored
        entries, and may raise OverQuota to reject them.

        Raises:
            NoSuchVersion: The version is not kept.
            Conflict: The tag's version is not `if_version`, or the tag has changed concurrently.
        """
        async with AsyncExitStack() as pins:  # Each plan pins its own entries.
            try:
                if version is not None and if_version is None:
                    for _ in range(REVERT_TRIES_MAX - 1):
                        with suppress(Conflict):
                            action = await self._plan_revert(
                                name, version, None, caller, admit, pins
                            )
                            return await self._write(name, action, op_id)
                        await asyncio.sleep(self._context.rng.uniform(0, RACE_PAUSE_S))
                action = await self._plan_revert(name, version, if_version, caller, admit, pins)
            except Conflict, Denied, NoSuchTag, NoSuchVersion, OverQuota:
                # This may be the retry of a revert that was applied. The register answers a retry
                # from memory, and otherwise refuses this action, since no tag has version 0.
                if op_id is not None:
                    with suppress(Conflict):
                        probe = Revert(
                            items=(),
                            at=0.0,
                            claim=self._make_claim(caller),
                            target=0,
                            comparison=Comparison(version=0),
                        )
                        return await self._write(name, probe, op_id)
                raise
            return await self._write(name, action, op_id)

    async def drop_versions(
        self, name: str, *, op_id: OpId | None = None, caller: Caller = ANONYMOUS
    ) -> TagInfo:
        """Discard all earlier versions of a tag, including those of deleted tags of that name."""
        return await self._write(check_name(name), DropVersions(self._make_claim(caller)), op_id)

    async def _plan_revert(
        self,
        name: str,
        version: int | None,
        if_version: int | None,
        caller: Caller,
        admit: Admit | None,
        pins: AsyncExitStack,
    ) -> Revert:
        current, head = await self._read_head(name)
        check_reader(name, head, caller)
        if if_version not in (None, current):
            raise Conflict(
                f"tag {name!r} has changed: its version is {current}, not {if_version}. Nothing "
                "was reverted; check its history and try again"
            )
        if version is None:
            version = await self._find_default_target(name, head, current)
        path = await self._load_path(name, head, current, version, caller)
        entries = await self._rewind(head, path)
        if admit is not None:
            await admit(entries)
        # The version may be released before the revert commits, so its blobs need pins.
        await pins.enter_async_context(self._pinner.writing(entries, TAG_OWNER, tag=name))
        comparison = await self._compare(head, current, entries)
        items = await self._store_items(entries)
        return Revert(
            items=items,
            at=self._context.wall_time(),
            claim=self._make_claim(caller),
            target=version,
            comparison=comparison,
            origin=_find_origin(path),
        )

    async def _find_default_target(self, name: str, head: TagHead, current: int) -> int:
        """Choose the version that a revert restores when the caller names none.

        This is the version just before the last change to the tag's entries.
        """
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
        raise self._make_not_kept_error(name, change.version - 1)

    async def _load_path(
        self, name: str, head: TagHead, current: int, version: int, caller: Caller
    ) -> list[KeptVersion]:
        """Return a tag's versions from the current one back to `version`, newest first.

        Raises Denied if the caller may not read `version`, and NoSuchVersion if it is not kept.
        """
        latest = latest_versions(head, current, 0.0)
        path = [kept for kept in latest if kept.event.version >= version]
        path += await self._pages.versions(head.log, since=version)
        check_reader(name, _find_origin(path) or head, caller)
        if not 0 < version <= current:
            raise NoSuchVersion(f"tag {name!r} has no version {version}; its newest is {current}")
        if path[-1].event.version != version:
            raise self._make_not_kept_error(name, version)
        if path[-1].event.what == "delete":
            raise NoSuchVersion(
                f"version {version} of tag {name!r} records the deletion of the tag; version "
                f"{version - 1} has the deleted entries"
            )
        return path

    async def _rewind(self, head: TagHead, path: Sequence[KeptVersion]) -> tuple[Urls, ...]:
        """Reconstruct the entries of the oldest version in `path`, by undoing the later changes."""
        whole = head.items
        deltas = []
        for kept in path:
            if kept.delta is None:
                continue
            if kept.delta.ranges:
                deltas.append(kept.delta)
            else:
                # This version is stored in full, so the newer changes need not be undone.
                whole = kept.delta.items
                deltas = []
        rewinder = Rewinder(await self._expand(whole))
        for delta in deltas:
            rewinder.undo(await self._expand(delta.items), delta.ranges)
            await asyncio.sleep(0)
        return rewinder.entries

    def _make_not_kept_error(self, name: str, version: int) -> NoSuchVersion:
        reason = self._context.find_versioning_obstacle(name) or (
            "it has expired, was dropped, exceeded the space budget, or dates from a release "
            "that kept no versions"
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


def _find_origin(path: Sequence[KeptVersion]) -> DeletedTag | None:
    """Return the deleted tag that the oldest version in `path` belongs to, if there is one.

    Returns None if that version belongs to the current tag of this name.
    """
    return next((kept.deleted for kept in reversed(path) if kept.deleted is not None), None)
