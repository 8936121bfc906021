"""Remembers a cluster's addresses between programs, so that a saved client string keeps working.

The addresses are stored in the user's cache folder, in a file that is named by the cluster's
fingerprint. The file contains no secret, and is not trusted: a client verifies every node against
the fingerprint before it sends a token. A client also works if the file is missing or unwritable.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Sequence
from pathlib import Path

from peerdisco.client.target import parse_http
from peerdisco_common.addresses import Address, format_address

ADDRESSES_MAX = 8
"""Each remembered address delays the error of a client that cannot reach any node."""
FILE_CHARACTERS_MAX = 4096


def load(fingerprint: str) -> tuple[Address, ...]:
    """Return the addresses that an earlier program has saved for a cluster."""
    try:
        with _build_path(fingerprint).open(encoding="utf-8", errors="replace") as file:
            words = file.read(FILE_CHARACTERS_MAX).split()
    except OSError:
        return ()
    addresses = filter(None, map(parse_http, words))
    return tuple(addresses)[:ADDRESSES_MAX]


def save(fingerprint: str, addresses: Sequence[Address]) -> None:
    """Replace the saved addresses of a cluster atomically, if they have changed."""
    kept = tuple(addresses[:ADDRESSES_MAX])
    if set(kept) == set(load(fingerprint)):
        return
    path = _build_path(fingerprint)
    if not path.is_absolute():  # This user has no home directory.
        return
    temporary = path.with_suffix(f".{os.getpid()}-{threading.get_ident()}")
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        temporary.write_text("\n".join(map(format_address, kept)) + "\n", encoding="utf-8")
        temporary.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            temporary.unlink()


def _build_path(fingerprint: str) -> Path:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(cache, "peerdisco", "clusters", fingerprint)
