"""The function workloads on a `ProcessPoolExecutor`, whose results are taken as correct."""

from collections.abc import Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from itertools import repeat
from pathlib import Path

from common_parts.session import Work
from functions_parts.calls import SLOTS, Items, compute, nothing, sum_part, summary


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    items = Items(data)
    with ProcessPoolExecutor(SLOTS) as pool:
        list(pool.map(compute, range(SLOTS)))  # starts its processes

        def submit() -> list[int]:
            futures = [pool.submit(nothing, item) for item in items.submit]
            return summary(future.result() for future in futures)

        yield {
            "tiny": lambda: summary(pool.map(nothing, items.tiny, chunksize=1000)),
            "submit": submit,
            "sweep": lambda: summary(pool.map(compute, items.sweep)),
            # In this process, since a pool would send the array with every call.
            "shared": lambda: summary(map(sum_part, repeat(items.array()), items.shared)),
        }
