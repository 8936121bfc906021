"""The client string that a node with an open port keeps for its own user, in `identity/client`.

Clients look in the data directory that a node started by them would use. For one given with
`--data`, the running node leaves a link in the user's home.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

from peerdisco.errors import ConfigurationError
from peerdisco.host.configuration import read_configuration
from peerdisco.host.data_directory import SYSTEM_DIRECTORY, data_directory

CLIENT_PATH = "identity/client"


def save(root: Path, client: str) -> None:
    """Store the client string atomically, since programs may be reading it. Raises OSError."""
    new = root / f"{CLIENT_PATH}.new"
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(client + "\n")
    new.replace(root / CLIENT_PATH)


@contextlib.contextmanager
def linked(root: Path, port: int) -> Iterator[None]:
    """Keep a link to the client string in the user's home, if there is one, within the block."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError, RuntimeError):
            link = _link(port)
            link.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            link.unlink(missing_ok=True)
            link.symlink_to(root / CLIENT_PATH)
            stack.callback(link.unlink, missing_ok=True)
        yield


def saved(port: int) -> Iterator[str]:
    """The client strings that this user can read; their nodes may have stopped long ago."""
    paths = []
    with contextlib.suppress(RuntimeError):
        paths.append(_link(port))
    with contextlib.suppress(ConfigurationError, OSError):
        entry = None if os.environ.get("PEERDISCO_DATA") else read_configuration().get("data")
        paths.append(data_directory(str(entry.value) if entry else None) / CLIENT_PATH)
    for path in dict.fromkeys((*paths, SYSTEM_DIRECTORY / CLIENT_PATH)):
        try:
            text = path.read_text()
        except (OSError, ValueError):
            continue
        yield text


def is_this_machine(host: str) -> bool:
    """Whether a name or an address belongs to this machine."""
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def _link(port: int) -> Path:
    return Path.home() / ".config" / "peerdisco" / f"{port}.client"
