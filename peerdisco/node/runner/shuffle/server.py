"""The server side of the shuffle, which sends this node's outputs and reports their sizes.

A *bundle* is a group of tasks whose outputs are on this node. Readers refer to a bundle only by its
id. On the first request, this node asks the job's coordinator which tasks the bundle contains, and
merges their outputs if they are tiny (`merging.py`).
"""

import asyncio
import errno
import logging
from bisect import bisect_left
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress

import msgspec
from msgspec.structs import replace

from peerdisco.machine import Disk
from peerdisco.node.peers import Peers
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.paths import is_segment_path, merged_directory
from peerdisco.node.runner.segments import LocalSegments, SegmentMissing
from peerdisco.node.runner.shuffle import merging
from peerdisco.node.runner.shuffle.merging import MergedFile, merge_outputs
from peerdisco.node.runner.shuffle.messages import (
    DONE,
    INDEX_METHOD,
    LENGTH_BYTES,
    READ_METHOD,
    SUM_METHOD,
    WORKING,
    Head,
    OutputSelection,
    ReadRequest,
    Summed,
    SumRequest,
)
from peerdisco.node.runner.spool import PIECE_BYTES
from peerdisco.spec.messages.bundle_messages import BundleContents, Member, Sums
from peerdisco.spec.shuffle.moves import FileRange
from peerdisco.spec.shuffle.output_index import (
    DATA,
    ENTRY,
    IndexPart,
    count_of,
    label_of,
    section,
    span_of,
)
from peerdisco.spec.shuffle.sides import Share
from peerdisco.worker.messages import Extent
from peerdisco_common.background import Spawn, background, loop_time, set_within
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import decode, encode

logger = logging.getLogger(__name__)

BUNDLES_MAX = 1000
"""How many bundles a node caches. It asks the coordinator again for a bundle that was evicted."""
RANGES_PER_READ_MAX = 32
"""How many file ranges one disk call reads. The reader sees progress after each call."""

type FindBundle = Callable[[str, int, str], Awaitable[BundleContents | None]]
"""Takes a job, the reading stage and a bundle id, and asks the job's coordinator for the bundle.
Returns None if the bundle is unknown."""


class Selected(msgspec.Struct):
    """The list and the disk locations of the shuffle outputs that a task has requested."""

    sections: list[bytes] = msgspec.field(default_factory=list)
    extents: list[Extent] = msgspec.field(default_factory=list)
    lost: list[int] = msgspec.field(default_factory=list)
    is_unknown: bool = False

    def add(self, table: bytes, extent: Extent) -> None:
        """Add some shuffle outputs to this selection.

        `table` lists the outputs, and `extent` is the file range that contains them.

        Adjacent file ranges are joined, so that they take only one read.
        """
        self.sections.append(table)
        last = self.extents[-1] if self.extents else None
        if last and (last.path, last.offset + last.size) == (extent.path, extent.offset):
            self.extents[-1] = Extent(last.path, last.offset, last.size + extent.size)
        elif extent.size:
            self.extents.append(extent)

    def head(self, *, with_table: bool = True) -> Head:
        if self.lost or self.is_unknown:
            return Head(lost=tuple(self.lost), is_unknown=self.is_unknown)
        size = sum(extent.size for extent in self.extents)
        return Head(size, b"".join(self.sections) if with_table else b"")


class _Bundle(msgspec.Struct):
    """A bundle: the shuffle outputs on this node that one stage reads.

    `prepared` is set once the outputs are found and merged, or are known to be missing.

    Attributes:
        stage: The stage that reads the bundle.
        starts: The first partition of each task that reads the bundle.
        groups: The bundle's tasks in groups, each with its merged file if it has one.
    """

    stage: int
    prepared: asyncio.Event = msgspec.field(default_factory=asyncio.Event)
    preparing: asyncio.Future[None] | None = None
    starts: Sequence[int] = ()
    groups: list[tuple[Sequence[Member], MergedFile | None]] | None = None

    def unmerge(self) -> None:
        """Serve these shuffle outputs from each task's own file again, not from merged files."""
        if self.groups is not None:  # an empty list would mean a found but empty bundle
            self.groups = [(members, None) for members, _ in self.groups]


