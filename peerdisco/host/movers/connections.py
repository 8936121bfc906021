"""Connections between the movers of two nodes, on blocking sockets.

A mover calls the peer port like any node, and asks for `/mover`. The daemon there has then
authenticated it, and passes the socket to a mover of its own. A TLS session cannot change its
process, so the two movers begin a new one. In that, a request is a list of ranges, and its response
is their bytes; whatever goes wrong closes the connection.
"""

from __future__ import annotations

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TypeVar
from weakref import WeakValueDictionary

from peerdisco.host.movers.messages import LENGTH, Source
from peerdisco_common.codec import decode

T = TypeVar("T")

REQUEST = b"GET /mover HTTP/1.1\r\nHost: peer\r\n\r\n"
ACCEPTED = b"HTTP/1.1 101 "
RESPONSE_BYTES_MAX = 4096
MESSAGE_BYTES_MAX = 64 << 20
IDLE_S = 30.0
"""How long an unused connection is kept. The serving side waits twice as long."""
IDLE_MAX = 128
OPENING_MAX = 2
"""Handshakes with one node at a time: it drops the oldest beyond 50, counting all movers."""


class Connections:
    """The connections that one mover has opened, for all its threads."""

    def __init__(self, context: ssl.SSLContext, timeout_s: float) -> None:
        self._context = context
        self._timeout_s = timeout_s
        self._lock = threading.Lock()
        self._opening: WeakValueDictionary[Source, threading.Semaphore] = WeakValueDictionary()
        self._idle: dict[ssl.SSLSocket, tuple[Source, float]] = {}
        """Whom each leads to, and since when it is unused; the oldest first."""

    @contextmanager
    def to(self, source: Source) -> Iterator[ssl.SSLSocket]:
        """Lend a connection, which is kept for later unless the block fails. Raises OSError."""
        with ExitStack() as on_failure:
            yield (connection := on_failure.enter_context(self._take(source) or self._open(source)))
            on_failure.pop_all()
        with self._lock:
            self._idle[connection] = source, time.monotonic()
        self.close_idle()

    def close_idle(self) -> None:
        """Close the connections that are beyond `IDLE_S` or `IDLE_MAX`."""
        with self._lock:
            for connection, (_, since) in list(self._idle.items()):
                if len(self._idle) <= IDLE_MAX and time.monotonic() - since < IDLE_S:
                    break
                del self._idle[connection]
                connection.close()

    def _take(self, source: Source) -> ssl.SSLSocket | None:
        with self._lock:
            for connection in [one for one in reversed(self._idle) if self._idle[one][0] == source]:
                del self._idle[connection]
                if self._is_open(connection):
                    return connection
                connection.close()
        return None

    def _is_open(self, connection: ssl.SSLSocket) -> bool:
        connection.settimeout(0)
        try:
            connection.recv(1)
        except OSError as error:
            connection.settimeout(self._timeout_s)
            return isinstance(error, ssl.SSLWantReadError)
        return False

    def _open(self, source: Source) -> ssl.SSLSocket:
        with self._lock:
            turns = self._opening.setdefault(source, threading.Semaphore(OPENING_MAX))
        if not turns.acquire(timeout=self._timeout_s):
            raise TimeoutError("the node is slow to accept connections")
        try:
            return self._take(source) or self._connect(source)
        finally:
            turns.release()

    def _connect(self, source: Source) -> ssl.SSLSocket:
        with socket.create_connection((source.host, source.port), self._timeout_s) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self._context.wrap_socket(plain.dup(), server_hostname=source.name) as daemon:
                daemon.sendall(REQUEST)
                response = daemon.recv(RESPONSE_BYTES_MAX)  # it is sent as one TLS record
            if not response.startswith(ACCEPTED):
                status = response.partition(b"\r")[0].decode(errors="replace")
                raise ConnectionError(f"the node offers no mover: {status or 'no response'}")
            return self._context.wrap_socket(plain, server_hostname=source.name)


def receive(connection: socket.socket, kind: type[T]) -> T:
    """Read one message. Raises OSError and BadMessage."""
    fill(connection, head := memoryview(bytearray(LENGTH.size)))
    if (size := LENGTH.unpack(head)[0]) > MESSAGE_BYTES_MAX:
        raise OSError(f"a message of {size} bytes is too long")
    fill(connection, body := memoryview(bytearray(size)))
    return decode(bytes(body), kind)


def fill(connection: socket.socket, buffer: memoryview) -> None:
    """Read until the buffer is full. Raises OSError."""
    while buffer:
        if not (count := connection.recv_into(buffer)):
            raise ConnectionResetError("the other side closed the connection")
        buffer = buffer[count:]
