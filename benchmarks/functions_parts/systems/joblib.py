"""The function workloads on joblib's local processes, except `submit`, which joblib lacks."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from common_parts.session import Work
from functions_parts.calls import SLOTS, Items, compute, nothing, sum_part, summary
from joblib import Parallel, delayed


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    items = Items(data)
    run = Parallel(SLOTS)
    run(map(delayed(compute), range(SLOTS)))  # starts its processes

    def shared() -> list[int]:
        array = items.array()
        return summary(run(delayed(sum_part)(array, part) for part in items.shared))

    yield {
        "tiny": lambda: summary(run(map(delayed(nothing), items.tiny))),
        "sweep": lambda: summary(run(map(delayed(compute), items.sweep))),
        "shared": shared,
    }
