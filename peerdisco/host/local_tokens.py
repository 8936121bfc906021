"""Token files by which a program proves that it runs as the same user as the node.

They are needed on systems whose kernel does not report who owns a connection. While a node runs,
its token is in a file that only its user can read, named after the node's address. Each start
creates a new token, so that an old token is useless to a program that later listens there.
"""

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

from peerdisco_common.addresses import Address


@contextlib.contextmanager
def publish_token(listener: Address, token: str) -> Iterator[None]:
    """Save `token` in files where this user's programs find it, while the `with` block runs.

    There is one file for each IP address of `listener`. Raises OSError if a file cannot be written,
    and RuntimeError if there is no home directory.
    """
    addresses = socket.getaddrinfo(*listener, type=socket.SOCK_STREAM)
    paths = [_token_path((str(address[0]), listener[1])) for *_, address in addresses]
    try:
        for path in paths:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.unlink(missing_ok=True)  # an existing file would keep its permissions
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
                file.write(token)
        yield
    finally:
        for path in paths:
            path.unlink(missing_ok=True)


def read_local_token(listener: Address) -> str:
    """Return this user's token for the node at an IP address and port, or "" if there is none."""
    try:
        return _token_path(listener).read_text("utf-8")
    except OSError, RuntimeError, ValueError:
        return ""


def _token_path(listener: Address) -> Path:
    # The home directory is the same for a user's services and shells.
    host, port = listener
    return Path.home() / ".config" / "peerdisco" / f"{host}-{port}.token"
