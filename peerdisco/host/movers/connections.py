"""Opens and pools the blocking connections between two nodes' data transfer processes.

A mover connects to the peer port like any node, and requests `/mover`. The daemon there
authenticates it with TLS, and passes the socket to one of its own movers. A TLS session cannot move
to another process, so the two movers then start a new session on the same socket.

In the new session, a request is a list of file ranges, and the response is their raw bytes. Any
error closes the connection.
"""

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from weakref import WeakValueDictionary

from peerdisco.host.movers.messages import Source
from peerdisco_common.codec import LENGTH, decode

REQUEST = b"GET /mover HTTP/1.1\r\nHost: peer\r\n\r\n"
RESPONSE_BYTES_MAX = 4096
MESSAGE_BYTES_MAX = 64 << 20
IDLE_S = 200.0
"""How long an unused connection is kept. Some firewalls forget one after four minutes."""
IDLE_MAX = 128
SHARED_MAX = 4
"""Short transfers from one node take turns on this many connections, which saves handshakes."""
SHORT_S = 0.25
"""A transfer no longer counts as short after this time, so that a slow one holds up no other."""
TURN_S_MAX = 5.0
"""A transfer that has waited this long for its turn opens another connection."""
OPENING_MAX = 2
"""The maximum number of concurrent handshakes with one node. A node allows 50 handshakes from all
movers together, and drops the oldest if there are more."""


class Connections:
    """A thread-safe pool of one data transfer process's connections to other nodes."""

    def __init__(self, context: ssl.SSLContext, timeout_s: float) -> None:
        self._context = context
        self._timeout_s = timeout_s
        self._lock = threading.Lock()
        self._returned = threading.Condition(self._lock)
        self._transfers: dict[object, tuple[Source, float]] = {}
        """The source and the start time of each running transfer."""
        self._opening: WeakValueDictionary[Source, threading.Semaphore] = WeakValueDictionary()
        self._idle: dict[ssl.SSLSocket, tuple[Source, float]] = {}
        """The destination of each idle connection and the time of its last use, oldest first."""

    @contextmanager
    def borrow(self, source: Source) -> Iterator[ssl.SSLSocket]:
        """Provide a connection to a node for the block. Raises OSError if none can be opened.

        The connection returns to the pool afterwards, unless the block raises an exception.
        """
        with self._turn(source):
            connection = self._take_idle(source) or self._open(source)
            with ExitStack() as on_failure:
                yield on_failure.enter_context(connection)
                on_failure.pop_all()
            with self._lock:
                self._idle[connection] = source, time.monotonic()
        self.close_idle()

    @contextmanager
    def _turn(self, source: Source) -> Iterator[None]:
        """Wait while `SHARED_MAX` short transfers from `source` are running."""

        def has_room() -> bool:
            starts = (since for other, since in self._transfers.values() if other == source)
            return sum(time.monotonic() - since < SHORT_S for since in starts) < SHARED_MAX

        transfer = object()
        deadline = time.monotonic() + min(TURN_S_MAX, self._timeout_s / 2)
        with self._returned:
            while not has_room() and time.monotonic() < deadline:
                self._returned.wait(SHORT_S)
            self._transfers[transfer] = source, time.monotonic()
        try:
            yield
        finally:
            with self._returned:
                del self._transfers[transfer]
                self._returned.notify_all()

    def close_idle(self) -> None:
        """Close the connections that have been idle for `IDLE_S`.

        If more than `IDLE_MAX` idle connections remain, the oldest are closed too.
        """
        with self._lock:
            for connection, (_, since) in list(self._idle.items()):
                if len(self._idle) <= IDLE_MAX and time.monotonic() - since < IDLE_S:
                    break
                del self._idle[connection]
                connection.close()

    def _take_idle(self, source: Source) -> ssl.SSLSocket | None:
        with self._lock:
            newest_first = [idle for idle in reversed(self._idle) if self._idle[idle][0] == source]
            for connection in newest_first:
                del self._idle[connection]
                if self._is_open(connection):
                    return connection
                connection.close()
        return None

    def _is_open(self, connection: ssl.SSLSocket) -> bool:
        # A healthy idle connection has nothing to read, so reading from it must ask to wait.
        connection.settimeout(0)
        try:
            connection.recv(1)
        except OSError as error:
            connection.settimeout(self._timeout_s)
            return isinstance(error, ssl.SSLWantReadError)
        return False

    def _open(self, source: Source) -> ssl.SSLSocket:
        with self._lock:
            handshakes = self._opening.setdefault(source, threading.Semaphore(OPENING_MAX))
        if not handshakes.acquire(timeout=self._timeout_s):
            raise TimeoutError("timed out while waiting for the other node to accept a connection")
        try:
            # Another thread may have returned a connection while this thread was waiting.
            return self._take_idle(source) or self._connect(source)
        finally:
            handshakes.release()

    def _connect(self, source: Source) -> ssl.SSLSocket:
        with socket.create_connection((source.host, source.port), self._timeout_s) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self._context.wrap_socket(plain.dup(), server_hostname=source.name) as daemon:
                daemon.sendall(REQUEST)
                response = daemon.recv(RESPONSE_BYTES_MAX)  # it is sent as one TLS record
            if not response.startswith(b"HTTP/1.1 101 "):
                status = response.partition(b"\r")[0].decode(errors="replace")
                raise ConnectionError(
                    f"the other node offers no data transfer process: {status or 'no response'}"
                )
            return self._context.wrap_socket(plain, server_hostname=source.name)


def receive[T](connection: socket.socket, kind: type[T]) -> T:
    """Read one length-prefixed message of type `kind`. Raises OSError or BadMessage."""
    header = memoryview(bytearray(LENGTH.size))
    fill(connection, header)
    (size,) = LENGTH.unpack(header)
    if size > MESSAGE_BYTES_MAX:
        raise OSError(f"a message of {size} bytes is too long")
    body = memoryview(bytearray(size))
    fill(connection, body)
    return decode(bytes(body), kind)


def fill(connection: socket.socket, buffer: memoryview) -> None:
    """Read until the buffer is full. Raises OSError."""
    while buffer:
        count = connection.recv_into(buffer)
        if not count:
            raise ConnectionResetError("the other side closed the connection")
        buffer = buffer[count:]
