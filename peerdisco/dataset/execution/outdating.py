"""Replaces a process whose functions have seen column types or side results that were not final.

A stage may start before earlier stages have ended (`node/coordination/state/overlap.py`). A model
or a global variable may remember what it saw in an early task, so a repeated task is not enough.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from peerdisco.dataset.execution.inference import Bindings
from peerdisco.functions.task import get, task_facts
from peerdisco.spec.reports.counters import ROWS_TAKEN
from peerdisco.spec.shuffle.contributions import INFERRED_TYPES
from peerdisco.worker.messages import OUTDATED_STATUS

USES_MAX = 100
"""A process that has read more side results is replaced whenever earlier stages store new ones."""
TOO_MANY = ""
"""The name that stands for all uses beyond that limit."""


class Uses:
    """What the tasks of one process have learnt from earlier stages; see `note_use`."""

    def __init__(self) -> None:
        self._versions: dict[str, bytes] = {}
        self._put_version: int | None = None

    @contextmanager
    def checking(self, bindings: Bindings) -> Iterator[None]:
        """Run a task that inherits the process's uses, or exit if one of them has changed."""
        facts = task_facts()
        if facts.put_version != self._put_version:
            for name in self._versions.keys() - {TOO_MANY}:
                if name.startswith(INFERRED_TYPES):
                    bindings.look_up(name)
                else:
                    get(name)
            if not self._versions.items() <= facts.used.items():
                os._exit(OUTDATED_STATUS)
        self._put_version = facts.put_version
        facts.used.update(self._versions)
        try:
            yield
        finally:
            has_rows = facts.counts.get(ROWS_TAKEN)  # Otherwise no function has seen the types.
            for name, version in facts.used.items():
                if has_rows or not name.startswith(INFERRED_TYPES):
                    self._versions[name] = version
            if len(self._versions) > USES_MAX:
                self._versions = {TOO_MANY: str(facts.put_version).encode()}
