"""A client's connection that the daemon has lent to a mover, for the body of one HTTP message.

The daemon has authorized the request and does all of HTTP; it goes on at the byte at which the
mover stops. So every byte is counted, and the descriptor's mode, which both share, is left alone.
"""

from __future__ import annotations

import os
import select
import time
from collections.abc import Callable, Iterator


class ClientStopped(Exception):
    """The client is gone, or too slow to be worth a mover."""


class Client:
    """A descriptor that does not block. Each buffer must pass within `timeout_s`."""

    def __init__(self, descriptor: int, timeout_s: float) -> None:
        self._descriptor = descriptor
        self._timeout_s = timeout_s

    def receive(self, buffer: memoryview) -> Iterator[int]:
        """Fill the buffer, and yield each gain. Raises ClientStopped."""
        return self._transfer(os.readv, select.POLLIN, buffer)

    def send(self, buffer: memoryview) -> Iterator[int]:
        """Send the buffer, and yield each gain. Raises ClientStopped."""
        return self._transfer(os.writev, select.POLLOUT, buffer)

    def _transfer(
        self, call: Callable[[int, list[memoryview]], int], event: int, buffer: memoryview
    ) -> Iterator[int]:
        deadline, poll = time.monotonic() + self._timeout_s, select.poll()
        poll.register(self._descriptor, event)
        while buffer:
            try:
                count = call(self._descriptor, [buffer])
            except BlockingIOError:
                if (left_s := deadline - time.monotonic()) > 0 and poll.poll(1000 * left_s):
                    continue
                count = 0
            except OSError:
                count = 0
            if not count:
                raise ClientStopped
            buffer = buffer[count:]
            yield count
