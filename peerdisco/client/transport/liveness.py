"""Detects nodes that disappear without closing their connections.

A machine that loses power or its network sends neither data nor an error. So while a call waits, a
second connection checks the health of the same node, and the call is abandoned if that gets no
response either. Any transferred byte counts as a response, and fast calls cost nothing extra.
"""

from __future__ import annotations

import math
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.client import HTTPException
from typing import TYPE_CHECKING, Self

from peerdisco_common.addresses import Address

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

    from peerdisco.client.transport.connection import Connection

CHECK_AFTER_S = 0.5
"""A call that waits longer than this starts a health check of its node."""
DEAD_AFTER_S = 3.0
"""A node that responds to no health check for this time is considered dead."""
CHECK_INTERVAL_S = 2.0
"""Interval between successful health checks while the call still waits."""


class NodeUnresponsive(TimeoutError):
    """The node responds to neither the call nor the health check, and other nodes are known."""


class HealthCheck:
    """Probes a node repeatedly, in a thread that ends with the `with` block.

    Args:
        connection: To the node, not yet open.
        on_dead: Called when the node is considered dead; returns whether another node is known.
    """

    def __init__(self, connection: Connection, on_dead: Callable[[], bool]) -> None:
        self._connection = connection
        self._on_dead = on_dead
        self._stopped = threading.Event()
        self._silent_since = math.inf

    def __enter__(self) -> Self:
        # No thread can start during interpreter shutdown; calls then wait for their full timeout.
        with suppress(RuntimeError):
            threading.Thread(target=self._probe, name="peerdisco-health", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    def should_fail_over(self) -> bool:
        """Whether the call should fail over to another node."""
        return time.monotonic() - self._silent_since > DEAD_AFTER_S and self._on_dead()

    def _probe(self) -> None:
        pause_s = 0.0
        while not self._stopped.wait(pause_s):
            self._silent_since = min(self._silent_since, time.monotonic())
            try:
                self._connection.connect()
                if isinstance(self._connection.sock, ssl.SSLSocket):
                    # The kernel accepts any connection, but a TLS handshake proves that the node is
                    # alive. If it is busy, its response needs a full timeout again.
                    self._silent_since = time.monotonic()
                self._connection.exchange("GET", "/healthz", b"", {}, DEAD_AFTER_S).read()
            except (OSError, HTTPException):
                pause_s = CHECK_AFTER_S
            else:
                self._silent_since = math.inf
                pause_s = CHECK_INTERVAL_S
            finally:
                # Nodes limit the number of unauthenticated connections.
                self._connection.close()


Check = Callable[[Address], HealthCheck]
"""Creates the health check for the node at an address."""


class WatchedSocket(socket.socket):
    """A socket that blocks in short intervals, and checks its peer's health between them."""

    at_eof = False
    """Whether a read has found that the peer closed the connection."""
    _timeout_s = math.inf
    _check: Check | None = None

    def watch(self, timeout_s: float, check: Check | None = None) -> None:
        """Set the idle timeout; with a `check`, a dead peer is detected sooner."""
        self._timeout_s, self._check = timeout_s, check
        self.settimeout(timeout_s if check is None else min(timeout_s, CHECK_AFTER_S))

    def recv_into(self, buffer: WriteableBuffer, nbytes: int | None = 0, flags: int = 0) -> int:
        """`http.client` does all its reading through this method."""
        count = self._wait(partial(super().recv_into, buffer, nbytes or 0, flags))
        self.at_eof = not count
        return count

    def send(self, data: ReadableBuffer, flags: int = 0) -> int:
        return self._wait(partial(super().send, data, flags))

    def sendall(self, data: ReadableBuffer, flags: int = 0) -> None:
        """Unlike in the base class, the timeout restarts whenever the peer accepts data."""
        with memoryview(data).cast("B") as view:
            sent = 0
            while sent < len(view):
                sent += self.send(view[sent:], flags)

    def _wait(self, transfer: Callable[[], int]) -> int:
        """The number of bytes transferred. Raises TimeoutError."""
        try:
            return transfer()
        except TimeoutError:
            if self._check is None or self._timeout_s <= CHECK_AFTER_S:
                raise
        deadline = time.monotonic() + self._timeout_s - CHECK_AFTER_S
        numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
        host, port = socket.getnameinfo(self.getpeername(), numeric)  # a name may resolve to many
        with self._check((host, int(port))) as health:
            while True:
                try:
                    return transfer()
                except TimeoutError:
                    if time.monotonic() >= deadline:
                        raise
                if health.should_fail_over():
                    raise NodeUnresponsive("does not respond")


class WatchedTlsSocket(WatchedSocket, ssl.SSLSocket):
    """A `WatchedSocket` with TLS."""
