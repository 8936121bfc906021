"""State that is shared by all dataset tasks in one worker process."""

import os
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Any

import duckdb

from peerdisco.dataset.execution.outdating import Uses
from peerdisco.dataset.sql.engine import Engine, sql_bytes
from peerdisco.functions.contributions import contributions_version
from peerdisco.spec.running_task import RUNNING

unused_engines: list[Engine] = []
"""Holds the DuckDB engine that the next `Session` will use, if one is open already."""


class Session:
    """A worker process's DuckDB engine, and its cache of values such as broadcast tables."""

    engine: Engine

    def __init__(self) -> None:
        self._version: Hashable = None
        self._limit = 0
        self.uses = Uses()
        self._made: dict[str, Any] = {}

    def __call__(self, memory_bytes: int, reserved_bytes: int = 0) -> Session:
        limit = sql_bytes(memory_bytes, reserved_bytes)
        if not hasattr(self, "engine"):
            self._folder = os.path.abspath(os.path.join(RUNNING.temporary_folder, "spill"))
            self.engine = _take_engine(limit, self._folder)
            self._limit = limit
        if limit != self._limit:
            self._limit = limit
            self.engine.limit(limit, self._folder)
        return self

    def close(self) -> None:
        """Release the job's data, and leave the engine to the next session."""
        self._made = {}
        unused_engines.append(self.engine)

    def get_or_compute[T](self, name: str, make: Callable[[], T]) -> T:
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


def _take_engine(memory_bytes: int, folder: str) -> Engine:
    """Return an engine with the given memory limit and spill folder."""
    with suppress(IndexError, duckdb.Error):  # An engine that has spilled refuses a new folder.
        engine = unused_engines.pop()
        engine.limit(memory_bytes, folder)
        return engine
    engine = Engine()
    engine.limit(memory_bytes, folder)
    return engine
