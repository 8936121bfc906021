"""Stores a node's client string, so that programs of the same user connect without configuration.

A node whose client port is open to the network writes the string to `identity/client` in its data
directory. Clients look in the data directory that they would use to start a node themselves. They
cannot guess a directory that was set with `--data`, so a running node also keeps a symbolic link
in the user's home directory.
"""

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
    """Write the node's connection string to a file in the data directory. Raises OSError.

    The write is atomic, because other programs may be reading the file.
    """
    temporary = root / f"{CLIENT_PATH}.new"
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(client + "\n")
    temporary.replace(root / CLIENT_PATH)


@contextlib.contextmanager
def link_from_home(root: Path, port: int) -> Iterator[None]:
    """Link the node's connection string file into the user's home while the `with` block runs.

    The block runs even if the link cannot be created.
    """
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError, RuntimeError):
            link = _link_path(port)
            link.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            link.unlink(missing_ok=True)
            link.symlink_to(root / CLIENT_PATH)
            stack.callback(link.unlink, missing_ok=True)
        yield


def read_saved(port: int) -> Iterator[str]:
    """Yield the saved connection strings that this user can read. Their nodes may have stopped."""
    paths = []
    with contextlib.suppress(RuntimeError):
        paths.append(_link_path(port))
    with contextlib.suppress(ConfigurationError, OSError):
        paths.append(default_data_directory() / CLIENT_PATH)
    for path in dict.fromkeys((*paths, SYSTEM_DIRECTORY / CLIENT_PATH)):
        try:
            text = path.read_text("utf-8")
        except OSError, ValueError:
            continue
        yield text


def default_data_directory() -> Path:
    """Return the directory that `peerdisco` uses without options. Raises ConfigurationError."""
    entry = None if os.environ.get("PEERDISCO_DATA") else read_configuration().get("data")
    return data_directory(str(entry.value) if entry else None)


def is_this_machine(host: str) -> bool:
    """Return True if the host name or IP address belongs to this machine."""
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def _link_path(port: int) -> Path:
    return Path.home() / ".config" / "peerdisco" / f"{port}.client"
