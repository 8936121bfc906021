"""`HostMovers`: starts mover processes as the load needs them, and ends those that hang or idle."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import sys
import zlib
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco.host.movers.messages import (
    LEND,
    LENGTH,
    ORDER,
    PING,
    RELAY,
    SERVE,
    Copy,
    Fetch,
    MergeOutputs,
    Order,
    Receive,
    Report,
    Setup,
    Source,
    framed,
)
from peerdisco.host.processes.task_processes import worker_variables
from peerdisco.host.storage.disk import HostWriter
from peerdisco.host.tls import MutualTls
from peerdisco.machine import FileWriter, PeerPort
from peerdisco.security.certificates import host_name
from peerdisco.spec.bundle_messages import Member
from peerdisco.spec.moves import FileRange, MoversConfig, WebRange, Written
from peerdisco_common.background import Spawn, background
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage, decode

logger = logging.getLogger(__name__)

MODULE = "peerdisco.host.movers.mover"
BUSY = {ORDER: 2, SERVE: 6}
"""With that many orders, or connections (mostly idle ones), a mover's one GIL is in demand."""
RESTART_S, RESTART_S_MAX = 1.0, 60.0
"""No mover is started for a while after one has failed; it doubles until an order succeeds."""
LENT_STUCK_S = 300.0
"""How long an order with a client's connection may wait for a disk: giving up would abort that."""
PINGS_MISSED_MAX = 2
PINGS_AT_START = 10
"""How many more pings a mover may miss while it starts."""


