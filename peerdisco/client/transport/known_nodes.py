"""Remembers a cluster's addresses between programs, so that a saved client string keeps working.

The addresses are stored in the user's cache folder, under the cluster's fingerprint and each
address that the client string names. The fingerprint alone is not enough, because a test cluster
that was started with the same secret has the same fingerprint.

The files contain no secret, and are not trusted: a client verifies every node against the
fingerprint before it sends a token. A client also works if the files are missing or unwritable.
"""

import contextlib
import os
import threading
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote

from peerdisco.client.target import Target, parse_http
from peerdisco_common.addresses import Address, format_address

ADDRESSES_MAX = 8
"""The maximum number of saved addresses. Each one delays the error if no node is reachable."""
FILE_CHARACTERS_MAX = 4096


def load(target: Target) -> tuple[Address, ...]:
    """Return the addresses that earlier programs have saved for a client string's cluster."""
    addresses = (address for path in _list_paths(target) for address in _read(path))
    return tuple(dict.fromkeys(addresses))[:ADDRESSES_MAX]


def save(target: Target, addresses: Sequence[Address]) -> None:
    """Replace the saved addresses of a client string's cluster, if they have changed."""
    kept = addresses[:ADDRESSES_MAX]
    for path in _list_paths(target):
        if set(kept) != set(_read(path)):
            _write(path, kept)


def find_folder(target: Target) -> Path | None:
    """Return the cache folder for a client string's cluster, or None if there can be none."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    if not target.fingerprint or not cache.is_absolute():  # A user may have no home directory.
        return None
    return cache / "peerdisco" / "clusters" / target.fingerprint


def _list_paths(target: Target) -> list[Path]:
    folder = find_folder(target)
    if folder is None:
        return []
    return [folder / quote(format_address(address), safe="") for address in target.addresses]


def _read(path: Path) -> list[Address]:
    try:
        with path.open(encoding="utf-8", errors="replace") as file:
            words = file.read(FILE_CHARACTERS_MAX).split()
    except OSError:
        return []
    return list(filter(None, map(parse_http, words)))


def _write(path: Path, addresses: Sequence[Address]) -> None:
    """Replace a file atomically, because other programs may be reading it."""
    temporary = path.with_name(f".{os.getpid()}-{threading.get_ident()}")
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        temporary.write_text("\n".join(map(format_address, addresses)) + "\n", encoding="utf-8")
        temporary.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            temporary.unlink()
