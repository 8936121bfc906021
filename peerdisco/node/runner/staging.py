"""Makes an attempt's inputs available as files and streams that its worker can open.

| URL                       | becomes                                                   |
|---------------------------|-----------------------------------------------------------|
| `blob:b3-...`             | this node's own copy, else a verified copy or stream      |
| the same, with a `Slice`  | a range of this node's copy of the combined blob          |
| `segment://<node>/<path>` | a range of one stream for all of that node (`shuffle/`);  |
|                           | without an index its file, or a copy in the spool         |
| `http://`, `https://`     | a copy in the spool, or a stream (`large_inputs.py`)      |
| `file:///path`            | that path on this node's disk; the worker opens it        |
| `raw://text`              | the text itself, percent-decoded                          |
| `<any other>://`          | itself: the worker opens it                               |

All replicas of an input are tried, those on this node first. A bundle becomes a stream, too.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from functools import partial
from urllib.parse import unquote, urlsplit

import msgspec
from msgspec.structs import replace

from peerdisco.machine import Disk
from peerdisco.messages import Input
from peerdisco.node.peers import Peers
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import Downloads
from peerdisco.node.runner.http import NoDocument
from peerdisco.node.runner.large_inputs import copy_blob, open_blob, open_document
from peerdisco.node.runner.paths import SEGMENTS, job_directory, segment_url, split_segment_url
from peerdisco.node.runner.segments import (
    LocalSegments,
    SegmentFetcher,
    SegmentMissing,
    SegmentRead,
)
from peerdisco.node.runner.shuffle.client import BundleUnknown, OutputsMissing, ShuffleClient
from peerdisco.node.runner.shuffle.messages import OutputSelection
from peerdisco.node.runner.shuffle.server import FindBundle, ShuffleServer
from peerdisco.node.runner.spool import Spool, SpoolFile, SpoolFull
from peerdisco.node.runner.stamps import FIXED, Dependencies, can_change
from peerdisco.spec.messages.bundle_messages import Bundle
from peerdisco.spec.messages.task_messages import Assignment
from peerdisco.spec.shuffle.output_index import outputs_in
from peerdisco.worker.messages import InputKind, LocalInput, Stream
from peerdisco_common.background import each
from peerdisco_common.codec import decode
from peerdisco_common.urls import BLOB, FILE, FILE_VERSION, RAW, SEGMENT, WEB, blob_id, raw_text
from peerdisco_dht import Blobs, NoSuchBlob

STAGED = (BLOB, SEGMENT, *WEB, RAW)
"""Prefixes of URLs that this node reads itself."""
UNKNOWN_BUNDLE = "?"
"""Reported instead of a bundle's id if its node responds but does not know the bundle, so that the
tasks that produced the bundle are not run again."""
GONE = (SegmentMissing, NoDocument, LookupError, ValueError)
"""Errors that mean that the input does not exist. After any other, a retry may help."""


class Unreadable(msgspec.Struct, frozen=True):
    """Describes a task input that could not be read from any of its replicas.

    Attributes:
        reasons: The error of each replica.
        is_gone: Whether no replica exists any more, so that a retry is useless.
        bundle: The ID of a node's group of shuffle outputs, if that is the input and the node does
            not respond.
    """

    input: Input
    reasons: tuple[str, ...]
    is_gone: bool = True
    bundle: str = ""

    def __str__(self) -> str:
        return f"cannot read {' or '.join(self.input.urls)}: {'; '.join(self.reasons)}"


type Blame = Callable[[Exception | None], Awaitable[list[Unreadable]]]
"""Takes a stream's error, or None for a checksum mismatch, and returns the inputs at fault."""


class Staging(msgspec.Struct):
    """The state of fetching one attempt's inputs, including its open streams.

    Attributes:
        streams: The streams that have not been announced to the worker yet.
        blames: Maps each stream number to a function that finds which inputs made that stream fail.
        dependencies: What the attempt has read, which decides whether its outputs can be reused
            later.
        hold: Returns the path of a blob, which stays on this node until the attempt ends.
        warnings: What the user should know about the inputs that the node has fetched.
        copies_blobs: Whether the task needs its blobs as local files, however large they are.
    """

    downloads: Downloads
    hold: Callable[[str], Awaitable[str]]
    streams: list[Stream] = msgspec.field(default_factory=list)
    blames: dict[int, Blame] = msgspec.field(default_factory=dict)
    dependencies: Dependencies = msgspec.field(default_factory=Dependencies)
    warnings: set[str] = msgspec.field(default_factory=set)
    copies_blobs: bool = False

    @property
    def spool(self) -> Spool:
        return self.downloads.spool

    def add(self, stream: Stream, blame: Blame) -> None:
        self.streams.append(stream)
        self.blames[stream.number] = blame

    def take_streams(self) -> tuple[Stream, ...]:
        """Remove and return the opened input streams that the worker does not know about yet."""
        streams = tuple(self.streams)
        self.streams = []
        return streams


