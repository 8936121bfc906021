"""`Reusable`: the stored outputs that a coordinator knows for its job's tasks. Pure.

They are only hints for the nodes, which restore them or run the task (`runner/restoring.py`). So
none of this is in the log, and a new coordinator reads them again
(`leader/stored_outputs.py`). Part of `core.py`.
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
"""The stored tasks by their keys, for each stage from the first on."""


class Reusable:
    """What one job may take from the cache, and from the job that it resumes.

    Attributes:
        used: For each tag of the cache, the keys that tasks were given.
        partitioned_into: For each stage, the number that resumed tasks gave `partitioned_output`.
        has_turn: Whether the earlier jobs with the same `remember` names have ended.
        queue_reason: Until then, what the job is waiting for.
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
        """Whether no task may begin yet, since another job may be paying for the same results."""
        spec = self._draft.spec
        if self.has_turn or spec is None:
            return False
        self.has_turn = not any(limits.remember for limits in spec.calls.values())
        return not self.has_turn

    @property
    def is_awaited(self) -> bool:
        """Whether no task may begin yet, since the entries are still being read."""
        return self._cached is None and self._draft.reuse is not None and self._draft.items is None

    def found(self, cached: ByStage, resumed: ByStage) -> None:
        self._cached, self._resumed = cached, resumed

    def for_attempt(self, task: TaskKey) -> tuple[StoredTask | None, CachePlace | None]:
        """Return the fields `stored` and `cache` of a task's Assignment."""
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
        # A node caches only what it computes, so never the outputs of a resumed job's code.
        return stored, CachePlace(tag, key, spec.libraries)

    def nodes(self, task: TaskKey) -> Sequence[str] | None:
        """Where a task's stored outputs are best restored; None if it has none."""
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
        """A task's entry; one with bad records only for a job that allows any."""
        stored = _entry(self._cached or (), stage, key) or _entry(self._resumed, stage, key)
        assert self._draft.spec is not None
        if stored is None or self._draft.spec.options.max_bad_records:
            return stored
        return None if bad_records_in(stored.outcome.counters) else stored


def _entry(entries: ByStage, stage: int, key: bytes) -> StoredTask | None:
    return entries[stage].get(key) if stage < len(entries) else None
