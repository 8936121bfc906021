"""Copies stored outputs back for an attempt, and stores new outputs in the cache.

Intermediate outputs are restored as segments on this node. They come either from the
segments of a failed job, or from a blob that contains their index followed by their data. Final
results are already blobs, and are pinned for the new job.

Every byte is verified in the same way as its readers will verify it. Otherwise an output that a
reader reported as damaged would be restored again. Movers (data transfer processes) copy large
outputs. If a mover stops early, the daemon repeats the copy itself.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress

from msgspec.structs import replace

from peerdisco.machine import Disk
from peerdisco.node.peers import Peers
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.large_inputs import stream_blob
from peerdisco.node.runner.paths import segment_url, split_segment_url
from peerdisco.node.runner.segments import DAMAGED, SegmentMissing
from peerdisco.node.runner.shuffle.client import ShuffleClient
from peerdisco.node.runner.shuffle.messages import OutputSelection
from peerdisco.node.runner.spool import read_file
from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.spec.messages.task_messages import Assignment, Finished, StoredTask
from peerdisco.spec.shuffle.moves import FileRange
from peerdisco.spec.shuffle.output_index import (
    DATA,
    ENTRY,
    INDEX,
    Checksum,
    count_of,
    digest_of,
    entry_at,
    outputs_of,
)
from peerdisco_common.background import each, loop_time, yield_once
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.urls import blob_id, blob_url
from peerdisco_dht import Blobs
from peerdisco_dht.blobs.reading import BlobReader

SILENT_NODES_MAX = 1000
SILENT_S = 30.0
"""How long a node that did not respond is not asked for further segments."""
TRIES_MAX = 3
"""A restore may meet two dead connections in turn: the one for calls, and the one for fetches."""

type Pieces = AsyncGenerator[bytes]


class OutputRestorer:
    """Copies and verifies the task outputs that earlier jobs have left for reuse.

    Its methods raise OSError and blob storage errors.
    """

    def __init__(
        self,
        peers: Peers,
        disk: Disk,
        blobs: Blobs,
        shuffle: ShuffleClient,
        config: ExecutionConfig,
    ) -> None:
        self.me = peers.me
        self._peers = peers
        self._disk = disk
        self._blobs = blobs
        self._shuffle = shuffle
        self._movers = shuffle.movers
        self._config = config
        self._silent_at: BoundedDict[str, float] = BoundedDict(SILENT_NODES_MAX)

    async def restore(self, assignment: Assignment, stored: StoredTask, target: str) -> Finished:
        """Recreate a finished task's result from the cache entry `stored`, and return the result.

        Intermediate outputs are copied to the directory `target`.
        """
        for _ in range(TRIES_MAX - 1):
            try:
                return await self._try_restoring(assignment, stored, target)
            except ConnectionResetError:
                pass  # Another restore may have closed the connection.
            except TimeoutError:
                # A firewall may have forgotten a connection to a node that still responds.
                if not self._peers.close_silent_connections(self._config.restore_timeout_s / 2):
                    raise
                self._silent_at.clear()
            await self._disk.remove_tree(target)  # Its file may be a hard link to the original.
        return await self._try_restoring(assignment, stored, target)

    async def _try_restoring(
        self, assignment: Assignment, stored: StoredTask, target: str
    ) -> Finished:
        outcome = stored.outcome
        urls = [output.url for output in outcome.outputs] if assignment.final else []
        if outcome.side_results is not None:
            urls += (blob.url for blob in outcome.side_results.blobs)
        if blobs := list(map(blob_id, urls)):
            async with asyncio.timeout(self._config.restore_timeout_s):
                await self._blobs.pin(blobs, owner=assignment.job)
            await each(blobs, self._verify, self._config.fetches_max)  # pinning does not verify
        if assignment.final or not outcome.outputs:
            return outcome
        index = await self._restore_intermediate(stored, target)
        outputs = outputs_of(index, segment_url(self.me, target), assignment.outputs_listed_max)
        return replace(outcome, outputs=outputs)

    async def store(self, outcome: Finished, target: str, owner: str) -> str:
        """Store the intermediate outputs in `target` as one blob, and return its URL."""
        if self._is_bulk(outcome):
            joined = f"{target}/joined"
            index_bytes = _index_bytes(outcome)
            data_bytes = _data_bytes(outcome)
            ranges = [(f"{target}/{INDEX}", 0, index_bytes), (f"{target}/{DATA}", 0, data_bytes)]
            try:
                if await self._move(self.me, ranges, joined):
                    info = await self._blobs.adopt(joined, index_bytes + data_bytes, owner=owner)
                    return blob_url(info.id)
            finally:
                await self._disk.remove(joined)
        async with aclosing(self._read_local_files(target, outcome)) as pieces:
            info = await self._blobs.put(pieces, owner=owner)
            return blob_url(info.id)

    async def read(self, url: str) -> bytes:
        """Read a small blob into memory."""
        async with aclosing(self._with_timeouts(stream_blob(self._blobs, blob_id(url)))) as pieces:
            return b"".join([piece async for piece in pieces])

    async def _verify(self, blob: str) -> None:
        """Read a whole blob just to verify it, and raise an error if it is damaged."""
        async with self._open(blob) as reader:
            verified = sum([size async for size in reader.move(0, reader.size, None)])
            async for _ in self._with_timeouts(reader.pieces(verified, None)):
                pass

    async def _restore_intermediate(self, stored: StoredTask, target: str) -> bytes:
        """Copy a task's cached intermediate outputs to `target`, and return their encoded index."""
        data = f"{target}/{DATA}"
        if stored.blob:
            index = await self._restore_from_blob(blob_id(stored.blob), stored.outcome, data)
        else:
            index = await self._restore_from_segments(stored.outcome, data)
        await self._write(f"{target}/{INDEX}", yield_once(index))
        return index

    async def _restore_from_blob(self, blob: str, outcome: Finished, data: str) -> bytes:
        async with self._open(blob) as reader:
            if (file := reader.file) is None:
                return await self._copy(reader.pieces(0, None), outcome, data)
            pieces = self._with_timeouts(reader.pieces(0, _index_bytes(outcome)))
            index = b"".join([piece async for piece in pieces])
        if await self._move_outputs(file.node, file.path, len(index), index, outcome, data):
            return index
        return await self._copy(stream_blob(self._blobs, blob), outcome, data)

    async def _restore_from_segments(self, outcome: Finished, target: str) -> bytes:
        """Restore a task's outputs to `target` from the files that a failed job has left.

        The files may be on any node, and are linked or copied.

        Returns the encoded index that lists those outputs.
        """
        node, path = split_segment_url(outcome.outputs[0].url)
        directory = path.rpartition("/")[0]
        source = f"{directory}/{DATA}"
        data: str | None = target
        # The node timed out recently. Fail at once, or every task would wait for the same timeout.
        if loop_time() < self._silent_at.get(node, -math.inf) + SILENT_S:
            raise ConnectionError(f"node {node} has recently failed to respond")
        if node == self.me:
            with suppress(OSError):  # not all file systems have links
                await self._disk.link(source, target)
                data = None
            pieces = self._read_local_files(directory, outcome)
        else:
            pieces = self._read_remote_segments(node, directory, outcome)
        try:
            async with aclosing(pieces):
                async with asyncio.timeout(self._config.restore_timeout_s):
                    index = await anext(pieces)
                if await self._move_outputs(node, source, 0, index, outcome, data):
                    return index
                return await self._copy(pieces, outcome, data, index)
        except TimeoutError:
            if node != self.me:
                self._silent_at.put(node, loop_time())
            raise

    def _is_bulk(self, outcome: Finished) -> bool:
        """Return True if a task's outputs are large enough to copy in a data transfer process."""
        return _data_bytes(outcome) >= self._movers.bytes_min

    async def _move_outputs(
        self, node: str, path: str, start: int, index: bytes, outcome: Finished, data: str | None
    ) -> bool:
        """Have a data transfer process verify a task's outputs in the file `path` on `node`.

        If `data` is set, the outputs are also copied to that local path. Returns False if they are
        too small to be worth a separate process, or if that process did not finish.
        """
        if not self._is_bulk(outcome):
            return False
        _require_intact(digest_of(index) == outcome.digest)
        entries = [entry_at(index, position) for position in range(count_of(index))]
        ranges = [(path, start + entry.offset, entry.size) for entry in entries]
        return await self._move(node, ranges, data, [entry.checksum for entry in entries])

    async def _move(
        self, node: str, ranges: Sequence[FileRange], path: str | None, hashes: Sequence[bytes] = ()
    ) -> bool:
        """Copy byte ranges of a node's files to a new file, in a data transfer process.

        Returns True if all bytes were delivered.
        """
        file = await self._disk.create(path) if path else None
        try:
            moved = sum([size async for size in self._movers.copy(node, ranges, file, hashes)])
        finally:
            if file is not None:
                await file.close()
        is_complete = moved == sum(size for _, _, size in ranges)
        if path and not is_complete:  # a late write must not reach the next file of this name
            await self._disk.remove(path)
        return is_complete

    async def _copy(
        self, source: Pieces, outcome: Finished, data: str | None, index: bytes = b""
    ) -> bytes:
        """Verify a stream of a task's outputs, and return the encoded index that lists them.

        If `data` is set, the outputs are also written to that path. Unless `index` is passed,
        `source` must yield the index first.
        """
        verifier = _Verifier(outcome)
        _require_intact(not verifier.add(index))
        async with aclosing(self._with_timeouts(source)) as pieces:
            checked = (verifier.add(piece) async for piece in pieces)
            if data is None:
                async for _ in checked:
                    pass
            else:
                await self._write(data, checked)
        return verifier.finish()

    @asynccontextmanager
    async def _open(self, blob: str) -> AsyncIterator[BlobReader]:
        async with (
            asyncio.timeout(self._config.restore_timeout_s) as until_found,
            self._blobs.open(blob) as reader,
        ):
            until_found.reschedule(None)
            yield reader

    async def _write(self, path: str, pieces: AsyncIterator[bytes]) -> None:
        writer = await self._disk.create(path)
        try:
            async for piece in pieces:
                await writer.write([piece])
        finally:
            await writer.close()

    async def _with_timeouts(self, source: Pieces) -> Pieces:
        """Yield the pieces of `source`, with a separate timeout for each piece."""
        async with aclosing(source):
            while True:
                async with asyncio.timeout(self._config.restore_timeout_s):
                    piece = await anext(source, None)
                if piece is None:
                    return
                yield piece

    async def _read_local_files(self, directory: str, outcome: Finished) -> Pieces:
        yield await self._disk.read(f"{directory}/{INDEX}")
        size = _data_bytes(outcome)
        async with aclosing(read_file(self._disk, f"{directory}/{DATA}", 0, size)) as pieces:
            async for piece in pieces:
                yield piece

    async def _read_remote_segments(self, node: str, directory: str, outcome: Finished) -> Pieces:
        index = await self._shuffle.index(node, Member(0, 0, directory, outcome.digest))
        yield index
        paths = tuple(
            (f"{directory}/{position}", outcome.digest) for position in range(count_of(index))
        )
        size = _data_bytes(outcome)
        async with aclosing(self._shuffle.read(node, OutputSelection(paths), 0, size)) as pieces:
            async for piece in pieces:
                yield piece


