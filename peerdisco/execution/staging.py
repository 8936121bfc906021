"""`Stager`: turns the URLs of an attempt into files that its worker can open.

| URL                       | becomes                                                   |
|---------------------------|-----------------------------------------------------------|
| `blob:b3-...`             | this node's own copy, else a verified copy in the spool   |
| `segment://<node>/<path>` | the file itself on its own node, else a copy in the spool, |
|                           | or in memory if it is small: one call brings all of a node |
| `http://`, `https://`     | a copy in the spool                                       |
| `file:///path`            | that path on this node's disk; the worker opens it        |
| `raw://text`              | the text itself, percent-decoded                          |
| `<any other>://`          | itself: the worker opens it                               |

All replicas of an input are tried, those on this node first. Every segment is checked.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

import msgspec

from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.http import NoDocument, fetch_http
from peerdisco.execution.paths import segment_url, split_segment_url
from peerdisco.execution.segments import (
    SMALL_BYTES_MAX,
    LocalSegments,
    SegmentFetcher,
    SegmentMissing,
    SegmentRead,
    SmallRead,
)
from peerdisco.execution.spool import Spool, SpoolFull
from peerdisco.machine import Disk
from peerdisco.messages import Input
from peerdisco.peers import Peers
from peerdisco.worker.messages import InputKind, LocalInput
from peerdisco_common.urls import BLOB, FILE, RAW, SEGMENT, WEB, blob_id, raw_text
from peerdisco_dht import Blobs

STAGED = (BLOB, SEGMENT, *WEB, RAW)
"""Prefixes of URLs that this node reads itself."""
GONE = (SegmentMissing, NoDocument, LookupError, ValueError)
"""Errors that mean that the input does not exist. After any other, a retry may help."""


@dataclass(frozen=True, slots=True)
class Unreadable:
    """An input that no replica could serve.

    Attributes:
        reasons: That of each replica.
        is_gone: Whether no replica exists any more, so that a retry is useless.
    """

    input: Input
    reasons: tuple[str, ...]
    is_gone: bool = True

    def __str__(self) -> str:
        """One line for the user."""
        return f"cannot read {' or '.join(self.input.urls)}: {'; '.join(self.reasons)}"


class Stager:
    """Brings inputs and job packs to this node."""

    def __init__(
        self, me: str, disk: Disk, rpc: Peers, blobs: Blobs, config: ExecutionConfig
    ) -> None:
        self._me = me
        self._blobs = blobs
        self._config = config
        self._segments = SegmentFetcher(rpc, config)
        self._local = LocalSegments(disk)
        self._local.serve(rpc)

    async def blob(self, blob: str, spool: Spool, name: str) -> str:
        """The path of a blob's copy on this node. Raises whatever the blobs raise, and OSError."""
        if (path := await self._blobs.local_path(blob)) is not None:
            return path
        file = await spool.create(name)
        try:
            async with self._blobs.get(blob) as pieces:
                await file.write_all(pieces)
        finally:
            await file.close()
        return file.path

    def segment(self, url: str, offset: int) -> AsyncGenerator[bytes, None]:
        """Stream a segment of any node, unchecked. Raises ValueError for any other URL."""
        node, path = split_segment_url(url)
        return self._segments.stream(node, SegmentRead(path, offset))

    async def check_segment(self, url: str, digest: str, offset: int = 0) -> None:
        """Have a node check its segment. Raises OSError: SegmentMissing unless it is intact."""
        node, path = split_segment_url(url)
        await self._segments.check(node, SegmentRead(path, offset, digest))

    async def inputs(
        self, given: Sequence[Input], spool: Spool, first: int = 0
    ) -> list[LocalInput | Unreadable]:
        """Inputs in order, as files or as reasons; `first` is the first one's number in the spool.

        Raises SpoolFull.
        """
        staged: dict[int, LocalInput | Unreadable] = {}
        refused: BaseException | None = None
        batches = self._batches(given)
        waiting = iter(batches)

        async def stage_some() -> None:
            for node, numbers in waiting:
                inputs = [given[number] for number in numbers]
                small = await self._stage_small(node, inputs) if node else [None] * len(inputs)
                for number, one, found in zip(numbers, inputs, small, strict=True):
                    here = found or await self._stage(one, spool, f"in-{first + number}")
                    if (one.origin or one.name or one.split) and isinstance(here, LocalInput):
                        here = msgspec.structs.replace(
                            here, origin=one.origin, name=one.name, split=one.split
                        )
                    staged[number] = here

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(min(self._config.fetches_max, len(batches)) - 1):
                    group.create_task(stage_some())
                await stage_some()
        except* SpoolFull as full:
            refused = full.exceptions[0]  # raised here, Python 3.11.0 to 3.11.3 would wrap it again
        if refused is not None:
            raise refused
        return [staged[number] for number in range(len(given))]

    def _batches(self, inputs: Sequence[Input]) -> list[tuple[str, list[int]]]:
        """Numbers of the inputs to stage together: small segments by node, and local inputs.

        All others are staged alone.
        """
        alone: list[tuple[str, list[int]]] = []
        here: list[int] = []
        together: dict[str, list[int]] = {}
        bytes_left = SMALL_BYTES_MAX
        for number, one in enumerate(inputs):
            node = self._other_holder(one) if 0 < one.size <= bytes_left else ""
            if node:
                bytes_left -= one.size
                together.setdefault(node, []).append(number)
            elif all(map(self._is_here, one.urls)):
                here.append(number)
            else:
                alone.append(("", [number]))
        return [*together.items(), *alone, ("", here)]

    def _is_here(self, url: str) -> bool:
        return url.startswith(segment_url(self._me, "")) or _prefix(url) in (RAW, FILE)

    def _other_holder(self, one: Input) -> str:
        """The other node that holds an input as a segment; empty for any other input."""
        if len(one.urls) != 1 or _prefix(one.urls[0]) != SEGMENT:
            return ""
        node = urlsplit(one.urls[0]).netloc
        return "" if node == self._me else node

    async def _stage_small(
        self, node: str, inputs: Sequence[Input]
    ) -> Sequence[LocalInput | Unreadable | None]:
        """Small segments of one node, in memory; None for those that must be staged alone."""
        urls = [one.urls[0] for one in inputs]
        try:
            paths = tuple(split_segment_url(url)[1] for url in urls)
            request = SmallRead(paths, tuple(one.digest for one in inputs))
            found = await self._segments.read_small(node, request)
        except TimeoutError as error:  # fetching them one by one would time out, too
            return [Unreadable(one, (f"segment: {error}",), is_gone=False) for one in inputs]
        except (OSError, ValueError):
            return [None] * len(inputs)
        return [
            LocalInput(url, InputKind.RECORDS, size=len(data), data=data) if data else None
            for url, data in zip(urls, found, strict=True)
        ]

    async def _stage(self, one: Input, spool: Spool, name: str) -> LocalInput | Unreadable:
        reasons, is_gone = [], True
        for url in self._nearest_first(one.urls):
            try:
                return await self._open(url, one, spool, name)
            except SpoolFull:
                raise
            except Exception as error:  # any error of a source; the next replica may work
                reasons.append(f"{_scheme(url)}: {error}" if str(error) else type(error).__name__)
                is_gone = is_gone and isinstance(error, GONE)
        return Unreadable(one, tuple(reasons) or ("it has no replica",), is_gone)

    def _nearest_first(self, urls: tuple[str, ...]) -> Iterator[str]:
        """Local segments first; last what only the worker knows to be readable or not."""
        ours = segment_url(self._me, "")
        return iter(
            sorted(urls, key=lambda url: (not url.startswith(ours), _prefix(url) not in STAGED))
        )

    async def _open(self, url: str, one: Input, spool: Spool, name: str) -> LocalInput:
        prefix = _prefix(url)
        if prefix == RAW:
            return LocalInput(url, InputKind.TEXT, text=raw_text(url))
        if prefix == FILE:
            others = [other for other in one.urls if _prefix(other) == FILE and other != url]
            replicas = tuple(map(_file_path, others))
            return LocalInput(
                url, InputKind.LINES, _file_path(url), size=one.size, replicas=replicas
            )
        if prefix == BLOB:
            path = await self.blob(blob_id(url), spool, name)
            return LocalInput(url, InputKind.LINES, path, size=one.size)
        if prefix == SEGMENT:
            path = await self._segment(url, one.digest, spool, name)
            return LocalInput(url, InputKind.RECORDS, path, size=one.size)
        if prefix in WEB:
            file = await spool.create(name)
            try:
                await fetch_http(url, file, self._config)
            finally:
                await file.close()
            return LocalInput(url, InputKind.LINES, file.path, size=file.size)
        if "://" in url:
            return LocalInput(url, InputKind.LINES, size=one.size)
        raise ValueError("unsupported URL scheme for an input")

    async def _segment(self, url: str, digest: str, spool: Spool, name: str) -> str:
        node, path = split_segment_url(url)
        if node != self._me:
            return await self._segments.fetch(node, SegmentRead(path, 0, digest), spool, name)
        async with aclosing(self._local.check(path, digest)) as pieces:
            async for _ in pieces:
                pass
        return path


def _scheme(url: str) -> str:
    return url.partition(":")[0].lower()


def _prefix(url: str) -> str:
    """The prefix in `peerdisco_common.urls` that has the scheme of a URL, in whatever case."""
    prefix = f"{_scheme(url)}:"
    return prefix if prefix == BLOB else f"{prefix}//"


def _file_path(url: str) -> str:
    batches = urlsplit(url)
    if batches.netloc not in ("", "localhost"):
        raise ValueError(f"a file URL must not have a host; got {batches.netloc}")
    path = unquote(url.partition(":")[2].removeprefix("//").removeprefix(batches.netloc))
    if not path.startswith("/"):
        raise ValueError("a file URL must have an absolute path")
    return path
