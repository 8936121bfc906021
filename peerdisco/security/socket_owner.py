"""Finds the user at the other end of a local connection, on Linux.

`sock_diag(7)` finds the client's socket by its two addresses. That takes some 50 microseconds
however many connections there are; with 20,000 of them, /proc/net/tcp takes 100 milliseconds.
"""

import contextlib
import functools
import os
import socket
import struct
import sys
from collections.abc import Callable
from pathlib import Path

from peerdisco.config import LOOPBACK
from peerdisco_common.addresses import Address

_SOCK_DIAG = 4
_BY_FAMILY = 20
_REQUEST = 1
_ALL_STATES = 0xFFFFFFFF
_HEADER = struct.Struct("=IHHII")
"""Length, type, flags, number and sender of a netlink message."""
_DIAG_REQUEST = struct.Struct("=BBxxI")
"""The start of a sock_diag request: family, protocol and states."""
_SOCKET_ID = struct.Struct("!HH16s16s12s")
"""A socket's id for sock_diag: ports and addresses, its own first; an interface; a cookie."""
_ANY = bytes(4) + b"\xff" * 8
_DIAG_RESPONSE = struct.Struct("=BBxx48x12xII")
"""A sock_diag response: family, state, user and inode."""
_ESTABLISHED = 1
_EVERYBODY = ["0", "0", "4294967295"]
"""The user map of a process outside user namespaces."""


class SocketOwners:
    """Finds out which local user has opened a TCP connection.

    The netlink socket stays open, because file descriptors may run out later. Without such a
    socket, as on systems other than Linux, every user is unknown. No method raises an error.

    Args:
        trusted_users: The ids of users who are treated like this process's own user.
    """

    def __init__(self, *trusted_users: int) -> None:
        self._trusted_users = trusted_users
        self._kernel: socket.socket | None = None
        self._sequence = 0
        if sys.platform == "linux":
            with contextlib.suppress(OSError):
                self._kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG)

    def close(self) -> None:
        if self._kernel is not None:
            self._kernel.close()

    def from_own_user(self, client: Address, server: Address) -> bool:
        """Return True if a connection's client runs as this process's user, or as root.

        Returns False if the user is unknown, as for a client that has disconnected or is in another
        network namespace. A program started with `sudo` counts as the user that it runs as.
        """
        if self._kernel is None:
            return False
        try:
            user = self._user_of(self._kernel, client, server)
        except OSError:
            return False
        return user in (0, os.geteuid(), *self._trusted_users) and user != _overflow_uid()

    def _user_of(self, kernel: socket.socket, client: Address, server: Address) -> int | None:
        """Return the user id of the client's socket, or None if the socket is closed."""
        self._sequence = (self._sequence + 1) % (1 << 32)
        family = socket.AF_INET6 if ":" in client[0] else socket.AF_INET
        ends = [socket.inet_pton(family, host.partition("%")[0]) for host, _ in (client, server)]
        size = _HEADER.size + _DIAG_REQUEST.size + _SOCKET_ID.size
        kernel.send(
            _HEADER.pack(size, _BY_FAMILY, _REQUEST, self._sequence, 0)
            + _DIAG_REQUEST.pack(family, socket.IPPROTO_TCP, _ALL_STATES)
            + _SOCKET_ID.pack(client[1], server[1], *ends, _ANY)
        )
        while True:
            response = kernel.recv(4096, socket.MSG_DONTWAIT)  # queued before `send` returned
            _, kind, _, number, _ = _HEADER.unpack_from(response)
            if number == self._sequence:
                break
        if kind != _BY_FAMILY:
            return None
        _, state, user, inode = _DIAG_RESPONSE.unpack_from(response, _HEADER.size)
        return user if state == _ESTABLISHED and inode else None


def kernel_reports_users(from_own_user: Callable[[Address, Address], bool]) -> bool:
    """Test whether the kernel reports a connection's user, which some systems do not."""
    try:
        with (
            socket.create_server((LOOPBACK, 0)) as server,
            socket.create_connection(server.getsockname()) as client,
        ):
            return from_own_user(client.getsockname(), client.getpeername())
    except OSError:
        return False


@functools.cache
def _overflow_uid() -> int | None:
    """Return the id that represents unmapped users, or None outside a user namespace."""
    if Path("/proc/self/uid_map").read_text().split() == _EVERYBODY:
        return None
    return int(Path("/proc/sys/kernel/overflowuid").read_text())
