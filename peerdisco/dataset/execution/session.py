"""State that is shared by all dataset tasks in one worker process."""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable
from functools import lru_cache
from typing import Any, TypeVar

from peerdisco.dataset.sql.engine import Engine, sql_bytes
from peerdisco.functions.contributions import contributions_version
from peerdisco.spec.running_task import RUNNING

T = TypeVar("T")


@lru_cache(1)
def unused_engine() -> Engine:
    """Return the DuckDB engine that the next `Session` will use, opening it if necessary."""
    return Engine()


class Session:
    """A worker process's DuckDB engine, and its cache of values such as broadcast tables."""

    engine: Engine

    def __init__(self) -> None:
        self._version: Hashable = None
        self._limit = 0
        self._made: dict[str, Any] = {}

    def __call__(self, memory_bytes: int, reserved_bytes: int = 0) -> Session:
        if not hasattr(self, "engine"):
            self.engine = unused_engine()
            unused_engine.cache_clear()
            self._folder = os.path.abspath(os.path.join(RUNNING.temporary_folder, "spill"))
        limit = sql_bytes(memory_bytes, reserved_bytes)
        if limit != self._limit:
            self._limit = limit
            self.engine.limit(limit, self._folder)
        return self

    def get_or_compute(self, name: str, make: Callable[[], T]) -> T:
        """Return a cached value that is derived from data published by earlier stages.

        `make` computes the value. It is called again only if a rerun task has changed that data.
        """
        version = contributions_version()
        if version != self._version:
            self._version = version
            self._made = {}
        if name not in self._made:
            self._made[name] = make()
        value: T = self._made[name]
        return value
