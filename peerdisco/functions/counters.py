"""`increment_counter`, which adds to a counter of the running task.

See `spec/reports/counters.py`.
"""

from operator import index

from peerdisco.spec.reports.counters import NAME_CHARACTERS_MAX, NAMES_MAX, Counters, has_room
from peerdisco.spec.running_task import CALL_COUNTS, RUNNING

COUNT_MAX = (1 << 63) - 1


def increment_counter(name: str, n: int = 1) -> None:
    """Add the integer `n` to a named counter, whose total `Job.counters()` returns.

    A task that is retried counts only once. Outside a task, the call has no effect.

    Example:
        >>> import peerdisco
        >>> def count_letters(line, params):
        ...     peerdisco.increment_counter("letters", len(line))
        ...     yield line, 1
        >>> job = peerdisco.Job().run(input=["raw://hello"], map=count_letters)
        >>> urls = job.wait()
        >>> job.counters()
        {'letters': 5}
    """
    if type(n) is not int:
        n = _integer(name, n)
    if (counts := CALL_COUNTS.get()) is None or RUNNING.is_forked:
        counts = RUNNING.counts
    try:
        counts[name] += n  # CPython switches no threads within this statement
    except KeyError, TypeError:
        pass
    else:
        return
    _check_new(name)
    if RUNNING.facts is not None:
        name = str.__str__(name)  # a subclass, such as numpy's, cannot be encoded
        counts.setdefault(name, 0)
        counts[name] += n


def reported(counts: dict[str, int]) -> Counters:
    """Return a task's counters as `(name, count)` pairs to send to the node.

    Raises OverflowError if a count exceeds 64 bits.
    """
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
    if RUNNING.is_forked:
        raise RuntimeError(
            f"cannot count {name!r:.100} in a child process: return the number to the task's main "
            "process, and count it there"
        )
    if not isinstance(name, str):
        raise TypeError(f"a counter's name must be a string; got {name!r:.100}")
    if not (0 < len(name) <= NAME_CHARACTERS_MAX and name.isprintable()):
        raise ValueError(
            f"invalid counter name {name!r:.120}: use 1-{NAME_CHARACTERS_MAX} printable characters"
        )
    if not has_room(list(RUNNING.counts)) and name not in RUNNING.counts:
        raise ValueError(
            f"too many counters: {name!r} would exceed the {NAMES_MAX} counters that a task can "
            "have. To count each value in the data, yield the value as a key instead"
        )
