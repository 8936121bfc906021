"""Tokens for programs of a node's own user, where the kernel does not report a connection's user.

Each is in a file that only this user can read, named after the node's address, while the node runs.
It is new at each start, so that another program at the same address cannot use an old one.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

from peerdisco_common.addresses import Address


@contextlib.contextmanager
def published_token(listener: Address, token: str) -> Iterator[None]:
    """Publish the token to programs of this user within the block. Raises OSError, RuntimeError."""
    found = socket.getaddrinfo(*listener, type=socket.SOCK_STREAM)
    paths = [_path((str(address[0]), listener[1])) for *_, address in found]
    try:
        for path in paths:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.unlink(missing_ok=True)  # an existing file may have another mode
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
                file.write(token)
        yield
    finally:
        for path in paths:
            path.unlink(missing_ok=True)


def token_for(listener: Address) -> str:
    """The token of the node at a numeric address; empty when this user has none."""
    try:
        return _path(listener).read_text()
    except (OSError, RuntimeError, ValueError):
        return ""


def _path(listener: Address) -> Path:
    """The token's file is in the home directory, which a user's services and shells share."""
    host, port = listener
    return Path.home() / ".config" / "peerdisco" / f"{host}-{port}.token"
