"""Silent corruption on real disks: one byte in the file of a blob changes.

A blob is corrupted once at most, and only while two other machines have had good copies for a
while: replication could not repair more.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from pathlib import Path

from peerdisco_dht.blobs.blob_store import BLOBS, file_path
from peerdisco_dht.blobs.identity import CHUNK_BYTES, Chunker

GOOD_ELSEWHERE_MIN = 2
SETTLED_S = 5.0
"""A file that is younger may have no row in the index yet, and go with a crash."""


class Corruption:
    """Corrupts copies, and remembers of which blobs."""

    def __init__(self, draws: random.Random) -> None:
        self._draws = draws
        self._spoilt: dict[str, None] = {}

    def spoil(self, disk: Path, others: Sequence[Path], count: int) -> int:
        """Change a byte in so many files below a data directory, if `others` allow; how many."""
        names = sorted(path.name for path in (disk / BLOBS).glob("*/b3-*"))
        done = 0
        for blob in self._draws.sample(names, len(names)):
            if done == count:
                break
            good = sum(is_good(other, blob) for other in others)
            if blob in self._spoilt or good < GOOD_ELSEWHERE_MIN or not is_good(disk, blob):
                continue
            self._spoilt[blob] = None
            self._change(disk / file_path(blob))
            done += 1
        return done

    def _change(self, path: Path) -> None:
        with path.open("r+b", buffering=0) as file:
            at = self._draws.randrange(path.stat().st_size)
            file.seek(at)
            before = file.read(1)
            file.seek(at)
            file.write(bytes([before[0] ^ 1 << self._draws.randrange(8)]))


def is_good(disk: Path, blob: str) -> bool:
    """Whether a data directory has an intact file of the blob, and has had it for a while."""
    path = disk / file_path(blob)
    chunker = Chunker()
    try:
        if time.time() - path.stat().st_mtime < SETTLED_S:
            return False
        with path.open("rb") as file:
            while piece := file.read(CHUNK_BYTES):
                for _ in chunker.push(piece):
                    pass
    except OSError:
        return False
    chunker.finish()
    return chunker.chunk_list().id == blob
