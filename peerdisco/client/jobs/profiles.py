"""Profiles of a job's tasks, as one `pstats.Stats`."""

from __future__ import annotations

import pstats
from collections.abc import Iterable
from typing import Any

from peerdisco_common.codec import decode

ProfileRow = tuple[str, int, str, int, int, float, float]
"""File, line and name of a function; its primitive calls, calls, own and cumulative seconds."""


class _Profile:
    """An object that `pstats.Stats` accepts as a profiler."""

    def __init__(self, data: bytes) -> None:
        self.stats: dict[Any, Any] = {
            (file, line, name): (primitive, calls, own_s, total_s, {})
            for file, line, name, primitive, calls, own_s, total_s in decode(data, list[ProfileRow])
        }

    def create_stats(self) -> None:
        """Does nothing: `stats` is complete."""


def merged(profiles: Iterable[bytes]) -> pstats.Stats:
    """The sum of all profiles, sorted by cumulative time."""
    found: Any = map(_Profile, profiles)
    return pstats.Stats(*found).strip_dirs().sort_stats("cumulative")
