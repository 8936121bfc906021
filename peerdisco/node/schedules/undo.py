"""Removes the rows that a failed run has appended to tags, and keeps all other changes.

A tag's history names the job or the run behind each version. The entries that such a version has
added are therefore the run's rows. They can be removed as long as the tag still lists all of them.
Once an upsert or a compaction has rewritten one of those files, its rows are mixed with others.
If the run itself has rewritten rows, the tag can only return to its earlier version as a whole.
"""

import asyncio
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from peerdisco.node.schedules.state import Hold
from peerdisco.spec.reports import run_logs
from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.written_output import is_tag
from peerdisco_common.rest.file_names import file_name
from peerdisco_common.urls import tag_name
from peerdisco_dht import Caller
from peerdisco_dht.errors import Conflict, Denied, NoSuchTag, NoSuchVersion
from peerdisco_dht.tags.head import DETAIL_CHARACTERS_MAX
from peerdisco_dht.tags.messages import Event, Urls
from peerdisco_dht.versions.versioned_tags import VersionedTags

RACES_MAX = 50
"""How often the removal from one tag is tried while other writers change that tag."""
RACE_PAUSE_S = 0.1


class CannotUndo(Exception):
    """Raised when a failed run's appended rows cannot be removed. The message gives the reason."""


class _Removal(NamedTuple):
    """A planned change to a tag that removes the rows that a failed scheduled run appended.

    The change applies to the tag's `version`. `entries` are the entries that remain, or None if the
    tag must be deleted.
    """

    version: int
    entries: Sequence[Urls] | None


class Undo:
    """Removes from tags the rows that a schedule's failed run has appended.

    All methods may raise CannotUndo and storage errors. Repeating them is harmless.
    """

    def __init__(self, tags: VersionedTags, hold: Hold) -> None:
        self._tags = tags
        self._hold = hold
        self._source = f"undo:{hold.run}"[:DETAIL_CHARACTERS_MAX]
        self._directly_rewritten: set[str] = set()

    async def check(self) -> None:
        """Raise CannotUndo unless the failed run's rows can be removed from every table.

        This changes nothing.
        """
        for tag, authors in (await self._list_tags()).items():
            await self._plan(tag, authors)

    async def apply(self, user: str) -> None:
        """Remove the rows that the failed scheduled run has appended, from one tag at a time."""
        for tag, authors in (await self._list_tags()).items():
            await self._remove_from(tag, authors, Caller(name=user))

    async def _list_tags(self) -> dict[str, set[str]]:
        """Find the tags to which the failed run has appended rows.

        The result maps each tag to the names of the jobs that appended to it.

        The tag's history lists those names as the authors of its changes.
        """
        run = self._hold.run
        _, entries = await self._tags.entries(run_logs.appends_tag(run)) if run else (0, ())
        if not entries:
            raise CannotUndo("the list of the run's appends is gone, which happens after a restore")
        authors: dict[str, set[str]] = {}
        for append in run_logs.find_appends(urls[0] for urls in entries):
            if append.is_database or not is_tag(append.table):
                place = "a database" if append.is_database else "a folder or an object store"
                raise CannotUndo(f"{append.table} is in {place}, and only a tag keeps a history")
            author = (append.job or run)[:DETAIL_CHARACTERS_MAX]
            authors.setdefault(tag_name(append.table), set()).add(author)
            if append.is_rewrite and not append.job:
                self._directly_rewritten.add(tag_name(append.table))
        return authors

    async def _remove_from(self, tag: str, authors: Collection[str], caller: Caller) -> None:
        for _ in range(RACES_MAX):
            removal = await self._plan(tag, authors)
            if removal is None:
                return
            with suppress(Conflict):
                if removal.entries is None:
                    await self._tags.delete(tag, if_version=removal.version, caller=caller)
                else:
                    await self._tags.replace(
                        tag,
                        removal.entries,
                        if_version=removal.version,
                        missing_ok=True,
                        caller=caller,
                        source=self._source,
                        as_append=False,
                    )
                return
            await asyncio.sleep(RACE_PAUSE_S)
        raise CannotUndo(f"other writers keep changing the tag {tag}, so try again later")

    async def _plan(self, tag: str, authors: Collection[str]) -> _Removal | None:
        """Plan how to remove a failed run's rows from a tag. Return None if it has no such rows."""
        try:
            current = await self._tags.get(tag)
        except NoSuchTag:
            return None
        except Denied:
            raise CannotUndo(f"the tag {tag} needs a token") from None
        events = await self._read_history(tag)
        if any(event.detail == self._source for event in events):
            return None
        own = [event for event in events if self._is_own_append(tag, event, authors)]
        oldest = events[-1]
        if oldest.at > self._hold.began_at and not (oldest.creates and own):
            raise CannotUndo(f"the history of the tag {tag} no longer reaches back to the run")
        if not own:
            return None
        if current.write_protected:
            raise CannotUndo(f"the tag {tag} needs a token")
        entries: Sequence[Urls] = current.urls
        for event in own:
            entries = await self._take_back(tag, event, entries)
        # Programs test whether a table exists, so a tag that only this run has touched goes too.
        later = list(takewhile(lambda event: not event.creates, events))
        is_own_tag = len(later) < len(events) and all(
            event in own or (event.creates and not event.entries)
            for event in events[: len(later) + 1]
        )
        return _Removal(current.version, None if is_own_tag and not entries else entries)

    def _is_own_append(self, tag: str, event: Event, authors: Collection[str]) -> bool:
        """Return True if an event in a tag's history is an append or a rewrite by the failed run.

        A job may also append by replacing the whole tag.
        """
        is_by_job = event.detail != self._hold.run
        is_rewrite = event.what == "replace" and tag in self._directly_rewritten
        return event.detail in authors and (is_by_job or is_rewrite or event.what == "append")

    async def _read_history(self, tag: str) -> list[Event]:
        """Return a tag's changes, newest first, at least back to the start of the run."""
        listing = await self._tags.versions(tag)
        events = [event for event, _ in listing.versions]
        while listing.next and events[-1].at > self._hold.began_at:
            listing = await self._tags.versions(tag, before=listing.next)
            events += [event for event, _ in listing.versions]
        return events

    async def _take_back(self, tag: str, append: Event, entries: Sequence[Urls]) -> Sequence[Urls]:
        """Return a tag's `entries` without those that the change `append` has added."""
        try:
            after = (await self._tags.get_version(tag, append.version)).urls
            before: Sequence[Urls] = ()
            if not append.creates:
                before = (await self._tags.get_version(tag, append.version - 1)).urls
        except NoSuchVersion:
            raise CannotUndo(
                f"the tag {tag} no longer keeps its versions from the time of the run"
            ) from None
        if tuple(entries) == after:
            return before
        added = Counter(after) - Counter(before)
        if any(map(_has_rows, Counter(before) - Counter(after))):
            raise CannotUndo(f"the run has rewritten the tag {tag}, which has changed since then")
        if any(map(_has_rows, added - Counter(entries))):
            raise CannotUndo(
                f"a later write has rewritten or removed some of the run's rows in the tag {tag} "
                f"(see `peerdisco ddfs history {tag}`)"
            )
        kept = []
        for entry in reversed(entries):
            if added[entry]:
                added[entry] -= 1
            else:
                kept.append(entry)
        return kept[::-1]


def _has_rows(entry: Urls) -> bool:
    """Return True unless a tag entry is a table's empty placeholder file.

    That file has no rows, and only preserves the table's columns.
    """
    file = file_name(entry)
    part = parse_part_path(file.name) if file else None
    return part is None or not part.keeps_columns
