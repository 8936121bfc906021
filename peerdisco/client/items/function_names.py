"""Finds the display name of the function that a `peerdisco.map` or `Executor` job calls."""

from contextlib import suppress
from functools import partial

from peerdisco.jobpack import FUNCTION_CHARACTERS_MAX
from peerdisco_common.terminal import escape_line

_WRAPPER_NAMES = {
    ("peerdisco.joblib", "_call"): "joblib",
    ("peerdisco.worker.process.shell", "Shell"): "sh",
}


def function_name(function: object) -> str:
    """Return a function's name, the class name of another callable, or '' if that fails."""
    with suppress(Exception):  # an object may do anything when it is asked for an attribute
        while isinstance(function, partial):
            function = function.func
        name = getattr(function, "__qualname__", None) or getattr(function, "__name__", None)
        name = name if isinstance(name, str) else type(function).__qualname__
        name = _WRAPPER_NAMES.get((getattr(function, "__module__", ""), name), name)
        name = escape_line(name.rpartition("<locals>.")[2]).encode(errors="replace").decode()
        return name[:FUNCTION_CHARACTERS_MAX]
    return ""
