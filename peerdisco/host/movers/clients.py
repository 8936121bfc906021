"""Transfers the body of one HTTP message over a client connection borrowed from the daemon.

The daemon authorizes the request and handles the HTTP protocol. It continues at the exact byte at
which the mover stops, so the mover must count every byte. The mover must also leave the socket in
non-blocking mode, because both processes share that mode.
"""

import os
import select
import time
from collections.abc import Callable, Iterator


class ClientStopped(Exception):
    """Raised when a client disconnects during a transfer, or transfers data too slowly."""


class Client:
    """Wraps a client's non-blocking socket, for uploads and downloads with a timeout.

    Each call of `send` or `receive` must transfer its whole buffer within `timeout_s`.
    """

    def __init__(self, descriptor: int, timeout_s: float) -> None:
        self._descriptor = descriptor
        self._timeout_s = timeout_s

    def receive(self, buffer: memoryview) -> Iterator[int]:
        """Fill the buffer, yielding the number of bytes of each read. Raises ClientStopped."""
        return self._transfer(os.readv, select.POLLIN, buffer)

    def send(self, buffer: memoryview) -> Iterator[int]:
        """Send the buffer, yielding the number of bytes of each write. Raises ClientStopped."""
        return self._transfer(os.writev, select.POLLOUT, buffer)

    def _transfer(
        self, syscall: Callable[[int, list[memoryview]], int], event: int, buffer: memoryview
    ) -> Iterator[int]:
        deadline = time.monotonic() + self._timeout_s
        poll = select.poll()
        poll.register(self._descriptor, event)
        while buffer:
            try:
                count = syscall(self._descriptor, [buffer])
            except BlockingIOError:
                remaining_s = deadline - time.monotonic()
                if remaining_s > 0 and poll.poll(1000 * remaining_s):
                    continue
                count = 0
            except OSError:
                count = 0
            if not count:
                raise ClientStopped
            buffer = buffer[count:]
            yield count
