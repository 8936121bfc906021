"""Connections as another user of this machine, for tests that run as root."""

import contextlib
import ctypes
import os
import socket
from collections.abc import Iterator
from typing import Any

import pytest

NOBODY = 65534
needs_root = pytest.mark.skipif(
    os.geteuid() != 0, reason="needs root, who alone can connect as another user"
)


@contextlib.contextmanager
def as_user(user: int) -> Iterator[None]:
    """Sockets that this thread opens inside belong to that user; other threads are not affected."""
    libc = ctypes.CDLL(None)
    before = libc.setfsuid(user)
    try:
        yield
    finally:
        libc.setfsuid(before)


@contextlib.contextmanager
def connecting_as(user: int) -> Iterator[None]:
    """All connections of programs in this process made inside belong to that user."""
    connect = socket.create_connection

    def connect_as(*arguments: Any, **options: Any) -> socket.socket:
        with as_user(user):
            return connect(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "create_connection", connect_as)
        yield