class ShuffleServer:
    """Serves this node's intermediate outputs to the tasks of all jobs."""

    def __init__(
        self,
        disk: Disk,
        segments: LocalSegments,
        rpc: Peers,
        find_bundle: FindBundle,
        config: ExecutionConfig,
    ) -> None:
        self._disk = disk
        self._segments = segments
        self._movers = rpc.movers
        self._keepalive_s = config.fetch_timeout_s / 4
        self._bundles: BoundedDict[tuple[str, str], _Bundle] = BoundedDict(BUNDLES_MAX)
        self._merging = asyncio.Lock()
        self._merges = 0
        self._spawn: Spawn | None = None
        self._find_bundle = find_bundle
        rpc.serve_fetch(READ_METHOD, self._serve_read)
        rpc.serve_fetch(SUM_METHOD, self._serve_sum)
        rpc.serve(INDEX_METHOD, self._serve_index)

    async def run(self) -> None:
        """Run the background tasks that locate and merge shuffle outputs, until cancelled.

        The work runs here rather than in a request's handler. Many readers wait for the same
        result, so it must continue if the first reader disconnects.
        """
        async with background() as self._spawn:
            await asyncio.Event().wait()

    def forget(self, job: str, stage: int | None = None) -> bool:
        """Drop the cached locations of the shuffle outputs of a job, or of one of its stages.

        Returns True if any were cached. Call this before deleting the outputs' files.
        """
        keys = [
            key
            for key, bundle in self._bundles.items()
            if key[0] == job and stage in (None, bundle.stage)
        ]
        for key in keys:
            if (preparing := self._bundles.pop(key).preparing) is not None:
                preparing.cancel()
        return bool(keys)

    def unmerge(self, job: str) -> list[str]:
        """Stop serving a job's merged shuffle files, and return their directories for removal."""
        bundles = [
            bundle for key, bundle in self._bundles.items() if key[0] == job and bundle.groups
        ]
        for bundle in bundles:
            bundle.unmerge()
        return [
            merged_directory(job, stage)
            for stage in dict.fromkeys(bundle.stage for bundle in bundles)
        ]

    async def select(self, selection: OutputSelection) -> Selected:
        """Return the disk locations of the shuffle outputs in `selection`. Raises OSError."""
        selected = Selected()
        async for _ in self._select(ReadRequest(selection), selected):
            pass
        return selected

    async def _serve_read(self, _peer: str, body: bytes) -> AsyncGenerator[bytes]:
        request = decode(body, ReadRequest)
        selected = Selected()
        async with aclosing(self._send_keepalives(self._select(request, selected))) as keepalives:
            async for keepalive in keepalives:
                yield keepalive
        head = selected.head(with_table=request.is_first)
        # Send only the location of a large stream. The reader's mover fetches the bytes.
        if request.bulk_bytes and head.size >= max(request.bulk_bytes, self._movers.bytes_min):
            yield _frame(replace(head, extents=tuple(selected.extents)))
            return
        unsent = _frame(head)
        stop = min(head.size, request.offset + request.size)
        try:
            for ranges in _group_reads(ranges_in(selected.extents, request.offset, stop)):
                yield unsent + await self._read_ranges(ranges)
                unsent = b""
        except OSError:
            self._unmerge(request.selection)
            raise
        yield unsent

    async def _read_ranges(self, ranges: Sequence[FileRange]) -> bytes:
        data = await self._disk.read_ranges(ranges)
        if len(data) < sum(size for *_, size in ranges):
            raise OSError(errno.EIO, "a task's output was truncated while it was being read")
        return data

    async def _serve_sum(self, _peer: str, body: bytes) -> AsyncGenerator[bytes]:
        totals: dict[bytes, list[int]] = {}
        lost: list[int] = []

        async def add_all() -> AsyncGenerator[None]:
            for member in decode(body, SumRequest).members:
                index = await self._read_index(member, lost)
                for key, _, size, records, _, _ in ENTRY.iter_unpack(index):
                    if (total := totals.get(key)) is None:
                        totals[key] = [size, records]
                    else:
                        total[0] += size
                        total[1] += records
                await asyncio.sleep(0)
                yield

        async with aclosing(self._send_keepalives(add_all())) as keepalives:
            async for keepalive in keepalives:
                yield keepalive
        sums = Sums.of({label_of(key): total for key, total in totals.items()})
        yield _frame(Summed(lost=tuple(lost)) if lost else Summed(sums))

    async def _serve_index(self, _peer: str, body: bytes) -> bytes:
        return await self._read_index(decode(body, Member), [])

    async def _send_keepalives(self, steps: AsyncGenerator[None]) -> AsyncGenerator[bytes]:
        """Consume the iterator `steps`, and yield a keepalive message at intervals meanwhile.

        The messages keep the requesting node from timing out.
        """
        since = loop_time()
        async with aclosing(steps):
            async for _ in steps:
                if loop_time() - since >= self._keepalive_s:
                    yield WORKING
                    since = loop_time()

    async def _select(self, request: ReadRequest, selected: Selected) -> AsyncGenerator[None]:
        """Find the requested shuffle outputs on disk, and add their locations to `selected`.

        This yields after each step, so that the caller can send keepalives.
        """
        selection = request.selection
        for number, (path, digest) in enumerate(selection.outputs):
            directory, _, name = path.rpartition("/")
            member = Member(number, number, directory, digest)
            index = await self._read_index(member, selected.lost)
            if name.isdecimal() and int(name) < count_of(index):
                part = IndexPart.of(index, range(int(name), int(name) + 1))
                async for _ in self._add(member, part, request, selected):
                    yield
            elif index:
                selected.lost.append(number)
            yield
        if not selection.bundle:
            return
        bundle = self._find_or_prepare_bundle(selection)
        while not bundle.prepared.is_set():
            await set_within(bundle.prepared, self._keepalive_s)
            yield
        selected.is_unknown = bundle.groups is None
        for members, merged in bundle.groups or ():
            # Verification must read the original outputs, so it bypasses the merged file. A share
            # does so too, because that file has whole partitions.
            labels = None if request.verifies or selection.share else selection.labels
            if merged and labels and await self._add_merged(bundle, merged, labels[0], selected):
                continue
            for member in members:
                part = await self._read_index_part(member, selection.labels, selected.lost)
                for own in _select_share(part, member.task, selection.share):
                    async for _ in self._add(member, own, request, selected):
                        yield
                yield
        # The reader saw a bad checksum although the originals are intact, so the merged copy may be
        # damaged.
        if request.was_damaged and not selected.lost:
            bundle.unmerge()

    async def _add(
        self, member: Member, part: IndexPart, request: ReadRequest, selected: Selected
    ) -> AsyncGenerator[None]:
        count = count_of(part.entries)
        if not count:
            return
        try:
            for position in range(part.start, part.start + count) if request.verifies else ():
                path = f"{member.directory}/{position}"
                async for _ in self._segments.check(path, member.digest):
                    yield
        except SegmentMissing:
            selected.lost.append(member.task)
            return
        begin, end = span_of(part.entries, 0, count)
        selected.add(
            section(member.place, member.attempt.encode(), part.start, part.entries),
            Extent(f"{member.directory}/{DATA}", begin, end - begin),
        )

    async def _add_merged(
        self, bundle: _Bundle, merged: MergedFile, label: int, selected: Selected
    ) -> bool:
        """Find the partition `label` in a file of merged shuffle outputs, and add it to `selected`.

        Returns False if the file does not contain that partition.
        """
        reader = bisect_left(bundle.starts, label)
        if label not in bundle.starts[reader : reader + 1]:
            return False
        try:
            found = await merged.read(self._disk, reader)
        except OSError:
            bundle.unmerge()
            return False
        if found is not None:
            selected.add(*found)
        return found is not None

    async def _read_index_part(
        self, member: Member, labels: tuple[int, int] | None, lost: list[int]
    ) -> IndexPart:
        """Read the part of a task's output index that covers the partitions in `labels`.

        If the index is missing or damaged, the task is added to `lost`. Raises OSError.
        """
        if labels is None:
            return IndexPart(0, await self._read_index(member, lost))
        try:
            return await self._segments.part(member.directory, member.digest, *labels)
        except SegmentMissing:
            lost.append(member.task)
            return IndexPart(0, b"")

    async def _read_index(self, member: Member, lost: list[int]) -> bytes:
        """Read the index that lists the shuffle outputs of the task `member`. Raises OSError.

        If the index is missing or damaged, this adds the task to `lost` and returns b"".
        """
        with suppress(SegmentMissing):
            if is_segment_path(f"{member.directory}/0"):
                return await self._segments.index(member.directory, member.digest)
        lost.append(member.task)
        return b""

    def _unmerge(self, selection: OutputSelection) -> None:
        if (bundle := self._bundles.get((selection.job, selection.bundle))) is not None:
            bundle.unmerge()

    def _find_or_prepare_bundle(self, selection: OutputSelection) -> _Bundle:
        key = selection.job, selection.bundle
        bundle = self._bundles.use(key)
        # A failed lookup is not cached, because the coordinator may only have been unreachable.
        if bundle is None or (bundle.prepared.is_set() and bundle.groups is None):
            bundle = self._bundles[key] = _Bundle(selection.stage)
            if self._spawn is None:  # the node is starting
                bundle.prepared.set()
            else:
                bundle.preparing = self._spawn(self._prepare(selection, bundle))
                bundle.preparing.add_done_callback(lambda _: bundle.prepared.set())
        return bundle

    async def _prepare(self, selection: OutputSelection, bundle: _Bundle) -> None:
        """Ask the job's coordinator which shuffle outputs on this node belong to a bundle.

        The answer is stored in `bundle`. If there are many outputs, they are merged into fewer
        files.
        """
        contents = await self._find_bundle(selection.job, selection.stage, selection.bundle)
        if contents is None:
            return
        groups: list[tuple[Sequence[Member], MergedFile | None]] = [(contents.members, None)]
        if min(len(contents.members), len(contents.starts)) >= merging.MERGED_MIN:
            try:
                async with self._merging:
                    groups = await self._merge(
                        merged_directory(selection.job, selection.stage), contents
                    )
            except OSError as error:  # readers find out what is lost
                logger.info("event=merge_failed job=%s error=%s", selection.job, error)
        bundle.starts = contents.starts
        bundle.groups = groups

    async def _merge(
        self, directory: str, contents: BundleContents
    ) -> list[tuple[Sequence[Member], MergedFile | None]]:
        groups: list[tuple[Sequence[Member], MergedFile | None]] = []
        members: list[Member] = []
        indexes: list[bytes] = []
        index_bytes = 0
        for number, member in enumerate(contents.members, 1):
            members.append(member)
            indexes.append(await self._segments.index(member.directory, member.digest))
            index_bytes += len(indexes[-1])
            is_full = (
                index_bytes >= merging.INDEXES_BYTES_MAX or len(members) == merging.MEMBERS_MAX
            )
            if is_full or number == len(contents.members):
                self._merges += 1
                path = f"{directory}/{self._merges}"
                merged = await merge_outputs(
                    self._disk, self._movers, path, members, indexes, contents.starts
                )
                groups.append((members, merged))
                members = []
                indexes = []
                index_bytes = 0
        return groups


