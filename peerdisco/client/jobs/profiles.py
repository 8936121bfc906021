"""Merges the profiles of a job's tasks into one `pstats.Stats` object."""

import pstats
from collections.abc import Iterable
from typing import Any

from peerdisco_common.codec import decode

ProfileRow = tuple[str, int, str, int, int, float, float]
"""A function's file, line, name, primitive calls, total calls, own time and cumulative time."""


class _Profile:
    """An object that `pstats.Stats` accepts as a profiler."""

    def __init__(self, data: bytes) -> None:
        self.stats: dict[Any, Any] = {
            (file, line, name): (primitive, calls, own_s, total_s, {})
            for file, line, name, primitive, calls, own_s, total_s in decode(data, list[ProfileRow])
        }

    def create_stats(self) -> None:
        """Do nothing. `pstats.Stats` calls this method, but `stats` is already complete."""


def merge_profiles(profiles: Iterable[bytes]) -> pstats.Stats:
    """Return the sum of the encoded profiles, sorted by cumulative time."""
    profilers: Any = map(_Profile, profiles)
    return pstats.Stats(*profilers).strip_dirs().sort_stats("cumulative")
