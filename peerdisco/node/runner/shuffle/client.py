"""The client side of the shuffle, which lets a worker read a node's outputs as one stream.

Outputs on this node are read in place. Small outputs from another node arrive with the response,
and larger ones are downloaded while the worker reads them (`downloads.py`). The worker verifies
each output's checksum. After an error, `diagnose` asks the serving node to verify the outputs and
to list all those that must be recomputed.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from functools import partial

from peerdisco.machine import FileWriter
from peerdisco.node.peers import Peers
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import Downloads, with_retries
from peerdisco.node.runner.segments import DAMAGED, GONE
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
from peerdisco.node.runner.shuffle.server import ShuffleServer, ranges_in
from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.worker.messages import Extent, Stream
from peerdisco_common.codec import BadMessage, decode, encode

UNKNOWN = "its node cannot get the list of these outputs from the job's coordinator"


class OutputsMissing(OSError):
    """Raised when some of the requested shuffle outputs are missing or damaged.

    `lost` lists their task numbers, or their positions in the request.
    """

    def __init__(self, lost: Sequence[int]) -> None:
        super().__init__(f"{GONE}, or {DAMAGED}")
        self.lost = lost


class BundleUnknown(OSError):
    """Raised when a node does not recognize the ID of a requested group of shuffle outputs.

    The outputs are not necessarily lost, because the job may have regrouped them under new IDs.
    """


class ShuffleClient:
    """Reads the shuffle outputs of tasks from any node, including this node."""

    def __init__(self, me: str, rpc: Peers, own: ShuffleServer, config: ExecutionConfig) -> None:
        self._me = me
        self._rpc = rpc
        self.movers = rpc.movers
        self._local_server = own
        self._config = config
        self._openings: dict[asyncio.Timeout, str] = {}
        """For each stream that is being opened, the node whose response it waits for."""

    def on_node_dead(self, node: str) -> None:
        """Stop waiting for a node that gossip has just declared dead.

        A machine that has lost power sends no reset. Its readers would occupy their slots until
        they time out, while the job needs those slots to recompute the node's outputs.
        """
        for timeout, source in self._openings.items():
            if source == node and not timeout.expired():
                timeout.reschedule(asyncio.get_running_loop().time())

    async def open(
        self, node: str, selection: OutputSelection, downloads: Downloads
    ) -> tuple[bytes, Stream]:
        """Start downloading the shuffle outputs in `selection` from `node`.

        Returns a table that lists the outputs, and a stream of their concatenated bytes. Raises
        OSError. Pass that error to `diagnose` to find its cause.
        """
        if node == self._me:
            selected = await self._local_server.select(selection)
            head = _require_available(selected.head())
            return head.table, downloads.local(selected.extents)

        async def begin() -> tuple[bytes, Stream]:
            size = downloads.window_bytes
            request = ReadRequest(
                selection, 0, size, is_first=True, bulk_bytes=self.movers.bytes_min
            )
            pieces = self._exchange(node, READ_METHOD, request, downloads.turns)
            head = await _read_head(pieces)
            if not head.extents:
                return head.table, await downloads.add(head.size, read, begun=pieces)
            async for _ in pieces:  # read to the end, so that the connection can be reused
                pass
            move = partial(self._move, node, list(head.extents), downloads.turns)
            return head.table, await downloads.add(head.size, read, move=move)

        read = partial(self.read, node, selection, turns=downloads.turns)
        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                self._openings[timeout] = node
                return await with_retries(begin, self._config)
        except TimeoutError:
            if timeout.expired():
                raise TimeoutError("the node that holds the data was declared dead") from None
            raise
        finally:
            del self._openings[timeout]

    async def read(
        self,
        node: str,
        selection: OutputSelection,
        offset: int,
        size: int,
        turns: asyncio.Semaphore | None = None,
    ) -> AsyncGenerator[bytes]:
        """Yield a byte range of the concatenated shuffle outputs in `selection`, from `node`.

        The bytes are not verified. Raises OSError.
        """
        request = ReadRequest(selection, offset, size)
        async with aclosing(self._exchange(node, READ_METHOD, request, turns)) as pieces:
            await _read_head(pieces)
            async for piece in pieces:
                yield piece

    async def diagnose(
        self, node: str, selection: OutputSelection, error: Exception | None
    ) -> Exception:
        """Find out why reading shuffle outputs from `node` failed, and return that as an exception.

        Pass None as `error` if the failure was a checksum mismatch. A result of OutputsMissing
        means that the tasks that wrote the outputs must run again. LookupError means that the
        outputs are intact on `node`, and only the downloaded copy was damaged.
        """
        # These errors name their cause already, or the node could not answer another request.
        if isinstance(
            error, TimeoutError | ConnectionRefusedError | BundleUnknown | OutputsMissing
        ):
            return error
        request = ReadRequest(selection, verifies=True, was_damaged=error is None)
        try:
            async with aclosing(self._exchange(node, READ_METHOD, request)) as pieces:
                await _read_head(pieces)
        except OSError as found:
            return found
        return error or LookupError("a copy of intact outputs was damaged")

    async def sum(self, node: str, members: Sequence[Member]) -> bytes:
        """Ask a node how much data the tasks in `members` have written to each partition.

        Returns an encoded `Summed` message. Raises OSError.
        """
        async with aclosing(self._exchange(node, SUM_METHOD, SumRequest(tuple(members)))) as pieces:
            # Read to the end, so that the connection can be reused.
            message, *_ = [piece async for piece in pieces]
            return message

    async def index(self, node: str, member: Member) -> bytes:
        """Fetch from `node` the index that lists the shuffle outputs of the task `member`.

        Raises OutputsMissing if the index is missing or damaged, and OSError for other failures.
        """
        timeout = self._config.fetch_timeout_s
        body = encode(member)
        index = await with_retries(
            lambda: self._rpc.call(node, INDEX_METHOD, body, timeout=timeout), self._config
        )
        if not index:
            raise OutputsMissing([member.task])
        return index

    async def _move(
        self,
        node: str,
        extents: list[Extent],
        turns: asyncio.Semaphore,
        offset: int,
        size: int,
        file: FileWriter,
    ) -> AsyncGenerator[int]:
        ranges = ranges_in(extents, offset, offset + size)
        if not ranges:
            return
        async with turns, aclosing(self.movers.copy(node, ranges, file)) as sizes:
            async for moved in sizes:
                size -= moved
                yield moved
        if size:
            # The mover stopped early, so the extents may be out of date. Forget them, or every
            # later window would first wait for a mover to fail.
            extents.clear()

    async def _exchange(
        self, node: str, method: str, request: object, turns: asyncio.Semaphore | None = None
    ) -> AsyncGenerator[bytes]:
        """Send a request to `node`, and yield the response's header message and then its data.

        Raises OSError.
        """
        timeout = self._config.fetch_timeout_s
        async with (
            turns or asyncio.Semaphore(),
            self._rpc.fetch(node, method, encode(request), timeout=timeout) as pieces,
        ):
            message, rest = await _read_frame(pieces)
            yield message
            yield rest
            async for piece in pieces:
                yield piece


def decode_summed(data: bytes) -> Summed:
    """Decode a node's report of its shuffle output sizes. Raises ConnectionError if invalid."""
    return _decode_response(data, Summed)


async def _read_head(pieces: AsyncGenerator[bytes]) -> Head:
    try:
        return _require_available(_decode_response(await anext(pieces), Head))
    except OSError:
        await pieces.aclose()
        raise


def _require_available(head: Head) -> Head:
    if head.lost:
        raise OutputsMissing(head.lost)
    if head.is_unknown:
        raise BundleUnknown(UNKNOWN)
    return head


def _decode_response[T](data: bytes, kind: type[T]) -> T:
    try:
        return decode(data, kind)
    except BadMessage as error:
        raise ConnectionError(str(error)) from None


async def _read_frame(pieces: AsyncIterator[bytes]) -> tuple[bytes, bytes]:
    """Read the message at the start of a response. Return it and any bytes read beyond it."""
    buffer = bytearray()
    start = len(DONE) + LENGTH_BYTES
    async for piece in pieces:
        buffer += piece if buffer else piece.lstrip(WORKING)
        end = start + int.from_bytes(buffer[len(DONE) : start], "big")
        if len(buffer) >= end:
            return bytes(buffer[start:end]), bytes(buffer[end:])
    raise ConnectionResetError("the response is incomplete")
