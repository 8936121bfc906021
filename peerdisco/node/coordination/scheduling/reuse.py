"""`Reusable`: tracks the stored outputs that a job's tasks can reuse.

The entries are only hints. A node restores the outputs if it can, and otherwise runs the task
(`runner/restoring.py`). The entries are therefore not replicated in the log, and a new coordinator
reads them again (`leader/stored_outputs.py`).

This module is pure.
"""

from collections.abc import Callable, Mapping, Sequence

from peerdisco.messages import Input
from peerdisco.node.coordination.state.dependencies import is_task_ready
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_inputs import list_inputs
from peerdisco.node.coordination.state.task_keys import compute_cache_key, has_cache_keys
from peerdisco.node.coordination.state.tasks import TaskKey
from peerdisco.node.output_cache.names import cache_tag
from peerdisco.spec.bad_records import bad_records_in
from peerdisco.spec.calls.timed_calls import has_timeouts
from peerdisco.spec.messages.task_messages import CachePlace, StoredTask
from peerdisco.spec.reports.counters import Counters
from peerdisco_common.urls import FILE

type ByStage = Sequence[Mapping[bytes, StoredTask]]
"""One mapping per stage, in stage order, from a task's key to its stored outputs."""


class Reusable:
    """Looks up a job's tasks in the cache, and in the outputs of the job that it resumes.

    Attributes:
        used: For each cache tag, the keys of the entries that were handed to attempts.
        partitioned_into: For each stage, the number of partitions that resumed tasks passed to
            `partitioned_output`.
        has_turn: Whether all earlier jobs that memoize results under the same `remember` names have
            ended.
        queue_reason: An explanation of what the job is waiting for while `has_turn` is False.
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
        """Whether tasks must wait, because another job may compute the same memoized results."""
        spec = self._draft.spec
        if self.has_turn or spec is None:
            return False
        self.has_turn = not any(limits.remember for limits in spec.calls.values())
        return not self.has_turn

    @property
    def is_awaited(self) -> bool:
        """Whether tasks must wait, because the list of reusable outputs is still being loaded."""
        return self._cached is None and self._draft.reuse is not None and self._draft.items is None

    def set_entries(self, cached: ByStage, resumed: ByStage) -> None:
        """Store the entries that were read from the cache and from the resumed job."""
        self._cached = cached
        self._resumed = resumed

    def prepare_attempt(self, task: TaskKey) -> tuple[StoredTask | None, CachePlace | None]:
        """Return any stored outputs that a task can reuse, and where to cache its new outputs.

        These become the `stored` and `cache` fields of its `Assignment`. A cache entry that is
        returned is also added to `used`.
        """
        key = self._compute_key(task)
        if key is None:
            return None, None
        stage = task[0]
        spec = self._draft.submitted_spec
        stored = self._find_stored(stage, key)
        cached = self._cached or ()
        if stage >= len(cached):
            return stored, None
        tag = cache_tag(spec, stage)
        if key in cached[stage]:
            self.used.setdefault(tag, {})[key] = None
        # A node caches only outputs that it computes. Outputs restored from a resumed job, which
        # that job's code produced, never enter the cache.
        return stored, CachePlace(tag, key, spec.libraries)

    def find_nodes(self, task: TaskKey) -> Sequence[str] | None:
        """Return the best nodes for restoring a task's stored outputs, or None if it has none.

        An empty sequence means that any node will do.
        """
        stage = task[0]
        key = self._compute_key(task)
        stored = None if key is None else self._find_stored(stage, key)
        if stored is None:
            return None
        inputs = list_inputs(self._draft, task) if self._draft.reads_job_inputs(task) else ()
        if any(url.startswith(FILE) for task_input in inputs for url in task_input.urls):
            return (stored.node,)  # No other node has the same file.
        if stored.blob:
            return self._locate(Input((stored.blob,)))
        return () if self._draft.is_final(stage) else (stored.node,)

    def _compute_key(self, task: TaskKey) -> bytes | None:
        """Return a task's cache key.

        Returns None if the task's inputs are not ready, or if its stage has no stored outputs.
        """
        stage = task[0]
        stages_with_entries = max(len(self._cached or ()), len(self._resumed))
        if stage >= stages_with_entries or not has_cache_keys(self._draft, stage):
            return None
        return compute_cache_key(self._draft, task) if is_task_ready(self._draft, task) else None

    def _find_stored(self, stage: int, key: bytes) -> StoredTask | None:
        """Return the stored outputs that a task can reuse, if any."""
        cached = _get_entry(self._cached or (), stage, key)
        stored = cached or _get_entry(self._resumed, stage, key)
        return stored if stored and self._accepts_bad_records(stored.outcome.counters) else None

    def _accepts_bad_records(self, counters: Counters) -> bool:
        """Return True unless a stored task has skipped records that this job must try again."""
        spec = self._draft.submitted_spec
        is_retry = spec.reuse is not None and spec.reuse.retries_bad_records
        if is_retry or not spec.options.max_bad_records:
            return not bad_records_in(counters)
        return not has_timeouts(counters)


def _get_entry(entries: ByStage, stage: int, key: bytes) -> StoredTask | None:
    return entries[stage].get(key) if stage < len(entries) else None
