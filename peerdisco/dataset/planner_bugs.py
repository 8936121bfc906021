"""Tells users when a query has failed because of a bug in the planner, and not because of them."""

from collections.abc import Iterator
from contextlib import contextmanager

from peerdisco.client.tracebacks import has_foreign_frame, is_expected
from peerdisco.errors import BadQuery

_LIBRARIES = ("duckdb", "_duckdb", "pyarrow")
_OUTSIDE_CAUSES = (OSError, MemoryError, ImportError, RecursionError, Warning)


@contextmanager
def reporting_planner_bugs() -> Iterator[None]:
    """Convert an internal error to a BadQuery, whose cause keeps the whole traceback."""
    try:
        yield
    except Exception as error:
        if not _is_bug(error):
            raise
        raise BadQuery(
            f"peerdisco failed to plan this query ({type(error).__name__}: {error}). This is a bug "
            "in peerdisco, so please report it with the query. It may help to split the query, "
            "and to call persist() on its first part"
        ) from error


def _is_bug(error: Exception) -> bool:
    if isinstance(error, _OUTSIDE_CAUSES) or is_expected(error):
        return False
    # Callers handle peerdisco's own exceptions. Planning also runs the user's generators and the
    # clients of object stores, whose errors must stay unchanged.
    package = type(error).__module__.partition(".")[0]
    return package in ("builtins", *_LIBRARIES) and not has_foreign_frame(error, _LIBRARIES)
