"""A mover process: `python -m peerdisco.host.movers.mover DESCRIPTOR`.

It has a thread for each order of its daemon and for each connection that it serves. It decides
nothing, creates no file and syncs none, and exits when the daemon's socket closes. If the system
refuses it something, its exit status is that error's number.
"""

from __future__ import annotations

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
    framed,
)
from peerdisco.host.movers.relay import relay
from peerdisco.host.tls_contexts import peer_context
from peerdisco.spec.disk_space import check_space
from peerdisco.spec.moves import PIECE_BYTES, FileRange, check_served
from peerdisco_common.codec import BadMessage

REPORT_BYTES = 32 << 20
REPORT_S = 0.5
"""Progress is reported after that many bytes or that time: each report wakes the daemon."""
SWITCH_S = 0.0002
"""How long a merge keeps the GIL from a transfer, which needs it for each 16 KiB of TLS."""

Read = Callable[[str, int, memoryview], None]
"""Fills a buffer from a path and an offset."""
Write = Callable[[memoryview], None]
"""Takes the next piece of an order, and counts it as done."""


class Mover:
    """Carries out what one daemon sends."""

    def __init__(self, daemon: socket.socket) -> None:
        setup = receive(daemon, Setup)
        self._daemon = daemon
        self._root = Path(setup.root)
        self._timeout_s = setup.timeout_s
        keys = setup.authority, setup.chain, self._root
        self._server = peer_context(ssl.PROTOCOL_TLS_SERVER, *keys)
        self._server.verify_mode = ssl.CERT_REQUIRED
        self._for_clients = peer_context(ssl.PROTOCOL_TLS_SERVER, *keys)
        client = peer_context(ssl.PROTOCOL_TLS_CLIENT, *keys)
        self._connections = Connections(client, setup.timeout_s)

    def run(self) -> None:
        """Work until the daemon is gone, or no descriptor is left. Raises ConnectionError."""
        while True:
            kind, descriptors, flags, _ = socket.recv_fds(self._daemon, 1, 3)
            if not kind or flags & socket.MSG_CTRUNC:  # an order must not run without its file
                return
            if kind == PING:
                self._daemon.sendall(PING)
                self._connections.close_idle()
            else:
                works: dict[bytes, Callable[..., None]] = {SERVE: self._serve, RELAY: self._relay}
                work = works.get(kind, partial(self._carry_out, kind))
                threading.Thread(target=work, args=descriptors, daemon=True).start()

    def _serve(self, descriptor: int) -> None:
        """Send another node's mover the ranges that it asks for. That one reports failures."""
        with suppress(OSError, BadMessage), socket.socket(fileno=descriptor) as plain:
            plain.settimeout(2 * IDLE_S)
            with self._server.wrap_socket(plain, server_side=True) as peer:
                while True:
                    self._send(peer, receive(peer, tuple[FileRange, ...]))
        with suppress(ConnectionError):
            self._daemon.sendall(SERVE)

    def _relay(self, client: int, daemon: int) -> None:
        with (
            suppress(OSError),
            socket.socket(fileno=client) as outer,
            socket.socket(fileno=daemon) as inner,
        ):
            outer.settimeout(IDLE_S)
            with self._for_clients.wrap_socket(outer, server_side=True) as secure:
                relay(secure, inner)
        with suppress(ConnectionError):
            self._daemon.sendall(SERVE)

    def _send(self, peer: ssl.SSLSocket, ranges: tuple[FileRange, ...]) -> None:
        buffer = memoryview(bytearray(PIECE_BYTES // 4))  # stays in the processor's cache
        with closing(_Files(self._root)) as files:
            for one in ranges:
                check_served(one[0])
                for piece, _ in _pieces(one, files.read, buffer):
                    peer.sendall(piece)

    def _carry_out(self, kind: bytes, descriptor: int, *others: int) -> None:
        with suppress(ConnectionError), socket.socket(fileno=descriptor) as daemon:
            reports, error = Reports(daemon), ""
            try:
                with ExitStack() as stack:
                    for other in others:
                        stack.callback(os.close, other)
                    if kind == LEND:
                        reports.send()
                    self._obey(receive(daemon, Order), kind, others, reports)  # type: ignore[arg-type]  # a union
            except ClientStopped:
                pass  # no failure of ours; the daemon has more patience, and its own limits
            except OSError as failure:
                error = str(failure) or type(failure).__name__
            reports.send(is_last=True, error=error)

    def _obey(self, order: Order, kind: bytes, others: Sequence[int], reports: Reports) -> None:
        """`others` are the client's connection if the order has one, and its file if it has one."""
        match order:
            case Copy() if kind == LEND:
                self._copy(order, _sender(Client(others[0], self._timeout_s), reports), reports)
            case Copy() if not others:
                self._copy(order, lambda piece: reports.add(len(piece)), reports)
            case Copy():
                self._copy(order, _writer(others[0], order.offset, reports), reports)
            case Receive():
                client = Client(others[0], self._timeout_s)
                _receive(order, client, _writer(others[1], order.offset, reports), reports)
            case Fetch():
                _fetch(order, self._timeout_s, _writer(others[0], order.offset, reports), reports)
            case MergeOutputs():
                _merge(order, self._root, _writer(others[0], 0, reports), reports)
            case _:
                assert_never(order)

    def _copy(self, order: Copy, write: Write, reports: Reports) -> None:
        if order.source is None:
            with closing(_Files(self._root)) as files:
                _copy(order, files.read, write, reports)
        else:
            with self._connections.to(order.source) as peer:
                peer.sendall(framed(order.ranges))
                _copy(order, lambda _path, _offset, buffer: fill(peer, buffer), write, reports)


class Reports:
    """Tells the daemon how far an order is.

    Attributes:
        hashes, rest, places: Those of the next `Report`.
    """

    def __init__(self, daemon: socket.socket) -> None:
        self._daemon = daemon
        self._size = 0
        self._sent_at = time.monotonic()
        self.hashes = bytearray()
        self.rest = self.places = b""

    def add(self, size: int) -> None:
        self._size += size

    def send_if_due(self) -> None:
        """Call before a piece, so that the last one is reported only with the order's end."""
        if self._size >= REPORT_BYTES or time.monotonic() - self._sent_at >= REPORT_S:
            self.send()

    def send(self, *, is_last: bool = False, error: str = "") -> None:
        report = Report(self._size, bytes(self.hashes), is_last, error, self.rest, self.places)
        self._daemon.sendall(framed(report))
        self._size, self._sent_at, self.hashes = 0, time.monotonic(), bytearray()


def _copy(order: Copy, read: Read, write: Write, reports: Reports) -> None:
    """Read, check and write the ranges."""
    buffer = memoryview(bytearray(PIECE_BYTES))
    for number, one in enumerate(order.ranges):
        hasher = blake3()
        for piece, is_last in _pieces(one, read, buffer):
            reports.send_if_due()
            if order.hashes:
                hasher.update(piece)
                if is_last:
                    if not (digest := hasher.digest()).startswith(order.hashes[number]):
                        raise OSError(f"{one[0]} is damaged from byte {one[1]} on")
                    reports.hashes += digest
            write(piece)


def _receive(order: Receive, client: Client, write: Write, reports: Reports) -> None:
    """Write and hash whole pieces. Whatever fails, no byte that was taken is lost."""
    buffer, head = memoryview(bytearray(PIECE_BYTES)), memoryview(order.head)
    for start in range(0, order.size, PIECE_BYTES):
        reports.send_if_due()
        piece = buffer[: order.size - start]
        filled = min(len(head), len(piece))
        piece[:filled], head = head[:filled], head[filled:]
        try:
            for count in client.receive(piece[filled:]):
                filled += count
            write(piece)
        except (OSError, ClientStopped):
            reports.rest = b"".join((piece[:filled], head))
            raise
        reports.hashes += blake3(piece).digest()


def _fetch(order: Fetch, timeout_s: float, write: Write, reports: Reports) -> None:
    from peerdisco.host.movers.web import pieces_of  # most movers never need it

    with closing(pieces_of(order.wanted, timeout_s)) as pieces:
        for piece in pieces:
            reports.send_if_due()
            write(piece)


def _merge(order: MergeOutputs, root: Path, write: Write, reports: Reports) -> None:
    from peerdisco.spec.merges import Merge  # these would add a third to the start of each mover
    from peerdisco.spec.output_index import INDEX, digest_of

    merge = Merge(order.members, order.starts)
    for member in order.members:
        reports.send_if_due()
        if digest_of(index := (root / member.directory / INDEX).read_bytes()) != member.digest:
            raise OSError(f"the index in {member.directory} is damaged")
        merge.cut(index)
    if not merge.is_of_use():
        return
    with closing(_Files(root)) as files:
        for readers in merge.passes():
            read = {}
            for number, (path, offset, size) in merge.ranges(readers).items():
                reports.send_if_due()
                files.read(path, offset, data := memoryview(bytearray(size)))
                read[number] = offset, bytes(data)
            for pieces in merge.steps(readers, read):
                reports.send_if_due()
                write(memoryview(b"".join(pieces)))
    reports.places = bytes(merge.places)


def _pieces(one: FileRange, read: Read, buffer: memoryview) -> Iterator[tuple[memoryview, bool]]:
    """Read a range into the buffer piece by piece; yield each, and whether it is the last."""
    path, offset, size = one
    for start in range(0, max(size, 1), len(buffer)):
        piece = buffer[: size - start]
        read(path, offset + start, piece)
        yield piece, start + len(piece) == size


def _writer(file: int, offset: int, reports: Reports) -> Write:
    """Writes pieces to a file from an offset on; each counts once all of it is there."""

    def write(piece: memoryview) -> None:
        nonlocal offset
        check_space(file, len(piece))
        done = 0
        while done < len(piece):
            done += os.pwrite(file, piece[done:], offset + done)
        offset += done
        reports.add(done)

    return write


def _sender(client: Client, reports: Reports) -> Write:
    """Sends pieces to a client; each byte counts at once."""

    def send(piece: memoryview) -> None:
        for count in client.send(piece):
            reports.add(count)

    return send


class _Files:
    """Reads files of the data directory, and keeps the latest one open."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._path = ""
        self._file: BinaryIO | None = None

    def read(self, path: str, offset: int, buffer: memoryview) -> None:
        if self._file is None or path != self._path:
            self.close()
            self._path, self._file = path, (self._root / path).open("rb", buffering=0)
        if os.preadv(self._file.fileno(), [buffer], offset) < len(buffer):
            raise OSError(f"{path} is too short")

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the daemon
    sys.setswitchinterval(SWITCH_S)
    status, daemon = 0, socket.socket(fileno=int(sys.argv[1]))
    try:
        Mover(daemon).run()
    except OSError as error:
        status = error.errno or 0
    os._exit(status)  # threads may be inside OpenSSL, which an orderly exit would tear down
