"""Finds out whether the contents of a watched tag have changed, and who has changed them."""

import hashlib
from collections.abc import Sequence

from peerdisco.node.schedules.core import Authors
from peerdisco.node.schedules.state import Contents
from peerdisco.node.schedules.store import SCHEDULES_MAX
from peerdisco.spec.reports import run_logs
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.file_names import file_name
from peerdisco_common.urls import BLOB
from peerdisco_dht import Tags
from peerdisco_dht.errors import NoSuchTag
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.tags.head import HISTORY_MAX
from peerdisco_dht.tags.messages import Event

DIGEST_BYTES = 16


class WatchedTags:
    """Reads the tags that schedules watch for changes.

    All methods may raise StorageError. For a protected tag, the error is Denied.
    """

    def __init__(self, tags: Tags) -> None:
        self._tags = tags
        self._known: BoundedDict[str, Contents] = BoundedDict(SCHEDULES_MAX)

    async def read(self, tag: str) -> Contents:
        """Return a tag's current version number and content hash.

        The tag's entries are read only if the version has changed.
        """
        if not tag:
            return Contents()
        try:
            version = (await self._tags.get(tag, brief=True)).version
        except NoSuchTag:
            return Contents()
        contents = self._known.get(tag)
        if contents is None or contents.version != version:
            version, entries = await self._tags.entries(tag)
            contents = self._known[tag] = Contents(version, await _hash_entries(entries))
        return contents

    async def find_authors(self, tag: str, old: Contents, new: Contents, run: str) -> Authors:
        """Determine who changed a tag between the versions `old` and `new`.

        The result tells apart the scheduled run named `run`, which was active during that time, and
        all other writers.
        """
        if new.version in (0, old.version):
            return Authors(has_others=False)
        try:
            events = (await self._tags.history(tag)).events
        except NoSuchTag:
            return Authors()
        _, journal = await self._tags.entries(run_logs.journal_tag(run))
        own = {run, *run_logs.find_markers((urls[0] for urls in journal), run_logs.JOB)}
        sources = [
            event.detail
            for event in events
            if old.version < event.version <= new.version and _changes_entries(event)
        ]
        return Authors(
            has_run=any(source in own for source in sources),
            has_others=not sources or any(source not in own for source in sources),
            is_complete=len(events) < HISTORY_MAX or events[-1].version <= old.version + 1,
        )

    async def list_sources(self, tag: str) -> list[str]:
        """Return the names of the jobs or runs that recently changed a tag, newest first.

        A change that a user made directly is listed as "".
        """
        try:
            events = (await self._tags.history(tag)).events
        except NoSuchTag:
            return []
        return [event.detail for event in events if _changes_entries(event)]


def _changes_entries(event: Event) -> bool:
    return bool(event.entries or event.removed) or event.what in ("revert", "undelete")


async def _hash_entries(entries: Sequence[Sequence[str]]) -> bytes:
    """Hash a tag's entries, ignoring their order and their file names.

    The order and the names differ in every write, even if the data is the same.
    """
    total = 0
    async for urls in in_steps(entries):
        identity = " ".join(urls)
        if identity.startswith(BLOB):
            file = file_name(urls)
            partition = file.name.rpartition("/")[0] if file else ""
            identity = f"{urls[0]} {partition}"
        total += int.from_bytes(hashlib.sha256(ascii(identity).encode()).digest())
    return (total % 256**DIGEST_BYTES).to_bytes(DIGEST_BYTES) if entries else b""
