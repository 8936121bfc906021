"""The daemon's pool of data transfer processes (movers).

The pool grows with the load, and stops processes that are idle or hung.
"""

import asyncio
import logging
import os
import signal
import socket
import sys
import zlib
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco.host.movers.messages import (
    LEND,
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
)
from peerdisco.host.processes.variables import worker_variables
from peerdisco.host.socket_pairs import connect_to_child
from peerdisco.host.storage.disk import HostWriter
from peerdisco.host.tls import MutualTls
from peerdisco.machine import FileWriter, PeerPort
from peerdisco.security.certificates import host_name
from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.spec.shuffle.moves import FileRange, MoversConfig, WebRange, Written
from peerdisco_common.background import Spawn, background
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import LENGTH, BadMessage, decode, encode_frame

logger = logging.getLogger(__name__)

MODULE = "peerdisco.host.movers.mover"
BUSY = {ORDER: 2, SERVE: 6}
"""A mover counts as busy with this many orders, or this many served connections, since its threads
then compete for the GIL. Connections count less because most of them are idle."""
RESTART_S = 1.0
"""After a mover fails, no mover starts for this long. The delay doubles until an order succeeds."""
RESTART_S_MAX = 60.0
LENT_STUCK_S = 300.0
"""How long an order that uses a client's connection may stall, for example on a slow disk. This is
generous, because giving up aborts the connection."""
PINGS_MISSED_MAX = 2
PINGS_AT_START = 10
"""The number of additional pings that a mover may miss while it starts."""
HOLDS_SENT_DESCRIPTORS = sys.platform == "darwin"
"""macOS may break a socket that its sender closes before the other process has received it."""