def _select_share(part: IndexPart, producer: int, share: Share | None) -> Iterator[IndexPart]:
    """Yield the entries of a producer's output index that belong to a task's share."""
    if share is None:
        yield part
        return
    for position, (key, *_) in enumerate(ENTRY.iter_unpack(part.entries)):
        if share.includes(producer, label_of(key)):
            entry = IndexPart.of(part.entries, range(position, position + 1))
            yield entry._replace(start=part.start + position)


def _group_reads(ranges: Sequence[FileRange]) -> Iterator[list[FileRange]]:
    """Cut and group file ranges, so that each group suits one disk call."""
    group: list[FileRange] = []
    group_bytes = 0
    for path, offset, size in ranges:
        for start in range(0, size, PIECE_BYTES):
            length = min(PIECE_BYTES, size - start)
            if group_bytes + length > PIECE_BYTES or len(group) == RANGES_PER_READ_MAX:
                yield group
                group = []
                group_bytes = 0
            group.append((path, offset + start, length))
            group_bytes += length
    if group:
        yield group


def _frame(message: Head | Summed) -> bytes:
    data = encode(message)
    return DONE + len(data).to_bytes(LENGTH_BYTES, "big") + data


def ranges_in(extents: Sequence[Extent], start: int, stop: int) -> list[FileRange]:
    """Return the file ranges for bytes `start` to `stop` of a stream that is spread over files.

    `extents` lists the file ranges that make up the whole stream, in order.
    """
    ranges = []
    position = 0
    for extent in extents:
        first = max(start - position, 0)
        last = min(stop - position, extent.size)
        if first < last:
            ranges.append((extent.path, extent.offset + first, last - first))
        position += extent.size
    return ranges
