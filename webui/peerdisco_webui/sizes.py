"""How big tags are. Blobs never change, so a size that was learned once is kept."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import quote

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_webui.ports import Blobs, Tags
from peerdisco_webui.rest.errors import ApiError
from peerdisco_webui.rest.file_names import (
    FileName,
    file_id,
    file_name,
    printable_name,
    stored_files,
)

CACHED_MAX = 20_000
CONCURRENT_MAX = 8
BLOBS_PER_TAG_MAX = 200
"""Larger tags show no size: a call for each blob would be too much load for one table cell."""


@dataclass(frozen=True, slots=True)
class TagRow:
    """A tag in a list; -1 is unknown."""

    name: str
    entries: int
    bytes: int


@dataclass(frozen=True, slots=True)
class UrlRow:
    """An entry of a tag.

    Attributes:
        url: The entry's first URL.
        blob: The blob's id; empty for other URLs.
        bytes: -1 when unknown.
        file: The file that it came from, if the entry names one.
    """

    url: str
    blob: str
    bytes: int
    file: FileName | None

    @property
    def download(self) -> str:
        """The blob's download link, with the file name for a whole file."""
        name = self.file.name if self.file is not None and not self.file.part else ""
        query = f"?name={quote(printable_name(name), safe='')}" if name else ""
        return f"/api/v1/blobs/{quote(self.blob, safe='')}{query}"


def chunk_downloads(tag: str, entries: Sequence[Sequence[str]], count: int) -> list[str]:
    """For the first entries of a tag, the link to the whole file of each that is a chunk."""
    links: list[str] = []
    for file in stored_files(entries):
        if len(links) >= count:
            break
        is_chunk = file.name is not None and file.name.part is not None
        link = f"/api/v1/tags/{tag}/files/{file_id(file)}" if is_chunk else ""
        links += [link] * len(file.entries)
    return links


class Sizes:
    """Fetches the sizes of tags, a few at a time. Blobs never change, so theirs are cached."""

    def __init__(self, tags: Tags, blobs: Blobs) -> None:
        self._tags = tags
        self._blobs = blobs
        self._known: BoundedDict[str, int] = BoundedDict(CACHED_MAX)
        self._semaphore = asyncio.Semaphore(CONCURRENT_MAX)

    async def of_tags(self, names: Sequence[str]) -> list[TagRow]:
        """One row for each name, in order; a tag that cannot be read has an unknown size."""
        async with asyncio.TaskGroup() as group:
            rows = [group.create_task(self._tag(name)) for name in names]
        return [row.result() for row in rows]

    async def of_urls(self, urls: Sequence[Sequence[str]]) -> list[UrlRow]:
        """One row for each replica list, in order."""
        async with asyncio.TaskGroup() as group:
            rows = [group.create_task(self._url(replicas)) for replicas in urls]
        return [row.result() for row in rows]

    async def _tag(self, name: str) -> TagRow:
        try:
            async with self._semaphore:
                tag = await self._tags.tag(name, stale_ok=True, brief=True)
        except (ApiError, OSError):
            return TagRow(name, -1, -1)
        if tag.entries > BLOBS_PER_TAG_MAX or len(tag.urls) < tag.entries:
            return TagRow(name, tag.entries, -1)
        sizes = [row.bytes for row in await self.of_urls(tag.urls)]
        return TagRow(name, tag.entries, -1 if -1 in sizes else sum(sizes))

    async def _url(self, replicas: Sequence[str]) -> UrlRow:
        url = replicas[0] if replicas else ""
        blob = blob_id(url) if url.startswith(BLOB) else ""
        size = await self._blob(blob) if blob else -1
        return UrlRow(url, blob, size, file_name(replicas))

    async def _blob(self, blob: str) -> int:
        if blob not in self._known:
            try:
                async with self._semaphore:
                    self._known[blob] = (await self._blobs.stat(blob)).size
            except (ApiError, OSError):
                return -1
        return self._known[blob]