class HostMovers:
    """Starts and manages a real node's movers (data transfer processes). Implements `Movers`.

    Args:
        pids: A set that this object keeps filled with the IDs of the running mover processes.
    """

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
    ) -> AsyncGenerator[int]:
        client = target if isinstance(target, asyncio.Transport) else None
        file = None if isinstance(target, asyncio.Transport) else target

        def make_order(offset: int) -> Copy:
            return Copy(
                ranges=tuple(ranges), hashes=tuple(hashes), source=self._source(node), offset=offset
            )

        async with aclosing(self._order(node, make_order, file, client)) as reports:
            async for report in reports:
                if file is not None:
                    await file.skip(report.size)
                yield report.size

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        # Every hash starts with the empty prefix, so the ranges are hashed but not verified.
        order = Copy(ranges=tuple(ranges), hashes=(b"",) * len(ranges))
        async with aclosing(self._order(self._peers.me, lambda _: order)) as reports:
            return b"".join([report.hashes async for report in reports])

    async def receive(
        self, client: asyncio.Transport, head: bytes, size: int, file: FileWriter
    ) -> AsyncGenerator[Written | bytes]:
        rest = head  # if no report arrives, the caller still has to write all of `head`
        make_order = partial(Receive, head, size)
        async with aclosing(self._order(self._peers.me, make_order, file, client)) as reports:
            async for report in reports:
                rest = report.rest
                if report.size:
                    yield report.size, report.hashes
        if rest:
            yield rest

    async def fetch(self, wanted: WebRange, file: FileWriter) -> AsyncGenerator[int]:
        async with aclosing(self._order(self._peers.me, partial(Fetch, wanted), file)) as reports:
            async for report in reports:
                await file.skip(report.size)
                yield report.size

    async def merge(
        self, members: Sequence[Member], starts: Sequence[int], file: FileWriter
    ) -> bytes | None:
        order = MergeOutputs(members=tuple(members), starts=tuple(starts))
        last = Report()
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
        make_order: Callable[[int], Order],
        file: FileWriter | None = None,
        client: asyncio.Transport | None = None,
    ) -> AsyncGenerator[Report]:
        """Run a transfer in a mover (data transfer process), and yield its progress reports.

        After a failure, the reports simply end. `make_order` builds the request from the file's
        current offset. Raises ConnectionResetError if the mover is lost while it uses the client's
        connection.
        """
        assert isinstance(file, HostWriter | None)
        with closing(_Loan(client)) as loan:
            try:
                descriptors = [file.fileno()] if file else []
                order = make_order(file.tell() if file else 0)
                mover = self._choose(ORDER, node)
                async with aclosing(mover.order(order, descriptors, loan)) as reports:
                    async for report in reports:
                        yield report
                self._backoff.reset()
            except (OSError, BadMessage) as error:
                reason = str(error) or "no progress"
                logger.info("event=move_failed source=%s error=%s", node, reason)
            if loan.is_out:
                raise ConnectionResetError("a data transfer process ended during the transfer")

    def _source(self, node: str) -> Source | None:
        if node == self._peers.me:
            return None
        address = self._peers.address_of(node)
        if address is None:
            raise ConnectionError(f"unknown address of node {node}")
        return Source(*address, host_name(node))

    def _choose(self, kind: bytes, node: str) -> _Process:
        """Return a lightly loaded mover (data transfer process) for a transfer with `node`.

        A new mover is started if all are busy. Raises OSError if no mover is running and none may
        be started.
        """
        busy_load = BUSY[kind]
        least_load = min((mover.load[kind] for mover in self._movers), default=busy_load)
        is_needed = least_load >= busy_load and len(self._movers) < self._count_max
        can_start = asyncio.get_running_loop().time() >= self._may_start_at
        if is_needed and can_start and self._spawn:
            return self._start_mover(self._spawn)
        if not self._movers:
            raise OSError("no data transfer process is running")
        # Prefer the same mover for the same node, because it has open connections to that node.
        preferred = zlib.crc32(node.encode()) % len(self._movers)
        candidates = self._movers[preferred:] + self._movers[:preferred]
        lowest_tier = least_load // busy_load
        return next(mover for mover in candidates if mover.load[kind] // busy_load == lowest_tier)

    def _start_mover(self, spawn: Spawn) -> _Process:
        security = self._peers.security
        assert isinstance(security, MutualTls)
        authority, chain = security.keys()
        setup = Setup(
            root=str(self._root), authority=authority, chain=chain, timeout_s=self._config.timeout_s
        )
        mover = _Process(setup)
        self._movers.append(mover)
        spawn(self._supervise(mover)).add_done_callback(lambda _: self._drop(mover))
        return mover

    async def _supervise(self, mover: _Process) -> None:
        """Run a data transfer process, and kill it once it has been idle too long or has failed.

        Its unfinished transfers end with it.
        """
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
                    # `process.kill` might reap an exited process, and lose its exit status.
                    if process.returncode is None:
                        os.kill(process.pid, signal.SIGKILL)
                with suppress(TimeoutError):  # a hanging disk keeps a process from ending
                    async with asyncio.timeout(self._config.timeout_s):
                        await process.wait()
        except OSError as error:
            status = process.returncode if process else None
            # A mover exits with the number of its OSError. Python uses 1 for other exceptions.
            reason = os.strerror(status) if status and status > 1 else error
            logger.warning("event=mover_lost status=%s error=%s", status, reason)
            self._may_start_at = asyncio.get_running_loop().time() + self._backoff.next()

    def _drop(self, mover: _Process) -> None:
        if mover in self._movers:
            self._movers.remove(mover)
            mover.close()


class _Process:
    """The daemon's handle on one data transfer process.

    Commands may be sent before the process has started. They wait in the control socket.

    Attributes:
        load: The number of running transfers (key `ORDER`) and served connections (key `SERVE`).
    """

    def __init__(self, setup: Setup) -> None:
        self.load: Counter[bytes] = Counter()
        self._loop = asyncio.get_running_loop()
        self._used_at = self._loop.time()
        self._stuck_s = 2 * setup.timeout_s
        """The timeout for an order that hangs on a disk, while its mover still answers pings."""
        self._ours, self._theirs = connect_to_child()
        self._ours.setblocking(False)
        self._ours.sendall(encode_frame(setup))
        self._sent = ExitStack()
        """Holds duplicates of the descriptors that were sent since the last ping."""
        self._pings: deque[ExitStack] = deque()
        """The duplicates that each unanswered ping releases. The socket's buffer limits this."""
        self._ping()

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
        """Ping the data transfer process, and return once it has been idle for `idle_s`.

        Raises OSError if the process exits or stops responding.
        """
        # Missed pings are counted instead of timed, because the daemon itself may have been paused.
        missed_pings = -PINGS_AT_START
        while self.load.total() or self._loop.time() - self._used_at < config.idle_s:
            try:
                async with asyncio.timeout(config.timeout_s / (PINGS_MISSED_MAX + 1)):
                    await _wait_until_readable(self._ours)
            except TimeoutError:
                missed_pings += 1
                if missed_pings > PINGS_MISSED_MAX:
                    raise TimeoutError(
                        f"the data transfer process did not respond for {config.timeout_s:g} s"
                    ) from None
                self._ping()
                continue
            replies = self._ours.recv(4096)
            if not replies:
                raise ConnectionResetError("it has exited")
            self.load[SERVE] -= replies.count(SERVE)
            for _ in range(replies.count(PING)):
                self._pings.popleft().close()
            missed_pings = 0

    def _ping(self) -> None:
        """Send a ping, whose reply shows that the process has received all earlier commands."""
        with suppress(BlockingIOError):
            self._ours.send(PING)
            self._pings.append(self._sent.pop_all())

    def send(self, kind: bytes, descriptors: Sequence[int]) -> None:
        """Send a command with file descriptors to the data transfer process.

        Raises OSError if the process has exited, or has too many unread commands.
        """
        socket.send_fds(self._ours, [kind], descriptors)
        if HOLDS_SENT_DESCRIPTORS:
            with suppress(OSError):  # The command has been sent, so the caller must not repeat it.
                for descriptor in descriptors:
                    self._sent.callback(os.close, os.dup(descriptor))
                self._ping()
        self.load[SERVE if kind in (SERVE, RELAY) else ORDER] += 1
        self._used_at = self._loop.time()

    async def order(
        self, order: Order, descriptors: Sequence[int], loan: _Loan
    ) -> AsyncGenerator[Report]:
        """Send a transfer request to the process, and yield its progress reports.

        Raises OSError if the process fails or stalls.
        """
        ours, theirs = connect_to_child()
        with ours:
            ours.setblocking(False)
            with theirs:
                lent = loan.descriptors()
                self.send(LEND if lent else ORDER, [theirs.fileno(), *lent, *descriptors])
            try:
                if lent:
                    # Until the order is sent, the mover cannot touch the client's connection.
                    await _receive_report(ours, self._stuck_s)
                    loan.is_out = True
                async with asyncio.timeout(self._stuck_s):
                    await self._loop.sock_sendall(ours, encode_frame(order))
                report = Report()
                while not report.is_last:
                    report = await _receive_report(ours, LENT_STUCK_S if lent else self._stuck_s)
                    if report.is_last:
                        loan.is_out = False
                    yield report
                if report.error:
                    raise OSError(report.error)
            finally:
                self.load[ORDER] -= 1

    def close(self) -> None:
        self._ours.close()
        self._theirs.close()
        for duplicates in (self._sent, *self._pings):
            duplicates.close()


class _Loan:
    """Tracks a client's connection while a data transfer process is using it.

    If `client` is None, this class does nothing.

    Attributes:
        is_out: True while that process may have transferred more bytes than it has reported.
    """

    def __init__(self, client: asyncio.Transport | None) -> None:
        self.is_out = False
        self._client = client
        self._socket: socket.socket | None = None

    def descriptors(self) -> list[int]:
        """Return a list with a duplicate of the client's descriptor, or [] without a client.

        The duplicate stays valid even if the transport closes. Raises OSError.
        """
        if self._client is None:
            return []
        duplicate = self._client.get_extra_info("socket").dup()
        self._socket = duplicate
        return [duplicate.fileno()]

    def close(self) -> None:
        """Close our duplicate of the client's socket, and abort any unfinished transfer on it.

        To abort, the socket is shut down. Closing it would not suffice, because the data transfer
        process has its own descriptor.
        """
        if self._client is not None and self._socket is not None:
            with self._socket, suppress(OSError):
                if self.is_out:
                    self._client.abort()
                    self._socket.shutdown(socket.SHUT_RDWR)


async def _wait_until_readable(connection: socket.socket) -> None:
    """Wait for data without reading it, so that a timeout cannot lose any bytes."""
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    loop.add_reader(connection.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(connection.fileno())


async def _receive_report(connection: socket.socket, timeout_s: float) -> Report:
    async with asyncio.timeout(timeout_s):
        (size,) = LENGTH.unpack(await _receive_exactly(connection, LENGTH.size))
        return decode(await _receive_exactly(connection, size), Report)


async def _receive_exactly(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        piece = await asyncio.get_running_loop().sock_recv(connection, size - len(data))
        if not piece:
            raise ConnectionResetError("the data transfer process has ended")
        data += piece
    return data
