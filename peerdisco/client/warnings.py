"""Warnings that point at the user's code, and suggestions for mistyped names."""

import sys
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from peerdisco_common.contexts import assigned
from peerdisco_common.urls import mask_web_logins

_OWN = __name__.partition(".")[0]
_deferred: ContextVar[list[str] | None] = ContextVar("deferred_warnings", default=None)


def warn(message: str) -> None:
    """Issue a warning that points at the line of the user's code that called into peerdisco."""
    message = mask_web_logins(message)
    deferred = _deferred.get()
    if deferred is not None:
        deferred.append(message)
        return
    level = 1
    frame = sys._getframe()  # noqa: SLF001 - the frames that `stacklevel` counts
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith(_OWN):
        level += 1
        frame = frame.f_back
    warnings.warn(message, stacklevel=level)


@contextmanager
def deferred_warnings() -> Iterator[list[str]]:
    """Collect the messages that this thread passes to `warn`, instead of issuing them."""
    messages: list[str] = []
    with assigned(_deferred, messages):
        yield messages


def did_you_mean(name: str, known: Iterable[str], cutoff: float = 0.6) -> str:
    """Return a "did you mean" suffix for an error message, or '' if no known name is similar."""
    from difflib import get_close_matches  # only needed for errors

    return "".join(
        f"; did you mean {match}?" for match in get_close_matches(name, known, 1, cutoff)
    )
