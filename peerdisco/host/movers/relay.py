"""A mover does the TLS of a client's connection, and the daemon gets a plain one in its place.

The daemon's side, and how a client asks for this, is in `api/storage/relays.py`.
"""

from __future__ import annotations

import select
import socket
import ssl
from contextlib import suppress

BUFFER_BYTES = 256 << 10
SILENT_S = 3700.0
"""A connection on which nothing passes is closed; the daemon's own limits are all shorter."""

Awaited = tuple[socket.socket, int]
"""A socket, and the event of `poll` without which a direction cannot go on."""


def relay(client: ssl.SSLSocket, daemon: socket.socket) -> None:
    """Pass bytes both ways, until the daemon has closed its side or the client takes no more."""
    client.setblocking(False)
    daemon.setblocking(False)
    requests, responses = _Direction(client, daemon), _Direction(daemon, client)
    while not responses.is_over:
        # After the client's end, or a refusal of its body, a response may still be on its way.
        awaited = [one.advance() for one in (requests, responses) if not one.is_over]
        if requests.is_over:
            with suppress(OSError):
                daemon.shutdown(socket.SHUT_WR)
        if None not in awaited and not _wait([one for one in awaited if one is not None]):
            return


def _wait(awaited: list[Awaited]) -> bool:
    poll = select.poll()
    for end, _ in awaited:
        poll.register(end, sum({event for other, event in awaited if other is end}))
    return bool(poll.poll(1000 * SILENT_S))


class _Direction:
    """The bytes from one socket to another; neither blocks."""

    def __init__(self, source: socket.socket, target: socket.socket) -> None:
        self._source = source
        self._target = target
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self._held = self._buffer[:0]
        self._has_ended = False
        self.is_over = False

    def advance(self) -> Awaited | None:
        """Pass on one buffer at most, and return what to wait for, if anything."""
        if not (self._held or self._has_ended) and (awaited := self._fill()) and not self._held:
            return awaited
        try:
            while self._held:
                self._held = self._held[self._target.send(self._held) :]
        except (BlockingIOError, ssl.SSLWantWriteError):
            return self._target, select.POLLOUT
        except ssl.SSLWantReadError:
            return self._target, select.POLLIN
        except OSError:
            self._has_ended = True
        self.is_over = self._has_ended
        return None

    def _fill(self) -> Awaited | None:
        """Take what has arrived; TLS gives it in records of 16 KiB."""
        size = 0
        try:
            while size < BUFFER_BYTES and not self._has_ended:
                size += (count := self._source.recv_into(self._buffer[size:]))
                self._has_ended = not count
        except (BlockingIOError, ssl.SSLWantReadError):
            return self._source, select.POLLIN
        except ssl.SSLWantWriteError:
            return self._source, select.POLLOUT
        except OSError:
            self._has_ended = True
        finally:
            self._held = self._buffer[:size]
        return None
