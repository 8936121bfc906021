"""Prepares a node's data directory, name and ports before the node starts.

The functions raise ConfigurationError for anything that the operator must correct.
"""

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
from peerdisco.errors import ConfigurationError, UnwritableDirectory
from peerdisco.host.storage.disk import sync_descriptor, sync_directory
from peerdisco.node.recovery.advice import ASIDE
from peerdisco.node.startup.formats import FORMAT, OLDEST, STEPS
from peerdisco.security.tokens import DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT
from peerdisco_common.addresses import Address, format_address
from peerdisco_dht.layout.layout import CAPACITY_MAX

FORMAT_FILE = "format"
PORTS_FILE = "ports.json"
NAME_FILE = "name"
CAPACITY_FILE = "capacity"
NEW = ".new"
"""The suffix of a temporary file that will replace another."""

NAMES_BYTES_MAX = 400
"""The maximum total size of a node's names, which must fit into one gossip metadata value."""

DISK_FAULTS = (errno.EROFS, errno.EIO, errno.ENOSPC)

PORT_TRIES = 50
PORT_STEP = 10
LOCK_FILE = "lock"


class DirectoryInUse(ConfigurationError):
    """Another process, whose ID is `owner`, has locked a data directory."""

    def __init__(self, root: Path, owner: str) -> None:
        super().__init__(
            f"the data directory {root} is in use by another peerdisco (process id {owner}). Give "
            "each node its own directory with --data."
        )
        self.owner = owner


@contextlib.contextmanager
def claim_directory(root: Path, owner: int = 0) -> Iterator[None]:
    """Lock the data directory for the `with` block, and create or migrate it as necessary.

    `owner` is the process ID that others are told, if that is not the ID of this process.

    Raises ConfigurationError if the directory is inaccessible, contains unrelated files, has an
    unsupported format, or is in use by another node.
    """
    with contextlib.ExitStack() as stack:
        try:
            _make_directory(root)
            # This first check keeps the lock file out of an unrelated directory.
            _check_format(root)
            lock = os.open(root / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            stack.callback(os.close, lock)
            _lock(root, lock, owner or os.getpid())
            for number in range(_check_format(root), FORMAT):
                STEPS[number](root)
                save_text(root / FORMAT_FILE, f"peerdisco {number + 1}\n")
            save_text(root / FORMAT_FILE, f"peerdisco {FORMAT}\n")
        except OSError as error:
            kind = UnwritableDirectory if error.errno in DISK_FAULTS else ConfigurationError
            raise kind(
                f"cannot use the data directory {root}: {error.strerror}. Correct that, and start "
                "the node again. Only a new node may choose another directory with --data or "
                "PEERDISCO_DATA."
            ) from None
        yield


def _make_directory(root: Path) -> None:
    """Create the data directory durably, if it does not exist."""
    missing = list(itertools.takewhile(lambda path: not path.exists(), (root, *root.parents)))
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    for directory in missing:
        # A parent directory may be traversable but not readable.
        with contextlib.suppress(PermissionError):
            sync_directory(directory.parent)


def _lock(root: Path, lock: int, process: int) -> None:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        owner = os.pread(lock, 20, 0).decode(errors="replace").strip() or "unknown"
        raise DirectoryInUse(root, owner) from None
    os.truncate(lock, os.pwrite(lock, str(process).encode(), 0))


def save_text(path: Path, text: str) -> None:
    """Replace a small file atomically, so that a full disk cannot destroy the old content."""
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
    """Return the format version of a data directory, which is `FORMAT` for an empty directory."""
    marker = root / FORMAT_FILE
    if not marker.exists():
        # Every new ext4 file system contains `lost+found`.
        harmless = (LOCK_FILE, FORMAT_FILE + NEW, "lost+found")
        names = (entry.name for entry in root.iterdir())
        others = sorted(name for name in names if not (name in harmless or name.startswith(ASIDE)))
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
    version = int(words[1])
    if not OLDEST <= version <= FORMAT:
        age = "a newer" if version > FORMAT else "an older"
        raise ConfigurationError(
            f"{root} was written by {age} peerdisco (format {version}; this one reads "
            f"{FORMAT}). Run that version. Only a new node may choose another directory with "
            "--data."
        )
    return version


def choose_node_name(root: Path, given: str | None) -> str:
    """Return the node's display name, and save the name if one is given.

    Without a given name, the node keeps its last saved name, or else uses the machine's host name.
    """
    if given:
        name = _make_printable(given)
        save_text(root / NAME_FILE, name)
        return name
    with contextlib.suppress(FileNotFoundError):
        return _make_printable((root / NAME_FILE).read_text("utf-8", errors="replace").strip())
    return _make_printable(socket.gethostname())


def choose_capacity(root: Path, given: int | None) -> int:
    """Return the node's relative share of the stored data, and save the share if one is given.

    Without a given share, the node keeps its last one, so that a plain restart moves no data.
    """
    path = root / CAPACITY_FILE
    if given is not None:
        save_text(path, str(given))
        return given
    if not path.exists():
        return 1
    saved = path.read_text("utf-8", errors="replace").strip()
    if saved not in map(str, range(1, CAPACITY_MAX + 1)):
        raise ConfigurationError(
            f"{path} is corrupt. Start the node with --capacity to replace it."
        )
    return int(saved)


def predict_node_name(root: Path, given: str | None) -> str:
    """Return the name that the node will probably have, for logging before the start."""
    with contextlib.suppress(OSError):
        return _make_printable(given) if given else choose_node_name(root, None)
    return _make_printable(socket.gethostname())


def list_machine_names() -> tuple[str, ...]:
    """Return this machine's host name as a tuple of one element.

    The tuple is empty if the name is not valid in a URL.

    Disco's clients connect to this name by default.
    """
    name = socket.gethostname()
    return (name,) if re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.\-]{0,252}", name) else ()


