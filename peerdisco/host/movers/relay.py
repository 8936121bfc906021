"""Terminates a client's TLS connection in a data transfer process.

The plaintext is forwarded to the daemon.

`node/api/storage/relays.py` has the daemon's side, and explains how a client requests a relay.
"""

import select
import socket
import ssl
from contextlib import suppress

BUFFER_BYTES = 256 << 10
SILENT_S = 3700.0
"""A connection is closed after this long without traffic. All of the daemon's timeouts are less."""

type Awaited = tuple[socket.socket, int]
"""A socket and the `poll` event that one direction of the relay is waiting for."""


def relay(client: ssl.SSLSocket, daemon: socket.socket) -> None:
    """Forward bytes in both directions between a client's socket and the node's daemon.

    This ends when the daemon closes its socket, or the client stops receiving.
    """
    client.setblocking(False)
    daemon.setblocking(False)
    requests = _Direction(client, daemon)
    responses = _Direction(daemon, client)
    # The end of the requests does not end the relay. A response may still be on its way after the
    # client has finished sending, or after the daemon has refused a body.
    while not responses.is_over:
        active = [direction for direction in (requests, responses) if not direction.is_over]
        results = [direction.advance() for direction in active]
        if requests.is_over:
            with suppress(OSError):
                daemon.shutdown(socket.SHUT_WR)
        awaited = [result for result in results if result is not None]
        are_all_blocked = len(awaited) == len(active)
        if are_all_blocked and not _wait(awaited):
            return


def _wait(awaited: list[Awaited]) -> bool:
    """Wait until any of the (socket, poll event) pairs is ready. Return False after `SILENT_S`."""
    poll = select.poll()
    for end, _ in awaited:
        # Both directions may wait on the same socket, and a second `register` replaces the first.
        poll.register(end, sum({event for other, event in awaited if other is end}))
    return bool(poll.poll(1000 * SILENT_S))


class _Direction:
    """Forwards bytes from one non-blocking socket to another.

    Attributes:
        is_over: True once the source has ended and everything was sent, or the target has failed.
    """

    def __init__(self, source: socket.socket, target: socket.socket) -> None:
        self._source = source
        self._target = target
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self._unsent = self._buffer[:0]
        self._has_ended = False
        self.is_over = False

    def advance(self) -> Awaited | None:
        """Forward at most one buffer of bytes from the source socket to the target socket.

        If a socket would block, this returns that socket and the poll event to wait for. Otherwise
        it returns None.
        """
        if not self._unsent and not self._has_ended:
            awaited = self._fill()
            if awaited and not self._unsent:
                return awaited
        try:
            while self._unsent:
                count = self._target.send(self._unsent)
                self._unsent = self._unsent[count:]
        except BlockingIOError, ssl.SSLWantWriteError:
            return self._target, select.POLLOUT
        except ssl.SSLWantReadError:
            return self._target, select.POLLIN
        except OSError:
            self._has_ended = True
        self.is_over = self._has_ended
        return None

    def _fill(self) -> Awaited | None:
        """Read the available bytes from the source socket into the buffer.

        If the socket would block, this returns the socket and the poll event to wait for.
        """
        size = 0
        try:
            # One read returns at most one TLS record of 16 KiB.
            while size < BUFFER_BYTES and not self._has_ended:
                count = self._source.recv_into(self._buffer[size:])
                size += count
                self._has_ended = not count
        except BlockingIOError, ssl.SSLWantReadError:
            return self._source, select.POLLIN
        except ssl.SSLWantWriteError:
            return self._source, select.POLLOUT
        except OSError:
            self._has_ended = True
        finally:
            self._unsent = self._buffer[:size]
        return None
