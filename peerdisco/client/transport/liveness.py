"""Detects nodes that disappear without closing their connections.

A machine that loses power or its network sends neither data nor an error. So while a request waits,
a second connection checks the health of the same node, and the request is abandoned if that check
gets no response either. Any transferred byte counts as a response, and fast requests cost nothing
extra. This module contains the socket that waits, and `connection.py` contains the `HealthCheck`.
"""

import math
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING

from peerdisco_common.addresses import Address

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

CHECK_AFTER_S = 0.5
"""A call that waits longer than this starts a health check of its node."""
DEAD_AFTER_S = 3.0
"""A node that responds to no health check for this time is considered dead."""


class NodeUnresponsive(TimeoutError):
    """The node responds to neither the call nor the health check, and other nodes are known."""


Check = Callable[[Address], AbstractContextManager[Callable[[], bool]]]
"""Starts a node's `HealthCheck`, whose context value returns True when it is time to fail over."""


class WatchedSocket(socket.socket):
    """A socket that blocks in short intervals, and checks its peer's health between them.

    gevent replaces the base class, so no name here may be one that its sockets use, like `_wait`.
    """

    at_eof = False
    """Whether a read has found that the peer closed the connection."""
    _timeout_s = math.inf
    _check: Check | None = None

    def watch(self, timeout_s: float, check: Check | None = None) -> None:
        """Set the idle timeout; with a `check`, a dead peer is detected sooner."""
        self._timeout_s = timeout_s
        self._check = check
        self.settimeout(timeout_s if check is None else min(timeout_s, CHECK_AFTER_S))

    def recv_into(self, buffer: WriteableBuffer, nbytes: int | None = 0, flags: int = 0) -> int:
        """Receive with health checks; `http.client` does all its reading through this method."""
        nbytes = nbytes or memoryview(buffer).nbytes  # gevent's TLS socket takes 0 literally.
        count = self._transfer_watched(partial(super().recv_into, buffer, nbytes, flags))
        self.at_eof = not count
        return count

    def send(self, data: ReadableBuffer, flags: int = 0) -> int:
        return self._transfer_watched(partial(super().send, data, flags))

    def sendall(self, data: ReadableBuffer, flags: int = 0) -> None:
        """Send all data.

        Unlike in the base class, the timeout restarts whenever data is accepted.
        """
        with memoryview(data).cast("B") as view:
            sent = 0
            while sent < len(view):
                sent += self.send(view[sent:], flags)

    def _transfer_watched(self, transfer: Callable[[], int]) -> int:
        """Run a transfer, checking the node's health while it blocks. Raises TimeoutError."""
        try:
            return transfer()
        except TimeoutError:
            if self._check is None or self._timeout_s <= CHECK_AFTER_S:
                raise
        deadline = time.monotonic() + self._timeout_s - CHECK_AFTER_S
        numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
        # A name may have many addresses.
        host, port = socket.getnameinfo(self.getpeername(), numeric)
        with self._check((host, int(port))) as should_fail_over:
            while True:
                try:
                    return transfer()
                except TimeoutError:
                    if time.monotonic() >= deadline:
                        raise
                if should_fail_over():
                    raise NodeUnresponsive("does not respond")


class WatchedTlsSocket(WatchedSocket, ssl.SSLSocket):
    """A `WatchedSocket` with TLS."""
