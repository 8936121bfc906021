"""A mover process: `python -m peerdisco.host.movers.mover DESCRIPTOR`.

It has a thread for each order of its daemon and for each connection from another node. It decides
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
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import BinaryIO

from blake3 import blake3

from peerdisco.host.movers.connections import IDLE_S, Connections, fill, receive
from peerdisco.host.movers.messages import PING, SERVE, Order, Report, Setup, framed
from peerdisco.host.tls_contexts import peer_context
from peerdisco.spec.disk_space import check_space
from peerdisco.spec.moves import PIECE_BYTES, FileRange, check_served
from peerdisco_common.codec import BadMessage

REPORT_BYTES = 32 << 20
REPORT_S = 0.5
"""Progress is reported after that many bytes or that time: each report wakes the daemon."""

Read = Callable[[str, int, memoryview], None]
"""Fills a buffer from a path and an offset."""


class Mover:
    """Carries out what one daemon sends."""

    def __init__(self, daemon: socket.socket) -> None:
        setup = receive(daemon, Setup)
        self._daemon = daemon
        self._root = Path(setup.root)
        keys = setup.authority, setup.chain, self._root
        self._server = peer_context(ssl.PROTOCOL_TLS_SERVER, *keys)
        self._server.verify_mode = ssl.CERT_REQUIRED
        client = peer_context(ssl.PROTOCOL_TLS_CLIENT, *keys)
        self._connections = Connections(client, setup.timeout_s)

    def run(self) -> None:
        """Work until the daemon is gone, or no descriptor is left. Raises ConnectionError."""
        while True:
            kind, descriptors, flags, _ = socket.recv_fds(self._daemon, 1, 2)
            if not kind or flags & socket.MSG_CTRUNC:  # an order must not run without its file
                return
            if kind == PING:
                self._daemon.sendall(PING)
                self._connections.close_idle()
            else:
                work = self._serve if kind == SERVE else self._carry_out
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

    def _send(self, peer: ssl.SSLSocket, ranges: tuple[FileRange, ...]) -> None:
        buffer = memoryview(bytearray(PIECE_BYTES // 4))  # stays in the processor's cache
        with closing(_Files(self._root)) as files:
            for one in ranges:
                check_served(one[0])
                for piece, _ in _pieces(one, files.read, buffer):
                    peer.sendall(piece)

    def _carry_out(self, descriptor: int, file: int | None = None) -> None:
        with suppress(ConnectionError), socket.socket(fileno=descriptor) as daemon:
            try:
                last = self._obey(receive(daemon, Order), file, daemon)
            except OSError as error:
                last = Report(error=str(error) or type(error).__name__)
            finally:
                if file is not None:
                    os.close(file)
            daemon.sendall(framed(last))

    def _obey(self, order: Order, file: int | None, daemon: socket.socket) -> Report:
        with ExitStack() as stack:
            if order.source is None:
                files = stack.enter_context(closing(_Files(self._root)))
                return _copy(order, files.read, file, daemon)
            peer = stack.enter_context(self._connections.to(order.source))
            peer.sendall(framed(order.ranges))
            return _copy(order, lambda _path, _offset, buffer: fill(peer, buffer), file, daemon)


def _copy(order: Order, read: Read, file: int | None, daemon: socket.socket) -> Report:
    """Read, check and write the ranges; send all reports but the last, which is returned."""
    buffer, hashes = memoryview(bytearray(PIECE_BYTES)), bytearray()
    done, reported, reported_at = 0, 0, time.monotonic()
    for number, one in enumerate(order.ranges):
        hasher = blake3()
        for piece, is_last in _pieces(one, read, buffer):
            if order.hashes:
                hasher.update(piece)
                if is_last:
                    hashes += (digest := hasher.digest())
                    if not digest.startswith(order.hashes[number]):
                        raise OSError(f"{one[0]} is damaged from byte {one[1]} on")
            if done - reported >= REPORT_BYTES or time.monotonic() - reported_at >= REPORT_S:
                daemon.sendall(framed(Report(done - reported, bytes(hashes))))
                reported, reported_at, hashes = done, time.monotonic(), bytearray()
            if file is not None:
                _write(file, order.offset + done, piece)
            done += len(piece)
    return Report(done - reported, bytes(hashes), is_last=True)


def _pieces(one: FileRange, read: Read, buffer: memoryview) -> Iterator[tuple[memoryview, bool]]:
    """Read a range into the buffer piece by piece; yield each, and whether it is the last."""
    path, offset, size = one
    for start in range(0, max(size, 1), len(buffer)):
        piece = buffer[: size - start]
        read(path, offset + start, piece)
        yield piece, start + len(piece) == size


def _write(file: int, offset: int, piece: memoryview) -> None:
    check_space(file, len(piece))
    while piece:
        count = os.pwrite(file, piece, offset)
        piece, offset = piece[count:], offset + count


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
    status, daemon = 0, socket.socket(fileno=int(sys.argv[1]))
    try:
        Mover(daemon).run()
    except OSError as error:
        status = error.errno or 0
    os._exit(status)  # threads may be inside OpenSSL, which an orderly exit would tear down
