"""The function workloads on three peerdisco daemons on this machine."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import repeat
from pathlib import Path

from common_parts.clusters import peerdisco_cluster
from common_parts.session import Work
from functions_parts.calls import Items, compute, nothing, sum_part, summary

import peerdisco


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    items = Items(data)
    with peerdisco_cluster("--slots", "1") as nodes:
        peer = ",".join(node.http for node in nodes)

        def submit() -> list[int]:
            with peerdisco.Executor(peer=peer) as executor:
                futures = [executor.submit(nothing, item) for item in items.submit]
                return summary(future.result() for future in futures)

        yield {
            "tiny": lambda: summary(peerdisco.map(nothing, items.tiny, peer=peer)),
            "submit": submit,
            "sweep": lambda: summary(peerdisco.map(compute, items.sweep, peer=peer)),
            "shared": lambda: summary(
                peerdisco.map(sum_part, repeat(items.array()), items.shared, peer=peer)
            ),
        }