class _Verifier:
    """Verifies a stream that contains an index of task outputs, followed by their data.

    The index is checked against its digest, and the data against the index. The methods raise
    SegmentMissing if anything is missing or damaged.
    """

    def __init__(self, outcome: Finished) -> None:
        self._digest = outcome.digest
        self._index_bytes = _index_bytes(outcome)
        self._index = b""
        self._waiting: list[tuple[int, bytes]] = []
        """The remaining size and the checksum of each unverified output, in reverse order."""
        self._checksum = Checksum()

    def add(self, piece: bytes) -> bytes:
        """Verify the next piece of a stream of task outputs, and return the output data in it.

        Bytes that belong to the index at the start of the stream are not returned.
        """
        if missing := self._index_bytes - len(self._index):
            self._index += piece[:missing]
            piece = piece[missing:]
            if len(self._index) < self._index_bytes:
                return b""
            _require_intact(digest_of(self._index) == self._digest)
            entries = ENTRY.iter_unpack(self._index)
            self._waiting = [(size, checksum) for _, _, size, _, checksum, _ in entries][::-1]
        offset = 0
        while self._waiting:
            size, checksum = self._waiting.pop()
            part = piece[offset : offset + size]
            self._checksum.add(part)
            offset += len(part)
            if len(part) < size:
                self._waiting.append((size - len(part), checksum))
                break
            _require_intact(self._checksum.value == checksum)
            self._checksum = Checksum()
        _require_intact(offset == len(piece))
        return piece

    def finish(self) -> bytes:
        """Check that all of a task's output data has arrived, and return the outputs' index."""
        _require_intact(len(self._index) == self._index_bytes and not self._waiting)
        return self._index


def _index_bytes(outcome: Finished) -> int:
    return ENTRY.size * sum(output.count or 1 for output in outcome.outputs)


def _data_bytes(outcome: Finished) -> int:
    return sum(output.size for output in outcome.outputs)


def _require_intact(is_intact: bool) -> None:
    if not is_intact:
        raise SegmentMissing(DAMAGED)
