"""The main program of a data transfer process (mover).

It is started as `python -m peerdisco.host.movers.mover DESCRIPTOR`.

A mover runs one thread for each order and for each connection that it serves. It makes no
decisions, and neither creates nor syncs data files. It exits when the daemon closes the control
socket DESCRIPTOR. If an OSError ends the mover, its exit status is the error number.
"""

import os
import signal
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, assert_never

from blake3 import blake3

from peerdisco.host.movers.clients import Client, ClientStopped
from peerdisco.host.movers.connections import IDLE_S, Connections, fill, receive
from peerdisco.host.movers.messages import (
    LEND,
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
)
from peerdisco.host.movers.relay import relay
from peerdisco.host.tls_contexts import create_peer_context
from peerdisco.spec.disk_space import check_space
from peerdisco.spec.shuffle.moves import PIECE_BYTES, FileRange, check_served
from peerdisco_common.codec import BadMessage, encode_frame

REPORT_BYTES = 32 << 20
REPORT_S = 0.5
"""Progress is reported only after this many bytes or seconds, as each report wakes the daemon."""
STALL_S = 30.0
"""How long a client may stall. Another node may stall twice as long."""
SWITCH_S = 0.0002
"""Python's thread switch interval. It is short so that a merge does not starve the transfers, which
need the GIL for every 16 KiB of TLS."""

type Read = Callable[[str, int, memoryview], None]
"""A function that fills a buffer from the file at a path, starting at an offset."""
type Write = Callable[[memoryview], None]
"""A function that consumes the next piece of an order's data, and records the progress."""


