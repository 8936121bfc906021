"""Tells whether two processes see the same files."""

import hashlib
import os
from pathlib import Path


def own_file_view() -> str:
    """Return a string that is equal for processes of one user that share their mounts, or "".

    Equal strings only make it likely that one process can read the other's files.
    """
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        mounts = os.readlink("/proc/self/ns/mnt")
        user = os.geteuid()
    except OSError:  # Only Linux has these files.
        return ""
    return hashlib.sha256(f"{boot} {mounts} {user}".encode()).hexdigest()[:16]
