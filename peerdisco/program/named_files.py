"""Hashes the files that `Path` objects refer to, to detect outdated memoized results."""

import stat
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from pathlib import Path

from blake3 import blake3

FILES_MAX = 16
"""The maximum number of files that are hashed for one item or one function."""
HASHED_BYTES_MAX = 64 << 20
"""Files larger than this are compared by size and modification time instead of by content."""
CACHED_MAX = 256


def file_hashes(paths: Iterable[Path]) -> dict[str, str]:
    """Return a hash for each path that names a readable regular file."""
    hashes = {}
    for path in islice(paths, FILES_MAX):
        with suppress(OSError, ValueError):
            status = path.stat()
            if stat.S_ISREG(status.st_mode):
                name = str(path).encode(errors="backslashreplace").decode()
                hashes[name] = _hash(path, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return hashes


@lru_cache(CACHED_MAX)
def _hash(path: Path, size: int, modified_ns: int, _changed_ns: int) -> str:
    if size > HASHED_BYTES_MAX:
        return f"{size}@{modified_ns}"
    digest = blake3()
    with path.open("rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest(8)