class Mover:
    """The main loop of a process that transfers and hashes large files for the node's daemon.

    It receives its commands on the socket `daemon`.
    """

    def __init__(self, daemon: socket.socket) -> None:
        setup = receive(daemon, Setup)
        self._daemon = daemon
        self._root = Path(setup.root)
        self._timeout_s = setup.timeout_s
        keys = setup.authority, setup.chain, self._root
        self._peer_context = create_peer_context(ssl.PROTOCOL_TLS_SERVER, *keys)
        self._peer_context.verify_mode = ssl.CERT_REQUIRED
        self._relay_context = create_peer_context(ssl.PROTOCOL_TLS_SERVER, *keys)
        outgoing_context = create_peer_context(ssl.PROTOCOL_TLS_CLIENT, *keys)
        self._connections = Connections(outgoing_context, setup.timeout_s)

    def run(self) -> None:
        """Execute commands until the daemon disconnects or this process runs out of descriptors.

        Raises ConnectionError if the control socket breaks.
        """
        handlers: dict[bytes, Callable[..., None]] = {SERVE: self._serve, RELAY: self._relay}
        while True:
            kind, descriptors, flags, _ = socket.recv_fds(self._daemon, 1, 3)
            # MSG_CTRUNC means that descriptors were lost. An order must not run without its file.
            if not kind or flags & socket.MSG_CTRUNC:
                return
            if kind == PING:
                self._daemon.sendall(PING)
                self._connections.close_idle()
            else:
                handler = handlers.get(kind, partial(self._run_order, kind))
                threading.Thread(target=handler, args=descriptors, daemon=True).start()

    def _serve(self, descriptor: int) -> None:
        """Send the file ranges that another node's data transfer process requests.

        The requesting process reports any failure.
        """
        with suppress(OSError, BadMessage), socket.socket(fileno=descriptor) as plain:
            plain.settimeout(2 * STALL_S)
            with self._peer_context.wrap_socket(plain, server_side=True) as peer:
                while True:
                    peer.settimeout(IDLE_S + STALL_S)  # The requesting side closes first.
                    ranges = receive(peer, tuple[FileRange, ...])
                    peer.settimeout(2 * STALL_S)
                    self._send_ranges(peer, ranges)
        with suppress(ConnectionError):
            self._daemon.sendall(SERVE)

    def _relay(self, client: int, daemon: int) -> None:
        with (
            suppress(OSError),
            socket.socket(fileno=client) as client_socket,
            socket.socket(fileno=daemon) as daemon_socket,
        ):
            client_socket.settimeout(STALL_S)
            with self._relay_context.wrap_socket(client_socket, server_side=True) as tls_socket:
                relay(tls_socket, daemon_socket)
        with suppress(ConnectionError):
            self._daemon.sendall(SERVE)

    def _send_ranges(self, peer: ssl.SSLSocket, ranges: tuple[FileRange, ...]) -> None:
        buffer = memoryview(bytearray(PIECE_BYTES // 4))  # stays in the processor's cache
        with closing(_FileReader(self._root)) as files:
            for file_range in ranges:
                check_served(file_range[0])
                for piece, _ in _read_pieces(file_range, files.read, buffer):
                    peer.sendall(piece)

    def _run_order(self, kind: bytes, descriptor: int, *attached: int) -> None:
        """Read a transfer request from the socket `descriptor`, run it, and send a final report."""
        with suppress(ConnectionError), socket.socket(fileno=descriptor) as daemon:
            reports = Reports(daemon)
            error = ""
            try:
                with ExitStack() as stack:
                    for attachment in attached:
                        stack.callback(os.close, attachment)
                    if kind == LEND:
                        reports.send()
                    order: Order = receive(daemon, Order)  # type: ignore[arg-type]  # a union
                    self._execute(order, kind, attached, reports)
            except ClientStopped:
                pass  # the daemon continues the transfer, with its own longer timeouts
            except OSError as failure:
                error = str(failure) or type(failure).__name__
            reports.send(is_last=True, error=error)

    def _execute(
        self, order: Order, kind: bytes, attached: Sequence[int], reports: Reports
    ) -> None:
        """Execute one transfer request.

        `attached` contains the descriptors of the client's socket and of the file, in that order.
        Either may be absent.
        """
        match order:
            case Copy() if kind == LEND:
                client = Client(attached[0], self._timeout_s)
                self._copy(order, _make_sender(client, reports), reports)
            case Copy() if not attached:  # the daemon wants only the hashes
                self._copy(order, lambda piece: reports.add(len(piece)), reports)
            case Copy():
                self._copy(order, _make_writer(attached[0], order.offset, reports), reports)
            case Receive():
                client = Client(attached[0], self._timeout_s)
                _receive(order, client, _make_writer(attached[1], order.offset, reports), reports)
            case Fetch():
                write = _make_writer(attached[0], order.offset, reports)
                _fetch(order, self._timeout_s, write, reports)
            case MergeOutputs():
                _merge(order, self._root, _make_writer(attached[0], 0, reports), reports)
            case _:
                assert_never(order)

    def _copy(self, order: Copy, write: Write, reports: Reports) -> None:
        if order.source is None:
            with closing(_FileReader(self._root)) as files:
                _copy(order, files.read, write, reports)
        else:
            with self._connections.borrow(order.source) as peer:
                peer.sendall(encode_frame(order.ranges))
                _copy(order, lambda _path, _offset, buffer: fill(peer, buffer), write, reports)


class Reports:
    """Accumulates the progress of one data transfer, and reports it to the daemon.

    Attributes:
        hashes, rest, places: The values for these fields of the next `Report`.
    """

    def __init__(self, daemon: socket.socket) -> None:
        self._daemon = daemon
        self._size = 0
        self._sent_at = time.monotonic()
        self.hashes = bytearray()
        self.rest = b""
        self.places = b""

    def add(self, size: int) -> None:
        self._size += size

    def send_if_due(self) -> None:
        """Send a progress report if enough bytes or time have passed.

        Call this before transferring each piece of data, not after. The daemon then learns of the
        last piece only from the final report.
        """
        if self._size >= REPORT_BYTES or time.monotonic() - self._sent_at >= REPORT_S:
            self.send()

    def send(self, *, is_last: bool = False, error: str = "") -> None:
        report = Report(
            size=self._size,
            hashes=bytes(self.hashes),
            is_last=is_last,
            error=error,
            rest=self.rest,
            places=self.places,
        )
        self._daemon.sendall(encode_frame(report))
        self._size = 0
        self._sent_at = time.monotonic()
        self.hashes = bytearray()


def _copy(order: Copy, read: Read, write: Write, reports: Reports) -> None:
    """Copy the requested ranges, verifying each range's hash before writing its last piece."""
    buffer = memoryview(bytearray(PIECE_BYTES))
    for number, file_range in enumerate(order.ranges):
        hasher = blake3()
        for piece, is_last in _read_pieces(file_range, read, buffer):
            reports.send_if_due()
            if order.hashes:
                hasher.update(piece)
                if is_last:
                    digest = hasher.digest()
                    if not digest.startswith(order.hashes[number]):
                        path, offset, _ = file_range
                        raise OSError(f"{path} is damaged from byte {offset} on")
                    reports.hashes += digest
            write(piece)


def _receive(order: Receive, client: Client, write: Write, reports: Reports) -> None:
    """Receive an upload, writing and hashing it in whole pieces."""
    buffer = memoryview(bytearray(PIECE_BYTES))
    head = memoryview(order.head)
    for start in range(0, order.size, PIECE_BYTES):
        reports.send_if_due()
        piece = buffer[: order.size - start]
        filled = min(len(head), len(piece))
        piece[:filled] = head[:filled]
        head = head[filled:]
        try:
            for count in client.receive(piece[filled:]):
                filled += count
            write(piece)
        except OSError, ClientStopped:
            # These bytes cannot be read from the client again, so the daemon needs them back.
            reports.rest = b"".join((piece[:filled], head))
            raise
        reports.hashes += blake3(piece).digest()


def _fetch(order: Fetch, timeout_s: float, write: Write, reports: Reports) -> None:
    from peerdisco.host.movers.web import download_range  # most movers never need it

    with closing(download_range(order.wanted, timeout_s)) as pieces:
        for piece in pieces:
            reports.send_if_due()
            write(piece)


def _merge(order: MergeOutputs, root: Path, write: Write, reports: Reports) -> None:
    # At the top of the module, these imports would add a third to each mover's startup time.
    from peerdisco.spec.shuffle.merges import Merge
    from peerdisco.spec.shuffle.output_index import INDEX, digest_of

    merge = Merge(order.members, order.starts)
    for member in order.members:
        reports.send_if_due()
        index = (root / member.directory / INDEX).read_bytes()
        if digest_of(index) != member.digest:
            raise OSError(f"the index in {member.directory} is damaged")
        merge.cut(index)
    if not merge.is_of_use():
        return
    with closing(_FileReader(root)) as files:
        for readers in merge.passes():
            contents = {}
            for number, (path, offset, size) in merge.ranges(readers).items():
                reports.send_if_due()
                buffer = memoryview(bytearray(size))
                files.read(path, offset, buffer)
                contents[number] = offset, bytes(buffer)
            for pieces in merge.steps(readers, contents):
                reports.send_if_due()
                write(memoryview(b"".join(pieces)))
    reports.places = bytes(merge.places)


def _read_pieces(
    file_range: FileRange, read: Read, buffer: memoryview
) -> Iterator[tuple[memoryview, bool]]:
    """Read a byte range of a file, and yield (piece, is_last) for each piece.

    All pieces share `buffer`, so each overwrites the one before.
    """
    path, offset, size = file_range
    # An empty range yields one empty piece, so that it still has a hash.
    for start in range(0, max(size, 1), len(buffer)):
        piece = buffer[: size - start]
        read(path, offset + start, piece)
        yield piece, start + len(piece) == size


def _make_writer(file: int, offset: int, reports: Reports) -> Write:
    """Return a function that writes pieces to a file, starting at `offset`.

    A piece counts as progress only once it is completely written.
    """

    def write(piece: memoryview) -> None:
        nonlocal offset
        check_space(file, len(piece))
        written = 0
        while written < len(piece):
            written += os.pwrite(file, piece[written:], offset + written)
        offset += written
        reports.add(written)

    return write


def _make_sender(client: Client, reports: Reports) -> Write:
    """Return a function that sends pieces to a client. Every sent byte counts as progress."""

    def send(piece: memoryview) -> None:
        for count in client.send(piece):
            reports.add(count)

    return send


class _FileReader:
    """Reads files in the data directory, and keeps the most recent file open."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._path = ""
        self._file: BinaryIO | None = None

    def read(self, path: str, offset: int, buffer: memoryview) -> None:
        if self._file is None or path != self._path:
            self.close()
            self._file = (self._root / path).open("rb", buffering=0)
            self._path = path
        if os.preadv(self._file.fileno(), [buffer], offset) < len(buffer):
            raise OSError(f"{path} is too short")

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the daemon
    sys.setswitchinterval(SWITCH_S)
    status = 0
    daemon = socket.socket(fileno=int(sys.argv[1]))
    try:
        Mover(daemon).run()
    except OSError as error:
        status = error.errno or 0
    os._exit(status)  # threads may be inside OpenSSL, which an orderly exit would tear down
