"""Orders the values that tasks share with each other, and decides which ones a task sees.

Pure: it does no I/O and reads no clock.

Side results are the values that tasks store with `put` and read with `get`.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from peerdisco.functions.task import ANY
from peerdisco.node.coordination.state.contributions import collect_contributions
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import TaskKey
from peerdisco.spec.messages.task_messages import SideResults
from peerdisco.spec.shuffle.contributions import MARK


def list_side_results(state: JobState, *, with_outdated: bool = False) -> tuple[SideResults, ...]:
    """Return the values that tasks have stored with `put`, ordered by stage and then by time.

    If a task runs again and stores the same values, they keep their place in this order. A retry
    therefore never changes which value of a key is the latest.
    """
    if state.sampling.is_active:
        return ()
    side_results = []
    for stage, number in _sort_writers(state):
        task = state.task((stage, number))
        if task.side_results and (with_outdated or not task.is_outdated):
            side_results.append(replace(task.side_results, stage=stage, task=number))
    return tuple(side_results)


def look_up(state: JobState, stage: int, request: str) -> tuple[str, ...]:
    """Return the URLs of the blobs that hold a value which some task has stored with `put`.

    `stage` is the stage of the reading task. The request names either one key or a prefix of keys.

    A key is looked up in `stage` and earlier stages, and a prefix only in earlier stages. A task
    that runs again therefore never sees what later stages have stored in the meantime.
    """
    if request.startswith(MARK):
        contribution = collect_contributions(state, stage).get(request.removeprefix(MARK))
        return tuple(contribution.urls) if contribution else ()
    if request.endswith(ANY):
        # Include outdated tasks. Workers cache this answer until `put_version` changes, and it does
        # not change if an outdated task stores the same values again.
        return _select_by_prefix(list_side_results(state, with_outdated=True), stage, request[:-1])
    if state.cached.writers is None:
        state.cached.writers = {}
        for key in _sort_writers(state):
            state.cached.add_writer(*key, state.task(key))
    if state.sampling.is_active:
        return ()
    visible_stages = range(min(stage + 1, len(state.stages)))
    for earlier in reversed(visible_stages):
        for number in reversed(state.cached.writers.get((earlier, request), {})):
            task = state.task((earlier, number))
            if task.side_results and not task.is_outdated:
                return (task.side_results.url,)
    return ()


def _select_by_prefix(
    side_results: Sequence[SideResults], stage: int, prefix: str
) -> tuple[str, ...]:
    """Return the URLs of the blobs with the latest values of the keys that have a prefix."""
    earlier = [blob for blob in side_results if blob.stage < stage]
    latest_by_key = {
        key: index
        for index, blob in enumerate(earlier)
        for key in blob.keys
        if key.startswith(prefix)
    }
    return tuple(earlier[index].url for index in sorted(dict.fromkeys(latest_by_key.values())))


def _sort_writers(state: JobState) -> list[TaskKey]:
    """Return the tasks that stored values with `put`, ordered by stage and then by time."""

    def rank(key: TaskKey) -> tuple[int, int]:
        task = state.task(key)
        return key[0], task.put_version or task.finished_version

    return sorted(state.with_side_results, key=rank)