class Stager:
    """Makes an attempt's inputs and its serialized job available on this node.

    Attributes:
        server: Serves the outputs on this node.
        shuffle: Reads the outputs of all nodes.
    """

    def __init__(
        self,
        me: str,
        disk: Disk,
        rpc: Peers,
        blobs: Blobs,
        find_bundle: FindBundle,
        config: ExecutionConfig,
    ) -> None:
        self._me = me
        self._blobs = blobs
        self._config = config
        self._segments = SegmentFetcher(rpc, config)
        self._local = LocalSegments(disk)
        self._local.serve(rpc)
        self.server = ShuffleServer(disk, self._local, rpc, find_bundle, config)
        self.shuffle = ShuffleClient(me, rpc, self.server, config)

    async def blob(self, blob: str, spool: Spool, name: str) -> str:
        """Return a blob's local path, downloading a temporary copy if this node has no replica.

        Raises blob storage errors and OSError.
        """
        if (path := await self._blobs.local_path(blob)) is not None:
            return path
        async with spool.creating(name) as file:
            await copy_blob(self._blobs, blob, file)
        return file.path

    def segment(self, url: str, offset: int) -> AsyncGenerator[bytes]:
        """Stream an intermediate output from any node, without verifying it.

        Raises ValueError if `url` does not name an intermediate output.
        """
        node, path = split_segment_url(url)
        return self._segments.stream(node, SegmentRead(path, offset))

    async def check_segment(self, url: str, digest: str, offset: int = 0) -> None:
        """Ask a node to verify an intermediate output. Raises SegmentMissing or another OSError."""
        node, path = split_segment_url(url)
        await self._segments.check(node, SegmentRead(path, offset, digest))

    async def inputs(
        self, given: Sequence[Input], staging: Staging, first: int = 0
    ) -> list[LocalInput | Unreadable]:
        """Download or open a task's inputs, and return a `LocalInput` or `Unreadable` for each.

        The results are in the order of `given`. Downloaded files are numbered from `first`. Raises
        SpoolFull if they exceed the attempt's disk limit.
        """
        staged: dict[int, LocalInput | Unreadable] = {}
        by_node: dict[str, list[int]] = {}
        by_blob: dict[str, list[int]] = {}
        batches: list[tuple[str, list[int]]] = []
        local_numbers: list[int] = []
        # Indexed outputs are grouped by node, so that one stream carries all outputs of a node. Raw
        # text and local files need no download, so they are staged without concurrency.
        for number, item in enumerate(given):
            if item.digest:
                by_node.setdefault(split_segment_url(item.urls[0])[0], []).append(number)
            elif item.slice:
                by_blob.setdefault(item.slice.url, []).append(number)
            elif all(prefix_of(url) in (RAW, FILE) for url in item.urls):
                local_numbers.append(number)
            else:
                batches.append(("", [number]))
        staging.downloads.expect(len(by_node) + len(batches))

        async def stage(batch: tuple[str, list[int]]) -> None:
            source, numbers = batch
            inputs = [given[number] for number in numbers]
            if source in by_node:
                found = await self._stage_outputs(source, inputs, staging)
            elif source in by_blob:
                found = await _stage_slices(source, inputs, staging)
            else:
                found = [await self._stage(given[n], staging, f"in-{first + n}") for n in numbers]
            for number, item, local in zip(numbers, inputs, found, strict=True):
                staged[number] = local
                if (item.origin or item.name or item.split) and isinstance(local, LocalInput):
                    staged[number] = replace(
                        local, origin=item.origin, name=item.name, split=item.split
                    )

        await stage(("", local_numbers))
        await each([*by_node.items(), *by_blob.items(), *batches], stage, self._config.fetches_max)
        return [staged[number] for number in range(len(given))]

    async def bundles(self, assignment: Assignment, staging: Staging) -> list[Unreadable]:
        """Open a task's shuffle inputs, with one stream from each node that has some of them.

        The streams are added to `staging`. Returns the inputs that could not be opened.
        """
        bundled = assignment.bundled
        if bundled is None:
            return []
        bundles = decode(bundled.bundles, tuple[Bundle, ...])
        staging.downloads.expect(len(bundles))
        unreadable: list[Unreadable] = []

        async def stage(bundle: Bundle) -> None:
            selection = OutputSelection(
                job=assignment.job,
                stage=assignment.stage,
                bundle=bundle.id,
                labels=bundled.labels,
                share=bundled.share,
            )
            blame = partial(self._blame_bundle, bundle, selection)
            try:
                table, stream = await self.shuffle.open(bundle.node, selection, staging.downloads)
            except OSError as error:
                unreadable.extend(await blame(error))
                return
            staging.add(
                replace(
                    stream,
                    table=table,
                    home=segment_url(bundle.node, job_directory(SEGMENTS, assignment.job)),
                ),
                blame,
            )

        # Start each task at a different node, or all tasks would queue at the same nodes.
        first = assignment.task % max(1, len(bundles))
        await each([*bundles[first:], *bundles[:first]], stage, self._config.fetches_max)
        return unreadable

    async def _blame_bundle(
        self, bundle: Bundle, selection: OutputSelection, error: Exception | None
    ) -> list[Unreadable]:
        cause = await self.shuffle.diagnose(bundle.node, selection, error)
        urls = (segment_url(bundle.node, ""),)
        reasons = (str(cause),)
        if isinstance(cause, OutputsMissing):
            return [Unreadable(Input(urls, producer=task), reasons) for task in cause.lost]
        if isinstance(cause, LookupError):
            return []
        name = UNKNOWN_BUNDLE if isinstance(cause, BundleUnknown) else bundle.id
        return [Unreadable(Input(urls), reasons, is_gone=False, bundle=name)]

    async def _stage_outputs(
        self, node: str, inputs: Sequence[Input], staging: Staging
    ) -> Sequence[LocalInput | Unreadable]:
        """Open several intermediate outputs on `node` as one stream, and return a result for each.

        If any of the outputs is unreadable, none is opened.
        """
        outputs = tuple((split_segment_url(given.urls[0])[1], given.digest) for given in inputs)
        blame = partial(self._blame_outputs, node, OutputSelection(outputs), inputs)
        try:
            table, stream = await self.shuffle.open(
                node, OutputSelection(outputs), staging.downloads
            )
        except OSError as error:
            found = {failure.input: failure for failure in await blame(error)}
            return [
                found.get(given) or LocalInput(given.urls[0], InputKind.RECORDS) for given in inputs
            ]
        staging.add(stream, blame)
        staged = []
        offset = 0
        for given, (*_, size, checksum) in zip(inputs, outputs_in(table), strict=True):
            url = given.urls[0]
            local = LocalInput(url, InputKind.RECORDS, url, size=size, checksum=checksum)
            staged.append(replace(local, stream=stream.number, offset=offset))
            offset += size
        return staged

    async def _blame_outputs(
        self,
        node: str,
        selection: OutputSelection,
        inputs: Sequence[Input],
        error: Exception | None,
    ) -> list[Unreadable]:
        cause = await self.shuffle.diagnose(node, selection, error)
        reasons = (f"segment: {cause}",)
        if isinstance(cause, OutputsMissing):
            return [Unreadable(inputs[number], reasons) for number in cause.lost]
        if isinstance(cause, LookupError):
            return []
        return [Unreadable(given, reasons, is_gone=False) for given in inputs]

    async def _stage(self, given: Input, staging: Staging, name: str) -> LocalInput | Unreadable:
        """Try the replicas of an input in turn, and return the first that can be opened."""
        reasons = []
        is_gone = True
        for url in sort_nearest_first(given.urls, self._me):
            try:
                local = await self._open(url, given, staging, name)
            except SpoolFull:
                raise
            except Exception as error:  # any error of a source; the next replica may work
                reason = why_unreadable(error)
                reasons.append(f"{_scheme(url)}: {reason}" if reason else type(error).__name__)
                # The input is gone only if every replica is. An unreachable replica may come back.
                is_gone = is_gone and isinstance(error, GONE)
            else:
                if url.startswith(FIXED) and can_change(given):  # a mirror of this URL can change
                    staging.dependencies.versions.note(url, url)
                return local
        return Unreadable(given, tuple(reasons) or ("it has no replica",), is_gone)

    async def _open(self, url: str, given: Input, staging: Staging, name: str) -> LocalInput:
        """Open one replica of an input. If a local copy is needed, its file is called `name`."""
        prefix = prefix_of(url)
        spool = staging.spool
        if prefix == RAW:
            return LocalInput(url, InputKind.TEXT, text=raw_text(url))
        if prefix == FILE:
            others = [other for other in given.urls if prefix_of(other) == FILE and other != url]
            return LocalInput(
                url,
                InputKind.LINES,
                _file_path(url),
                size=given.size,
                replicas=tuple(map(_file_path, others)),
            )
        if prefix == BLOB and staging.copies_blobs:
            return LocalInput(url, InputKind.LINES, await staging.hold(url), size=given.size)
        if prefix == BLOB:
            if (path := await self._blobs.local_path(blob_id(url))) is not None:
                return LocalInput(url, InputKind.LINES, path, size=given.size)
            opened = await open_blob(self._blobs, blob_id(url), staging.downloads, name)
            return _describe_remote_input(url, given, opened, staging)
        if prefix == SEGMENT:
            path = await self._fetch_segment(url, spool, name)
            return LocalInput(url, InputKind.RECORDS, path, size=given.size)
        if prefix in WEB:
            opened = await open_document(
                url,
                given,
                staging.downloads,
                name,
                self._config,
                partial(staging.dependencies.versions.note, url),
                self.shuffle.movers,
                staging.warnings.add,
            )
            return _describe_remote_input(url, given, opened, staging)
        if "://" in url:
            return LocalInput(url, InputKind.LINES, size=given.size)
        raise ValueError("unsupported URL scheme for an input")

    async def _fetch_segment(self, url: str, spool: Spool, name: str) -> str:
        node, path = split_segment_url(url)
        if node != self._me:
            return await self._segments.fetch(node, path, spool, name)
        await self._local.size(path)  # This raises SegmentMissing if the file is gone.
        return path


