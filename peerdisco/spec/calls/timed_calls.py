"""Counts the outcomes of a step's calls under `call_timeout`, and judges them for the whole job.

A row whose call times out may be skipped as a bad record, but the cause may be a slow model or an
outage instead of the row. Such a verdict must therefore neither empty a result nor outlast its job.

The counts are task counters, so a reused task brings its own along. This module is pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from peerdisco.spec.reports.counters import INTERNAL, sum_counters
from peerdisco_common.plural import plural

_SUCCEEDED = f"{INTERNAL}succeeded "
_TIMED_OUT = f"{INTERNAL}timed out "


def name_success_counter(operator: int) -> str:
    """Return the name of the counter of a step's successful calls.

    It omits the function's name, which may differ in a job that resumes this one.
    """
    return f"{_SUCCEEDED}{operator}"


def name_timeout_counter(operator: int, step: str) -> str:
    """Return the name of the counter of the rows that a step has skipped after timeouts."""
    return f"{_TIMED_OUT}{operator} {step}"


def has_timeouts(counters: Iterable[tuple[str, int]]) -> bool:
    """Return True if the counters show a row that was skipped because its call timed out."""
    return any(count and name.startswith(_TIMED_OUT) for name, count in counters)


def explain_lack_of_success(counters: Iterable[tuple[str, int]]) -> str:
    """Return an error message if calls of a step have timed out and none has succeeded, or ""."""
    totals = sum_counters(counters)
    for name, rows in totals.items():
        if not has_timeouts([(name, rows)]):
            continue
        operator, _, step = name.removeprefix(_TIMED_OUT).partition(" ")
        if not totals.get(name_success_counter(int(operator))):
            return (
                f"no call of the step '{step}' has succeeded, and {plural(rows, 'row')} exceeded "
                "its call_timeout, so max_bad_records does not apply. Raise call_timeout, warm a "
                "model up in the constructor of a per_process class, or check the server that the "
                "function calls"
            )
    return ""
