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

from peerdisco.addresses import Address

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

    from peerdisco.client.transport.connection import Connection

QUIET_S = 0.5
"""A call that waits for longer has its node's health checked."""
SILENT_S = 3.0
"""A node whose health check stays unanswered for so long has vanished."""
CHECK_AGAIN_S = 2.0
"""A node that is well is asked again after so long, while the call still waits."""


class Vanished(TimeoutError):
    """The node answers neither the call nor the health check, and there are others."""


class HealthCheck:
    """Asks a node whether it is there, again and again, in a thread that ends with the block.

    Args:
        connection: To the node, not yet open.
        leave: Called when the node has vanished; whether there is another node to turn to.
    """

    def __init__(self, connection: Connection, leave: Callable[[], bool]) -> None:
        self._connection = connection
        self._leave = leave
        self._over = threading.Event()
        self._unanswered_since = math.inf

    def __enter__(self) -> Self:
        # A program that is ending starts no threads; its last calls wait for as long as they may.
        with suppress(RuntimeError):
            threading.Thread(target=self._ask, name="peerdisco-health", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()

    def is_call_lost(self) -> bool:
        """Whether the call had better be sent to another node."""
        return time.monotonic() - self._unanswered_since > SILENT_S and self._leave()

    def _ask(self) -> None:
        pause_s = 0.0
        while not self._over.wait(pause_s):
            self._unanswered_since = min(self._unanswered_since, time.monotonic())
            try:
                self._connection.connect()
                if isinstance(self._connection.sock, ssl.SSLSocket):
                    # Its system takes any connection, but only the node itself shakes hands: it is
                    # there, and when it is busy its next step takes time, too.
                    self._unanswered_since = time.monotonic()
                self._connection.exchange("GET", "/healthz", b"", {}, SILENT_S).read()
            except (OSError, HTTPException):
                pause_s = QUIET_S
            else:
                self._unanswered_since = math.inf
                pause_s = CHECK_AGAIN_S
            finally:
                # Nodes limit the number of unauthenticated connections.
                self._connection.close()


Check = Callable[[Address], HealthCheck]
"""Makes the check of the node at an address."""


class WatchedSocket(socket.socket):
    """A socket whose peer may vanish: it waits in short turns, and looks around between them."""

    at_eof = False
    """Whether a read has found that the peer closed the connection."""
    _limit_s = math.inf
    _check: Check | None = None

    def allow(self, limit_s: float, check: Check | None = None) -> None:
        """Wait for the peer for `limit_s` at a time at most, and with a check for less."""
        self._limit_s, self._check = limit_s, check
        self.settimeout(limit_s if check is None else min(limit_s, QUIET_S))

    def recv_into(self, buffer: WriteableBuffer, nbytes: int | None = 0, flags: int = 0) -> int:
        """As always, which is how `http.client` reads."""
        count = self._wait(partial(super().recv_into, buffer, nbytes or 0, flags))
        self.at_eof = not count
        return count

    def send(self, data: ReadableBuffer, flags: int = 0) -> int:
        """As always."""
        return self._wait(partial(super().send, data, flags))

    def sendall(self, data: ReadableBuffer, flags: int = 0) -> None:
        """As always, but the time limit is one for each part that the peer takes."""
        with memoryview(data).cast("B") as view:
            sent = 0
            while sent < len(view):
                sent += self.send(view[sent:], flags)

    def _wait(self, transfer: Callable[[], int]) -> int:
        """The number of bytes that came or went. Raises TimeoutError."""
        try:
            return transfer()
        except TimeoutError:
            if self._check is None or self._limit_s <= QUIET_S:
                raise
        ends = time.monotonic() + self._limit_s - QUIET_S
        numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
        host, port = socket.getnameinfo(self.getpeername(), numeric)  # a name may mean many nodes
        with self._check((host, int(port))) as health:
            while True:
                try:
                    return transfer()
                except TimeoutError:
                    if time.monotonic() >= ends:
                        raise
                if health.is_call_lost():
                    raise Vanished("does not respond")


class WatchedTlsSocket(WatchedSocket, ssl.SSLSocket):
    """The same with TLS."""