async def _stage_slices(
    url: str, inputs: Sequence[Input], staging: Staging
) -> Sequence[LocalInput | Unreadable]:
    """Open the inputs that are in the combined blob `url`. All tasks of a node share one copy."""
    try:
        path = await staging.hold(url)
    except Exception as error:  # any error of the storage
        reasons = (f"its combined blob is unavailable: {why_unreadable(error)}",)
        return [Unreadable(given, reasons, isinstance(error, GONE)) for given in inputs]
    return [LocalInput(given.urls[0], InputKind.LINES, path, slice=given.slice) for given in inputs]


def why_unreadable(error: Exception) -> str:
    """Return a message for the user that explains the error from reading a task's input.

    A NoSuchBlob error needs this, because its own message is only the blob's ID.
    """
    return f"no node has {error}" if isinstance(error, NoSuchBlob) else str(error)


def sort_nearest_first(urls: tuple[str, ...], me: str = "") -> list[str]:
    """Sort the URLs of an input's replicas into the order in which to try them.

    Intermediate outputs on the node `me` come first. URLs that only a worker process can open come
    last.
    """
    ours = segment_url(me, "")
    return sorted(urls, key=lambda url: (not url.startswith(ours), prefix_of(url) not in STAGED))


def _describe_remote_input(
    url: str, given: Input, opened: Stream | SpoolFile, staging: Staging
) -> LocalInput:
    """Return the `LocalInput` that tells a worker where to read a streamed or downloaded input."""
    if not isinstance(opened, Stream):
        # A blob gets the same size as on a node that has a replica.
        size = given.size if prefix_of(url) == BLOB else opened.size
        return LocalInput(url, InputKind.LINES, opened.path, size=size)

    async def blame(error: Exception | None) -> list[Unreadable]:
        reasons = (f"{_scheme(url)}: {error}",)
        return [Unreadable(given, reasons, isinstance(error, GONE))] if error else []

    staging.add(opened, blame)
    path = f"{url} {opened.number}"  # a task may have a URL twice
    return LocalInput(url, InputKind.LINES, path, size=opened.size, stream=opened.number)


def _scheme(url: str) -> str:
    return url.partition(":")[0].lower()


def prefix_of(url: str) -> str:
    """Return a URL's scheme in lower case with its separator, such as "https://"."""
    prefix = f"{_scheme(url)}:"
    return prefix if prefix == BLOB else f"{prefix}//"


def _file_path(url: str) -> str:
    url = url.partition(FILE_VERSION)[0]
    parts = urlsplit(url)
    if parts.netloc not in ("", "localhost"):
        raise ValueError(f"a file URL must not have a host; got {parts.netloc}")
    path = unquote(url.partition(":")[2].removeprefix("//").removeprefix(parts.netloc))
    if not path.startswith("/"):
        raise ValueError("a file URL must have an absolute path")
    return path
