"""Profiles of a job's tasks, as one `pstats.Stats`."""

from __future__ import annotations

import pstats
from collections.abc import Iterable
from typing import Any

from peerdisco_common.codec import decode

ProfileRow = tuple[str, int, str, int, int, float, float]
"""File, line and name of a function; its primitive calls, calls, own and cumulative seconds."""


class _Profile:
    """What `pstats` takes for a profiler."""

    def __init__(self, data: bytes) -> None:
        self.stats: dict[Any, Any] = {
            (file, line, name): (primitive, calls, own_s, total_s, {})
            for file, line, name, primitive, calls, own_s, total_s in decode(data, list[ProfileRow])
        }

    def create_stats(self) -> None:
        """They are there."""


def merged(profiles: Iterable[bytes]) -> pstats.Stats:
    """All profiles together, those functions first that took longest with what they called."""
    found: Any = map(_Profile, profiles)
    return pstats.Stats(*found).strip_dirs().sort_stats("cumulative")
