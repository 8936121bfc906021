"""Detects records that a function returns when it should have written them.

The task ignores such a return value, so those records would otherwise be lost silently.

The client refuses such functions if it can tell; a wrapper or a lambda hides them until they run.
"""

from collections.abc import Iterable, Mapping
from inspect import isasyncgen, iscoroutine, isgenerator
from typing import Any

from peerdisco.dataflow.columns import ManyRecords
from peerdisco.spec.option_checks import NOT_ASYNC
from peerdisco.worker.loading import BadFunctions

WITH_OUT = "a reduce that takes (iter, out, params)"
USE_OUT = "write them with out.add(key, value), or take (iter, params)"


def check_has_run(name: str, returned: Any, remedy: str) -> None:
    """Raise BadFunctions if a call has returned a generator or a coroutine instead of running."""
    if iscoroutine(returned):
        returned.close()  # or Python would warn that it was never awaited
    if iscoroutine(returned) or isasyncgen(returned):
        raise BadFunctions(f"{name} {NOT_ASYNC}")
    if isgenerator(returned):
        raise BadFunctions(f"{name} yields records, which would be lost: {remedy}")


def check_no_records(name: str, returned: Any, remedy: str, *, has_written: bool) -> None:
    """Refuse a function that yields or returns records instead of writing them."""
    check_has_run(name, returned, remedy)
    if not has_written and _has_records(returned):
        raise BadFunctions(f"{name} returns records, which would be lost: {remedy}")


def _has_records(returned: Any) -> bool:
    if isinstance(returned, ManyRecords):
        return True
    if not isinstance(returned, Iterable) or isinstance(returned, Mapping):
        return False  # A function may return its state.
    try:
        first = next(iter(returned), None)
    except TypeError:  # an array without dimensions
        return False
    return isinstance(first, ManyRecords) or (isinstance(first, tuple | list) and len(first) == 2)
