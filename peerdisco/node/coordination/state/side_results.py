"""Orders a job's side results, and determines which of them a task sees. This module is pure.

Side results are the values that tasks store with `put` and read with `get`.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from peerdisco.functions.task import ANY
from peerdisco.messages import SideResults
from peerdisco.node.coordination.state.contributions import contributions_before
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import TaskKey
from peerdisco.spec.contributions import MARK


def side_results(state: JobState, *, with_outdated: bool = False) -> tuple[SideResults, ...]:
    """Return the side results in the order in which they were first stored, stage by stage.

    A task that is rerun with the same side results keeps its position, so that failures do not
    change which value of a key is the last.
    """
    return tuple(
        replace(task.side_results, stage=key[0], task=key[1])
        for key in (() if state.sampling.is_active else _in_order(state))
        if (task := state.task(key)).side_results and (with_outdated or not task.is_outdated)
    )


def look_up(state: JobState, stage: int, request: str) -> tuple[str, ...]:
    """Return the URLs of the blobs that answer a `get` by a task of `stage`.

    The rules are those of `urls_among`, but a single key is looked up in an index, so that the cost
    does not grow with the job.
    """
    if request.startswith(MARK):
        found = contributions_before(state, stage).get(request.removeprefix(MARK))
        return tuple(found.urls) if found else ()
    if request.endswith(ANY):
        # Include outdated tasks. Workers cache this answer until `put_version` changes, and it does
        # not change if an outdated task stores the same values again.
        return urls_among(side_results(state, with_outdated=True), stage, request)
    if state.cached.putters is None:
        state.cached.putters = {}
        for key in _in_order(state):
            state.note_puts(key)
    for earlier in reversed(
        range(0 if state.sampling.is_active else min(stage + 1, len(state.stages)))
    ):
        for number in reversed(state.cached.putters.get((earlier, request), {})):
            task = state.task((earlier, number))
            if task.side_results and not task.is_outdated:
                return (task.side_results.url,)
    return ()


def urls_among(known: Sequence[SideResults], stage: int, request: str) -> tuple[str, ...]:
    """Return the URLs of the blobs with the latest value of a key, or of each key with a prefix.

    A key is looked up in `stage` and earlier stages, and a prefix only in earlier stages. A task
    that runs again therefore never sees what later stages have stored in the meantime.
    """
    if not request.endswith(ANY):
        return tuple(one.url for one in known if one.stage <= stage and request in one.keys)[-1:]
    prefix, earlier = request[:-1], [one for one in known if one.stage < stage]
    last = {key: n for n, one in enumerate(earlier) for key in one.keys if key.startswith(prefix)}
    return tuple(earlier[n].url for n in sorted(dict.fromkeys(last.values())))


def _in_order(state: JobState) -> list[TaskKey]:
    def place(key: TaskKey) -> tuple[int, int]:
        task = state.task(key)
        return key[0], task.put_version or task.finished_version

    return sorted(state.with_side_results, key=place)
