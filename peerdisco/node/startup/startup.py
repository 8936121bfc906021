"""What happens before a node runs: its data directory, its name, its ports, its address.

Everything here may raise ConfigurationError; no part of the node exists yet at that point.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import itertools
import json
import os
import re
import socket
from collections.abc import Iterator
from pathlib import Path

from peerdisco.config import LOOPBACK
from peerdisco.errors import ConfigurationError
from peerdisco.host.storage.disk import sync_descriptor, sync_directory
from peerdisco.node.startup.formats import FORMAT, OLDEST, STEPS
from peerdisco.security.tokens import DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT
from peerdisco_common.addresses import Address, format_address

FORMAT_FILE = "format"
PORTS_FILE = "ports.json"
NAME_FILE = "name"
NEW = ".new"
"""The suffix of a temporary file that will replace another."""

NAMES_BYTES_MAX = 400
"""The limit on a node's names together: they must fit into one metadata value of gossip."""

PORT_TRIES = 50
PORT_STEP = 10


@contextlib.contextmanager
def claimed(root: Path) -> Iterator[None]:
    """Lock the data directory while the node runs; create it if missing.

    Raises ConfigurationError when it cannot be used, belongs to something else, was written by
    another version, or is in use; it is left as it was.
    """
    with contextlib.ExitStack() as owned:
        try:
            _make_directory(root)
            _check_format(root)
            lock = os.open(root / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            owned.callback(os.close, lock)
            _lock(root, lock)
            for number in range(_check_format(root), FORMAT):
                STEPS[number](root)
                _save(root / FORMAT_FILE, f"peerdisco {number + 1}\n")
            _save(root / FORMAT_FILE, f"peerdisco {FORMAT}\n")
        except OSError as error:
            raise ConfigurationError(
                f"cannot use the data directory {root}: {error.strerror}. Choose another one "
                "with --data or PEERDISCO_DATA."
            ) from None
        yield


def _make_directory(root: Path) -> None:
    """Create the data directory durably, if it does not exist."""
    new = list(itertools.takewhile(lambda one: not one.exists(), (root, *root.parents)))
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    for directory in new:
        with contextlib.suppress(PermissionError):  # a parent may be traversable but unreadable
            sync_directory(directory.parent)


def _lock(root: Path, lock: int) -> None:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        owner = os.pread(lock, 20, 0).decode(errors="replace").strip() or "unknown"
        raise ConfigurationError(
            f"the data directory {root} is in use by another peerdisco (process id {owner}). Give "
            "each node its own directory with --data."
        ) from None
    os.truncate(lock, 0)
    os.pwrite(lock, str(os.getpid()).encode(), 0)


def _save(path: Path, text: str) -> None:
    """Replace a small file atomically; a full disk must not destroy the old content."""
    with contextlib.suppress(FileNotFoundError):
        if path.read_text("utf-8", errors="replace") == text:
            return
    temporary = path.with_name(path.name + NEW)
    with temporary.open("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        sync_descriptor(file.fileno())
    temporary.replace(path)


def _check_format(root: Path) -> int:
    """The format of a data directory; the current one if it is new."""
    marker = root / FORMAT_FILE
    if not marker.exists():
        harmless = ("lock", FORMAT_FILE + NEW, "lost+found")  # every new ext4 has lost+found
        others = sorted(entry.name for entry in root.iterdir() if entry.name not in harmless)
        if others:
            raise ConfigurationError(
                f"{root} is not a peerdisco data directory: it contains {', '.join(others[:3])} "
                "and no 'format' file. Choose an empty or new directory with --data."
            )
        return FORMAT
    words = marker.read_text(errors="replace").split()
    if len(words) != 2 or words[0] != "peerdisco" or not words[1].isdecimal():
        raise ConfigurationError(
            f"cannot read the format version in {marker}: check that {root} is a peerdisco data "
            "directory"
        )
    found = int(words[1])
    if not OLDEST <= found <= FORMAT:
        age = "a newer" if found > FORMAT else "an older"
        raise ConfigurationError(
            f"{root} was written by {age} peerdisco (format {found}; this one reads "
            f"{FORMAT}). Run that version, or choose another directory with --data."
        )
    return found


def node_name(root: Path, given: str | None) -> str:
    """The display name of the node: as last configured, else that of its machine."""
    if given:
        name = _readable(given)
        _save(root / NAME_FILE, name)
        return name
    with contextlib.suppress(FileNotFoundError):
        return _readable((root / NAME_FILE).read_text("utf-8", errors="replace").strip())
    return _readable(socket.gethostname())


def expected_name(root: Path, given: str | None) -> str:
    """Predict `node_name` for the log, before the data directory has been checked."""
    with contextlib.suppress(OSError):
        return _readable(given) if given else node_name(root, None)
    return _readable(socket.gethostname())


def machine_names() -> tuple[str, ...]:
    """The machine's name, if a URL can have it. Disco's clients use it by default."""
    name = socket.gethostname()
    return (name,) if re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.\-]{0,252}", name) else ()


def _readable(name: str) -> str:
    """A printable name in valid UTF-8; the locale may use another encoding."""
    name = name.encode(errors="replace").decode()
    return "".join(one if one.isprintable() else "?" for one in name)


def check_names(*names: str | None) -> None:
    """Raises ConfigurationError if the names of a node are too long for gossip."""
    size = sum(len((name or "").encode(errors="replace")) for name in names)
    if size > NAMES_BYTES_MAX:
        raise ConfigurationError(
            f"--name, --zone and --http are too long: {size} bytes together, at most "
            f"{NAMES_BYTES_MAX} are allowed. Use shorter values."
        )


def choose_ports(root: Path, listen: Address | None, http: Address | None) -> tuple[int, int]:
    """Choose the peer port and the client port, and save them for the next start.

    Explicit ports are used as given, and those of the last start are reused. At the first start the
    next free pair is chosen if the default one is busy. Raises ConfigurationError, naming port and
    protocol, if a requested port is busy.
    """
    saved = _saved_ports(root)
    peer = listen[1] if listen else saved[0]
    client = http[1] if http else saved[1]
    peer_host = listen[0] if listen else ""
    client_host = http[0] if http else LOOPBACK
    first_start = not (root / PORTS_FILE).exists()
    for _ in range(PORT_TRIES):
        busy = busy_port(peer_host, peer, client_host, client)
        if busy is None:
            _save(root / PORTS_FILE, json.dumps({"peer": peer, "http": client}))
            return peer, client
        if not first_start or (listen and http):
            break
        peer = peer if listen else peer + PORT_STEP
        client = client if http else client + PORT_STEP
    raise ConfigurationError(
        f"{busy}. Check whether another node runs here, or choose other ports with --listen "
        "HOST:PORT and --http HOST:PORT."
    )


def busy_port(peer_host: str, peer: int, client_host: str, client: int) -> str | None:
    """An error message for the first address that cannot be bound; None if all can.

    Raises ConfigurationError for a name without an address.
    """
    for host, port, kind, name in (
        (peer_host, peer, socket.SOCK_STREAM, "TCP"),
        (peer_host, peer, socket.SOCK_DGRAM, "UDP"),
        (client_host, client, socket.SOCK_STREAM, "TCP"),
    ):
        where = host
        try:
            # A name may have several addresses, and all interfaces are those of both families.
            interface = None if host in ("", "::") else host
            flags = socket.AI_PASSIVE
            found = socket.getaddrinfo(interface, port, type=kind, flags=flags)
            for family, _, _, _, address in found:
                where = str(address[0])
                _try_to_bind(family, kind, address, is_one_of_many=len(found) > 1)
        except socket.gaierror as error:
            raise ConfigurationError(
                f"cannot listen on {host}: its address cannot be resolved ({error.strerror}). "
                "Use an address of this machine."
            ) from None
        except OSError as error:
            return f"cannot listen on {format_address((where, port))} ({name}): {error.strerror}"
    return None


def _try_to_bind(
    family: int, kind: int, address: tuple[object, ...], *, is_one_of_many: bool
) -> None:
    """Raises OSError if binding fails, unless the machine lacks the address's family."""
    try:
        with socket.socket(family, kind) as probe:
            if kind == socket.SOCK_STREAM:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind(address)
    except OSError as error:
        if not is_one_of_many or error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            raise


def _saved_ports(root: Path) -> tuple[int, int]:
    try:
        saved = json.loads((root / PORTS_FILE).read_text())
        return int(saved["peer"]), int(saved["http"])
    except (OSError, ValueError, KeyError, TypeError):
        return DEFAULT_PEER_PORT, DEFAULT_HTTP_PORT
