"""The name under which lists show the function of a job over items."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from peerdisco.jobpack import FUNCTION_CHARACTERS_MAX
from peerdisco_common.terminal import escape_line

_OWN = {("peerdisco.joblib", "_call"): "joblib", ("peerdisco.worker.process.shell", "Shell"): "sh"}


def function_name(function: object) -> str:
    """The name of a function, or of the class of any other callable; empty if unknown."""
    with suppress(Exception):  # an object may do anything when it is asked for an attribute
        while isinstance(function, partial):
            function = function.func
        name = getattr(function, "__qualname__", None) or getattr(function, "__name__", None)
        name = name if isinstance(name, str) else type(function).__qualname__
        name = _OWN.get((getattr(function, "__module__", ""), name), name)
        name = escape_line(name.rpartition("<locals>.")[2]).encode(errors="replace").decode()
        return name[:FUNCTION_CHARACTERS_MAX]
    return ""
