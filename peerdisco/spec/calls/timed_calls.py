"""Counts the outcomes of a step's calls under `max_bad_records`, and judges them for the whole job.

A step that only skips rows is more likely broken than its rows, so it must not empty a result. If a
row's call times out, the cause may be a slow model or an outage, so that verdict must not outlast
its job either.

The counts are task counters, so a reused task brings its own along. This module is pure.
"""

from collections.abc import Iterable, Iterator

from peerdisco.spec.reports.counters import INTERNAL, sum_counters
from peerdisco_common.plural import plural
from peerdisco_common.rest.bad_records import NO_SUCCESS

_SUCCEEDED = f"{INTERNAL}succeeded "
_TIMED_OUT = f"{INTERNAL}timed out "
_SKIPPED = f"{INTERNAL}skipped "
SKIPPED_ROWS_MAX = 3
"""A step without a successful call may skip this many rows, so that a tiny input can be all bad."""


def name_success_counter(operator: int) -> str:
    """Return the name of the counter that is not 0 if a call of a step has succeeded.

    It omits the function's name, which may differ in a job that resumes this one.
    """
    return f"{_SUCCEEDED}{operator}"


def name_timeout_counter(operator: int, step: str) -> str:
    """Return the name of the counter of the rows that a step has skipped after timeouts."""
    return f"{_TIMED_OUT}{operator} {step}"


def name_skip_counter(operator: int, step: str) -> str:
    """Return the name of the counter of all rows that a step has skipped."""
    return f"{_SKIPPED}{operator} {step}"


def list_success_counters(names: Iterable[str]) -> list[str]:
    """Return the names of success counters. A task that may skip rows has one for each step."""
    return [name for name in names if name.startswith(_SUCCEEDED)]


def has_timeouts(counters: Iterable[tuple[str, int]]) -> bool:
    """Return True if the counters show a row that was skipped because its call timed out."""
    return any(count and name.startswith(_TIMED_OUT) for name, count in counters)


def explain_lack_of_success(counters: Iterable[tuple[str, int]]) -> str:
    """Return an error message if a step has lost rows without any successful call, or ""."""
    totals = sum_counters(counters)
    for step, rows in _list_failing_steps(totals, _TIMED_OUT):
        return (
            f"no call of the step '{step}' has succeeded, and {plural(rows, 'row')} exceeded "
            "its call_timeout, so max_bad_records does not apply. Raise call_timeout, warm a "
            "model up in the constructor of a per_process class, or check the server that the "
            "function calls"
        )
    for step, rows in _list_failing_steps(totals, _SKIPPED):
        if rows > SKIPPED_ROWS_MAX:
            return (
                f"{NO_SUCCESS} '{step}' has succeeded, and {rows:,} rows have failed, so "
                "max_bad_records does not apply. If all rows may be bad, catch the error in the "
                "function"
            )
    return ""


def _list_failing_steps(totals: dict[str, int], prefix: str) -> Iterator[tuple[str, int]]:
    """Yield the name and the count of each step that has such a counter, but no success."""
    for name, rows in totals.items():
        operator, _, step = name.removeprefix(prefix).partition(" ")
        if rows and name.startswith(prefix) and not totals.get(name_success_counter(int(operator))):
            yield step, rows
