"""`Session`: what a process keeps for all its tasks of a stage, as a `per_process`."""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable
from functools import lru_cache
from typing import Any, TypeVar

from peerdisco.dataset.sql.engine import Engine, sql_bytes
from peerdisco.functions.contributions import contributions_version

T = TypeVar("T")


@lru_cache(1)
def unused_engine() -> Engine:
    """The engine that the next `Session` takes; see `preloading.py`."""
    return Engine()


class Session:
    """An engine, and what was made of the contributions of earlier stages."""

    engine: Engine

    def __init__(self) -> None:
        self._version: Hashable = None
        self._made: dict[str, Any] = {}

    def __call__(self, memory_bytes: int) -> Session:
        if not hasattr(self, "engine"):
            self.engine = unused_engine()
            unused_engine.cache_clear()
            self.engine.limit(sql_bytes(memory_bytes), os.path.abspath("spill"))
        return self

    def of_contributions(self, name: str, make: Callable[[], T]) -> T:
        """Make a value once, and again only if a task of an earlier stage contributes otherwise."""
        if (version := contributions_version()) != self._version:
            self._version, self._made = version, {}
        if name not in self._made:
            self._made[name] = make()
        made: T = self._made[name]
        return made
