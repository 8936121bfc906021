"""`increment_counter`, and the counts of the task that runs now. Next: `spec/counters.py`."""

from __future__ import annotations

from operator import index

from peerdisco.spec.counters import NAME_CHARACTERS_MAX, NAMES_MAX, Counters, has_room

COUNT_MAX = (1 << 63) - 1


class _Counting:
    """Where the running task counts; `Task` knows that too, but takes longer to ask."""

    __slots__ = ("counts", "has_task", "is_forked")

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}
        self.has_task = self.is_forked = False


_NOW = _Counting()


def increment_counter(name: str, n: int = 1) -> None:
    """Add an integer to one of the job's counters, whose sums `Job.counters()` returns.

    A task counts once, however often it runs. Outside a task the call has no effect.
    """
    if type(n) is not int:
        n = _integer(name, n)
    try:
        _NOW.counts[name] += n  # CPython switches no threads within this statement
    except (KeyError, TypeError):
        pass
    else:
        return
    _check_new(name)
    if _NOW.has_task:
        name = str.__str__(name)  # a subclass, such as numpy's, cannot be encoded
        _NOW.counts.setdefault(name, 0)
        _NOW.counts[name] += n


def count_into(counts: dict[str, int] | None) -> None:
    """Let `increment_counter` change these counts from now on; None outside a task."""
    _NOW.counts, _NOW.has_task = ({}, False) if counts is None else (counts, True)
    _NOW.is_forked = False


def refuse_counts() -> None:
    """Let `increment_counter` raise in a task's forked child, whose counts would be lost."""
    _NOW.counts, _NOW.is_forked = {}, _NOW.has_task


def reported(counts: dict[str, int]) -> Counters:
    """A task's counts for its node. Raises OverflowError."""
    counters = tuple(counts.copy().items())  # a thread may still count
    for name, count in counters:
        if abs(count) > COUNT_MAX:
            raise OverflowError(f"the counter {name!r} exceeds 64 bits: count in a larger unit")
    return counters


def _integer(name: str, n: int) -> int:
    try:
        return index(n)
    except TypeError:
        raise TypeError(
            f"the counter {name!r:.100} takes integers; got {n!r:.100}. Convert it with int()"
        ) from None


def _check_new(name: object) -> None:
    if _NOW.is_forked:
        raise RuntimeError(
            f"cannot count {name!r:.100} in a child process: return the number to its task"
        )
    if not isinstance(name, str):
        raise TypeError(f"a counter's name must be a string; got {name!r:.100}")
    if not (0 < len(name) <= NAME_CHARACTERS_MAX and name.isprintable()):
        raise ValueError(
            f"invalid counter name {name!r:.120}: use 1-{NAME_CHARACTERS_MAX} printable characters"
        )
    if not has_room(list(_NOW.counts)) and name not in _NOW.counts:
        raise ValueError(
            f"too many counters: {name!r} is one more than the {NAMES_MAX} that a task can have. "
            "To count by a value of the data, yield it as a key"
        )
