"""Lets peerdisco's own functions pass sizes and small tables to the tasks of later stages.

This is internal. `spec/shuffle/contributions.py` explains contributions.
"""

from collections.abc import Hashable, Iterator, Mapping

from peerdisco.functions.task import KEY, KEYS_MAX, SIDE_BYTES_MAX, Task
from peerdisco.spec.running_task import RUNNING, TaskFacts
from peerdisco.spec.shuffle.contributions import MARK, Contributed, Wanted

SIZE_MAX = 1 << 62


def contribute(name: str, size: int, data: bytes, records: int = 0, marks: bytes = b"") -> None:
    """Publish this task's data and its size under `name`, for later stages to read.

    If the task succeeds, `size` is added to `total(name)`, and `data` to `contributions(name)`.

    The `records` in the data count among those that the task has made. `marks` is a bitmap of the
    data's join keys, for the coordinator (`spec/inputs/pruning.py`).
    Raises ValueError for a second call with the name, and if `data` is larger than `room()`.
    """
    facts = _facts()
    if KEY.fullmatch(name) is None or not 0 <= size <= SIZE_MAX:
        raise ValueError(f"invalid name or size for a task's shared data: {name!r:.100}, {size}")
    if name in facts.sizes:
        raise ValueError(f"the task has already contributed its data to {name}")
    if len(data) > room() or len(facts.side_results) >= KEYS_MAX:
        raise ValueError(f"the task's data for {name} exceeds the limit on side results")
    facts.side_results[MARK + name], facts.sizes[name] = bytes(data), int(size)
    facts.contributed_records[name] = records
    if marks:
        facts.marks[name] = marks


def room() -> int:
    """Return how many more bytes the task can publish apart from its output.

    This space is shared with the values stored by `put`.
    """
    return SIDE_BYTES_MAX - sum(map(len, _facts().side_results.values()))


def total(name: str) -> int:
    """Return the sum of the sizes that tasks have passed to `contribute` under `name`.

    The sum covers earlier stages, and the tasks of this stage that finished before this task began.
    The sizes from this stage are not part of the task's cache key, so the task's outputs must be
    correct for any such sizes.
    """
    return _find_summary(name).total


def contributions(name: str) -> Iterator[bytes]:
    """Yield the data that tasks of earlier stages have published under `name`, in task order.

    Raises ConnectionError if the data cannot be fetched.
    """
    summary = _find_summary(name)
    prefetched = _facts().prefetched
    if (name, summary.version) in prefetched:
        yield prefetched.pop((name, summary.version))
        return
    for results in fetch_contributions(name):
        # The contributions of one task arrive together, and a star join needs all of them.
        for other in _facts().contributed if summary.count == 1 else ():
            if (
                other.name != name
                and other.version == summary.version
                and MARK + other.name in results
            ):
                prefetched[other.name, other.version] = results[MARK + other.name]
        yield results[MARK + name]


def fetch_contributions(name: str) -> Iterator[Mapping[str, bytes]]:
    """Like `contributions`, but yield all side results of each of those tasks, by their keys."""
    summary = _find_summary(name)
    for place in range(summary.count):
        yield RUNNING.ask(Wanted(name, summary.version, place).key)


def contributions_version() -> Hashable:
    """Return a cache key for all the data that earlier stages have published with `contribute`.

    The key is equal in tasks that receive the same data under every name.
    """
    return tuple(
        (summary.name, summary.version) for summary in _facts().contributed if summary.count
    )


def _find_summary(name: str) -> Contributed:
    return next(
        (summary for summary in _facts().contributed if summary.name == name), Contributed(name, 0)
    )


def _facts() -> TaskFacts:
    if (facts := Task.unasked) is None:
        raise RuntimeError("data can be shared between tasks only while a task runs")
    return facts
