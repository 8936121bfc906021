"""Sends the program's `decimal` context to its tasks, so that they round as the program does."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from decimal import Context

DEFAULTS: Mapping[str, Any] = {
    "prec": 28,
    "rounding": "ROUND_HALF_EVEN",
    "Emin": -999_999,
    "Emax": 999_999,
    "capitals": 1,
    "clamp": 0,
    "traps": ("DivisionByZero", "InvalidOperation", "Overflow"),
}


def describe_context() -> dict[str, Any] | None:
    """Return this thread's context as plain values, or None if it is Python's default."""
    if (decimal := sys.modules.get("decimal")) is None:
        return None
    context = decimal.getcontext()
    settings = {name: getattr(context, name) for name in DEFAULTS}
    settings["traps"] = tuple(sorted(kind.__name__ for kind, on in context.traps.items() if on))
    return None if settings == DEFAULTS else settings


def build_context(settings: Mapping[str, Any]) -> Context:
    """Create the context that `describe_context` has described."""
    import decimal

    traps = [getattr(decimal, name) for name in settings["traps"]]
    return decimal.Context(**{**settings, "traps": traps})


@contextmanager
def applied_to_new_threads(settings: Mapping[str, Any]) -> Iterator[None]:
    """Make threads start with the described context while the `with` block runs."""
    import decimal

    def set_default(context: Context) -> None:
        for name in DEFAULTS:
            setattr(decimal.DefaultContext, name, getattr(context, name))

    decimal.getcontext()  # This thread's own context must not be derived from the new default.
    before = decimal.DefaultContext.copy()
    set_default(build_context(settings))
    try:
        yield
    finally:
        set_default(before)
