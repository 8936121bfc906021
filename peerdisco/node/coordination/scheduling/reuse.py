"""`Reusable`: tracks the stored outputs that a job's tasks can reuse.

The entries are only hints. A node restores the outputs if it can, and otherwise runs the task
(`runner/restoring.py`). The entries are therefore not replicated in the log, and a new coordinator
reads them again (`leader/stored_outputs.py`).

This module is pure, and is used by `core.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from peerdisco.messages import CachePlace, Input, StoredTask
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_keys import has_keys, key_of
from peerdisco.node.coordination.state.tasks import TaskKey
from peerdisco.node.output_cache.names import cache_tag
from peerdisco.spec.bad_records import bad_records_in
from peerdisco_common.urls import FILE

ByStage = Sequence[Mapping[bytes, StoredTask]]
"""One mapping per stage, in stage order, from a task's key to its stored outputs."""


class Reusable:
    """Looks up a job's tasks in the cache, and in the outputs of the job that it resumes.

    Attributes:
        used: For each cache tag, the keys of the entries that were handed to attempts.
        partitioned_into: For each stage, the number of partitions that resumed tasks passed to
            `partitioned_output`.
        has_turn: Whether all earlier jobs with the same `remember` names have ended.
        queue_reason: The explanation of what the job is waiting for until then.
    """

    def __init__(self, draft: JobState, locate: Callable[[Input], Sequence[str]]) -> None:
        self._draft = draft
        self._locate = locate
        self._cached: ByStage | None = None
        self._resumed: ByStage = ()
        self.used: dict[str, dict[bytes, None]] = {}
        self.partitioned_into: dict[int, int] = {}
        self.has_turn = False
        self.queue_reason = ""

    @property
    def is_queued(self) -> bool:
        """Whether tasks must wait, because another job may be paying for the same results."""
        spec = self._draft.spec
        if self.has_turn or spec is None:
            return False
        self.has_turn = not any(limits.remember for limits in spec.calls.values())
        return not self.has_turn

    @property
    def is_awaited(self) -> bool:
        """Whether tasks must wait, because the stored entries are still being read."""
        return self._cached is None and self._draft.reuse is not None and self._draft.items is None

    def found(self, cached: ByStage, resumed: ByStage) -> None:
        """Store the entries that were read from the cache and from the resumed job."""
        self._cached, self._resumed = cached, resumed

    def for_attempt(self, task: TaskKey) -> tuple[StoredTask | None, CachePlace | None]:
        """Return the values for the `stored` and `cache` fields of a task's `Assignment`."""
        if (key := self._key(task)) is None:
            return None, None
        stage, spec = task[0], self._draft.spec
        assert spec is not None
        stored = self._stored(stage, key)
        if stage >= len(self._cached or ()):
            return stored, None
        tag = cache_tag(spec, stage)
        if _entry(self._cached or (), stage, key) is not None:
            self.used.setdefault(tag, {})[key] = None
        # A node caches only outputs that it computes. Outputs restored from a resumed job, which
        # that job's code produced, never enter the cache.
        return stored, CachePlace(tag, key, spec.libraries)

    def nodes(self, task: TaskKey) -> Sequence[str] | None:
        """Return the best nodes for restoring a task's stored outputs, or None if it has none.

        An empty sequence means that any node will do.
        """
        if (key := self._key(task)) is None or (stored := self._stored(task[0], key)) is None:
            return None
        inputs = self._draft.inputs_of(task) if self._draft.reads_job_inputs(task) else ()
        if any(url.startswith(FILE) for one in inputs for url in one.urls):
            return (stored.node,)  # no other node has the same file
        if stored.blob:
            return self._locate(Input((stored.blob,)))
        return () if self._draft.is_final(task[0]) else (stored.node,)

    def _key(self, task: TaskKey) -> bytes | None:
        stages = max(len(self._cached or ()), len(self._resumed))
        is_known = task[0] < stages and has_keys(self._draft, task[0]) and self._draft.ready(task)
        return key_of(self._draft, task) if is_known else None

    def _stored(self, stage: int, key: bytes) -> StoredTask | None:
        """Return a task's stored entry, unless it has bad records and this job allows none."""
        stored = _entry(self._cached or (), stage, key) or _entry(self._resumed, stage, key)
        assert self._draft.spec is not None
        if stored is None or self._draft.spec.options.max_bad_records:
            return stored
        return None if bad_records_in(stored.outcome.counters) else stored


def _entry(entries: ByStage, stage: int, key: bytes) -> StoredTask | None:
    return entries[stage].get(key) if stage < len(entries) else None