class HostMovers:
    """The `Movers` of a real node. `pids` gets the ids of the running processes."""

    def __init__(self, root: Path, pids: set[int], peers: PeerPort, config: MoversConfig) -> None:
        self.bytes_min = config.bytes_min
        self._root = root.absolute()
        self._pids = pids
        self._peers = peers
        self._config = config
        self._count_max = min(config.processes_max, max(1, allowed_cores() // 2))
        self._movers: list[_Process] = []
        self._spawn: Spawn | None = None
        self._backoff = Backoff(RESTART_S, RESTART_S_MAX)
        self._may_start_at = 0.0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with background() as self._spawn:
            try:
                yield
            finally:
                self._spawn = None

    def takes(self, client: asyncio.Transport) -> bool:
        return client.get_extra_info("ssl_object") is None and not client.get_write_buffer_size()

    async def copy(
        self,
        node: str,
        ranges: Sequence[FileRange],
        target: FileWriter | asyncio.Transport | None,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int, None]:
        client, file = (target, None) if isinstance(target, asyncio.Transport) else (None, target)

        def order(offset: int) -> Copy:
            return Copy(tuple(ranges), tuple(hashes), self._source(node), offset)

        async with aclosing(self._order(node, order, file, client)) as reports:
            async for report in reports:
                if file is not None:
                    await file.skip(report.size)
                yield report.size

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        order = Copy(tuple(ranges), (b"",) * len(ranges))
        async with aclosing(self._order(self._peers.me, lambda _: order)) as reports:
            return b"".join([report.hashes async for report in reports])

    async def receive(
        self, client: asyncio.Transport, head: bytes, size: int, file: FileWriter
    ) -> AsyncGenerator[Written | bytes, None]:
        rest, order = head, partial(Receive, head, size)
        async with aclosing(self._order(self._peers.me, order, file, client)) as reports:
            async for report in reports:
                rest = report.rest
                if report.size:
                    yield report.size, report.hashes
        if rest:
            yield rest

    async def fetch(self, wanted: WebRange, file: FileWriter) -> AsyncGenerator[int, None]:
        async with aclosing(self._order(self._peers.me, partial(Fetch, wanted), file)) as reports:
            async for report in reports:
                await file.skip(report.size)
                yield report.size

    async def merge(
        self, members: Sequence[Member], starts: Sequence[int], file: FileWriter
    ) -> bytes | None:
        order, last = MergeOutputs(tuple(members), tuple(starts)), Report()
        async with aclosing(self._order(self._peers.me, lambda _: order, file)) as reports:
            async for report in reports:
                last = report
        return last.places if last.is_last and not last.error else None

    def serve(self, peer: str, descriptor: int) -> None:
        self._choose(SERVE, peer).send(SERVE, [descriptor])

    def relay(self, client: int, daemon: int) -> None:
        self._choose(SERVE, self._peers.me).send(RELAY, [client, daemon])

    async def _order(
        self,
        node: str,
        order_at: Callable[[int], Order],
        file: FileWriter | None = None,
        client: asyncio.Transport | None = None,
    ) -> AsyncGenerator[Report, None]:
        """Yield the reports of the order for the file's offset; after a failure they just end.

        Raises ConnectionResetError if it is unknown what has become of the client's connection.
        """
        assert isinstance(file, HostWriter | None)
        with closing(_Loan(client)) as loan:
            try:
                descriptors, offset = ([file.fileno()], file.tell()) if file else ([], 0)
                order = order_at(offset)
                mover = self._choose(ORDER, node)
                async with aclosing(mover.order(order, descriptors, loan)) as reports:
                    async for report in reports:
                        yield report
                self._backoff.reset()
            except (OSError, BadMessage) as error:
                why = str(error) or "no progress"
                logger.info("event=move_failed source=%s error=%s", node, why)
            if loan.is_out:
                raise ConnectionResetError("a mover was lost amid the transfer")

    def _source(self, node: str) -> Source | None:
        if node == self._peers.me:
            return None
        if (address := self._peers.address_of(node)) is None:
            raise ConnectionError(f"unknown address of node {node}")
        return Source(*address, host_name(node))

    def _choose(self, kind: bytes, node: str) -> _Process:
        """A mover that has little to do; the same for a node if possible, as it has connections."""
        least = min((one.load[kind] for one in self._movers), default=BUSY[kind])
        may_start = asyncio.get_running_loop().time() >= self._may_start_at
        is_needed = least >= BUSY[kind] and len(self._movers) < self._count_max
        if is_needed and may_start and self._spawn:
            security = self._peers.security
            assert isinstance(security, MutualTls)
            mover = _Process(Setup(str(self._root), *security.keys(), self._config.timeout_s))
            self._movers.append(mover)
            self._spawn(self._keep(mover)).add_done_callback(lambda _: self._drop(mover))
            return mover
        if not self._movers:
            raise OSError("no mover is running")
        first = zlib.crc32(node.encode()) % len(self._movers)
        in_turn = self._movers[first:] + self._movers[:first]
        return next(one for one in in_turn if one.load[kind] // BUSY[kind] == least // BUSY[kind])

    async def _keep(self, mover: _Process) -> None:
        """Run a mover until it is idle or fails. Its orders end when their sockets close."""
        process = None
        try:
            process = await mover.start()
            self._pids.add(process.pid)
            try:
                await mover.watch(self._config)
            finally:
                self._drop(mover)
                self._pids.discard(process.pid)
                with suppress(ProcessLookupError):
                    if process.returncode is None:  # `process.kill` might reap it, and lose that
                        os.kill(process.pid, signal.SIGKILL)
                with suppress(TimeoutError):  # a hanging disk keeps a process from ending
                    async with asyncio.timeout(self._config.timeout_s):
                        await process.wait()
        except OSError as error:
            status = process.returncode if process else None
            why = os.strerror(status) if status and status > 1 else error
            logger.warning("event=mover_lost status=%s error=%s", status, why)
            self._may_start_at = asyncio.get_running_loop().time() + self._backoff.next()

    def _drop(self, mover: _Process) -> None:
        if mover in self._movers:
            self._movers.remove(mover)
            mover.close()


class _Process:
    """One mover. What is sent before it has started waits in its socket.

    Attributes:
        load: How many orders and connections it has.
    """

    def __init__(self, setup: Setup) -> None:
        self.load: Counter[bytes] = Counter()
        self._loop = asyncio.get_running_loop()
        self._used_at = self._loop.time()
        self._stuck_s = 2 * setup.timeout_s
        """For an order that hangs in a disk, while its mover answers pings."""
        self._ours, self._theirs = socket.socketpair()
        self._ours.setblocking(False)
        self._ours.sendall(framed(setup) + PING)

    async def start(self) -> asyncio.subprocess.Process:
        with self._theirs as theirs:
            return await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", MODULE, str(theirs.fileno())),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.DEVNULL,
                env=worker_variables(),
                pass_fds=(theirs.fileno(),),
            )

    async def watch(self, config: MoversConfig) -> None:
        """Return when the mover has been idle for long. Raises OSError if it ends or hangs."""
        missed = -PINGS_AT_START  # counted, not timed: it may be the daemon that was paused
        while self.load.total() or self._loop.time() - self._used_at < config.idle_s:
            try:
                async with asyncio.timeout(config.timeout_s / (PINGS_MISSED_MAX + 1)):
                    await _readable(self._ours)
            except TimeoutError:
                if (missed := missed + 1) > PINGS_MISSED_MAX:
                    raise TimeoutError(f"it was silent for {config.timeout_s:g} s") from None
                with suppress(BlockingIOError):
                    self._ours.send(PING)
                continue
            if not (said := self._ours.recv(4096)):
                raise ConnectionResetError("it has exited")
            self.load[SERVE] -= said.count(SERVE)
            missed = 0

    def send(self, kind: bytes, descriptors: Sequence[int]) -> None:
        """Hand over an order or a connection. Raises OSError, also if hundreds are waiting."""
        socket.send_fds(self._ours, [kind], descriptors)
        self.load[SERVE if kind in (SERVE, RELAY) else ORDER] += 1
        self._used_at = self._loop.time()

    async def order(
        self, order: Order, descriptors: Sequence[int], loan: _Loan
    ) -> AsyncGenerator[Report, None]:
        ours, theirs = socket.socketpair()
        with ours:
            ours.setblocking(False)
            with theirs:
                lent = loan.descriptors()
                self.send(LEND if lent else ORDER, [theirs.fileno(), *lent, *descriptors])
            try:
                if lent:
                    await _report(ours, self._stuck_s)
                    loan.is_out = True
                async with asyncio.timeout(self._stuck_s):
                    await self._loop.sock_sendall(ours, framed(order))
                report = Report()
                while not report.is_last:
                    report = await _report(ours, LENT_STUCK_S if lent else self._stuck_s)
                    loan.is_out &= not report.is_last
                    yield report
                if report.error:
                    raise OSError(report.error)
            finally:
                self.load[ORDER] -= 1

    def close(self) -> None:
        self._ours.close()
        self._theirs.close()


class _Loan:
    """The connection of a client, if an order has one.

    Attributes:
        is_out: Whether a mover may have used it for more than it has reported.
    """

    def __init__(self, client: asyncio.Transport | None) -> None:
        self.is_out = False
        self._client = client
        self._socket: socket.socket | None = None

    def descriptors(self) -> list[int]:
        """A descriptor that outlasts the transport's own, or none. Raises OSError."""
        if self._client is None:
            return []
        self._socket = copy = self._client.get_extra_info("socket").dup()
        return [copy.fileno()]

    def close(self) -> None:
        """End a connection that is still out; closing alone would leave it open in the mover."""
        if self._client is not None and self._socket is not None:
            with self._socket, suppress(OSError):
                if self.is_out:
                    self._client.abort()
                    self._socket.shutdown(socket.SHUT_RDWR)


async def _readable(connection: socket.socket) -> None:
    """Wait without reading, so that a timeout loses nothing."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connection.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(connection.fileno())


async def _report(connection: socket.socket, timeout_s: float) -> Report:
    async with asyncio.timeout(timeout_s):
        (size,) = LENGTH.unpack(await _receive(connection, LENGTH.size))
        return decode(await _receive(connection, size), Report)


async def _receive(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (piece := await asyncio.get_running_loop().sock_recv(connection, size - len(data))):
            raise ConnectionResetError("the mover has ended")
        data += piece
    return data
