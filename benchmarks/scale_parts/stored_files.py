"""Measures the overhead per stored file, by storing the same bytes in many files and in few."""

import os
import tempfile
from pathlib import Path

from scale_parts._cluster import cpu_s, peers_of, three_nodes

from peerdisco.client import DDFS

FILE_BYTES = 500_000
FILES = 200
ROUNDS = 3


def measure() -> dict[str, object]:
    """Measure the CPU overhead of each stored file.

    This is the extra time needed to store 500 kB as a separate file, rather than as part of a
    larger file.
    """
    with three_nodes() as nodes, tempfile.TemporaryDirectory() as directory:
        ddfs = DDFS(peers_of(nodes))

        def time_push(count: int, name: str) -> float:
            paths = []
            for number in range(count):
                path = Path(directory) / f"{name}-{number}"
                path.write_bytes(os.urandom(FILES * FILE_BYTES // count))
                paths.append(str(path))
            before = cpu_s(nodes)
            ddfs.push(name, paths)
            return cpu_s(nodes) - before

        time_push(FILES, "warm-up")
        many = sum(time_push(FILES, f"many-{number}") for number in range(ROUNDS))
        few = sum(time_push(2, f"few-{number}") for number in range(ROUNDS))
    return {"file_cpu_ms": round(1000 * (many - few) / (ROUNDS * (FILES - 2)), 2)}