def _make_printable(name: str) -> str:
    """Replace unprintable characters with "?". The locale's encoding may differ from UTF-8."""
    name = name.encode(errors="replace").decode()
    return "".join(character if character.isprintable() else "?" for character in name)


def check_names(*names: str | None) -> None:
    """Raise ConfigurationError if `--name`, `--zone` and `--http` are too long to gossip.

    The limit applies to the total size of the values, which are passed as `names`.
    """
    size = sum(len((name or "").encode(errors="replace")) for name in names)
    if size > NAMES_BYTES_MAX:
        raise ConfigurationError(
            f"--name, --zone and --http are too long: {size} bytes together, at most "
            f"{NAMES_BYTES_MAX} are allowed. Use shorter values."
        )


def choose_ports(root: Path, listen: Address | None, http: Address | None) -> tuple[int, int]:
    """Choose the peer port and the client port, and save them for the next start.

    Explicit ports are used as given. Otherwise the ports of the last start are reused. Only at the
    first start does the node look for other ports if the defaults are busy. Raises
    ConfigurationError if a port is busy.
    """
    saved = _read_saved_ports(root)
    peer = listen[1] if listen else saved[0]
    client = http[1] if http else saved[1]
    peer_host = listen[0] if listen else ""
    client_host = http[0] if http else LOOPBACK
    is_first_start = not (root / PORTS_FILE).exists()
    for _ in range(PORT_TRIES):
        problem = find_busy_port(peer_host, peer, client_host, client)
        if problem is None:
            save_text(root / PORTS_FILE, json.dumps({"peer": peer, "http": client}))
            return peer, client
        if not is_first_start or (listen and http):
            break
        peer = peer if listen else peer + PORT_STEP
        client = client if http else client + PORT_STEP
    raise ConfigurationError(
        f"{problem}. Check whether another node runs here, or choose other ports with --listen "
        "HOST:PORT and --http HOST:PORT."
    )


def find_busy_port(peer_host: str, peer: int, client_host: str, client: int) -> str | None:
    """Return an error message for the first port that cannot be bound, or None if all are free.

    Raises ConfigurationError if a host name cannot be resolved.
    """
    for host, port, kind, protocol in (
        (peer_host, peer, socket.SOCK_STREAM, "TCP"),
        (peer_host, peer, socket.SOCK_DGRAM, "UDP"),
        (client_host, client, socket.SOCK_STREAM, "TCP"),
    ):
        tried_host = host
        try:
            # A name may have several addresses, and "all interfaces" covers both IPv4 and IPv6.
            interface = None if host in ("", "::") else host
            found = socket.getaddrinfo(interface, port, type=kind, flags=socket.AI_PASSIVE)
            for family, _, _, _, address in found:
                tried_host = str(address[0])
                _try_to_bind(family, kind, address, is_one_of_many=len(found) > 1)
        except socket.gaierror as error:
            raise ConfigurationError(
                f"cannot listen on {host}: its address cannot be resolved ({error.strerror}). "
                "Use an address of this machine."
            ) from None
        except OSError as error:
            tried = format_address((tried_host, port))
            return f"cannot listen on {tried} ({protocol}): {error.strerror}"
    return None


def _try_to_bind(
    family: int, kind: int, address: tuple[object, ...], *, is_one_of_many: bool
) -> None:
    """Raise OSError if an address cannot be bound.

    With `is_one_of_many`, an address that this machine does not have or support is ignored.
    """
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


def _read_saved_ports(root: Path) -> tuple[int, int]:
    try:
        saved = json.loads((root / PORTS_FILE).read_text())
        return int(saved["peer"]), int(saved["http"])
    except OSError, ValueError, KeyError, TypeError:
        return DEFAULT_PEER_PORT, DEFAULT_HTTP_PORT
