"""Detects whether a callable is an `async def` function, without calling it."""

from functools import partial
from inspect import getattr_static, isasyncgenfunction, iscoroutinefunction, isroutine
from typing import Any


def unwrap_callable(function: Any) -> Any:
    """Return the underlying function that runs when a callable is called.

    Partials and callable objects are unwrapped. The result is None for a `per_process` wrapper
    whose object is not known yet.
    """
    while isinstance(function, partial):
        function = function.func
    if isroutine(function) or isinstance(function, type):
        return function
    if is_per_process(function):
        return function.method
    return getattr_static(type(function), "__call__", None)


def is_per_process(function: Any) -> bool:
    """Return True if a callable is a `per_process` wrapper, or a `partial` of such a wrapper."""
    while isinstance(function, partial):
        function = function.func
    return type(function).__module__ == "peerdisco.program.per_process"


def is_async(function: Any) -> bool:
    """Return True if a callable is known to return a coroutine or an asynchronous generator."""
    unwrapped = unwrap_callable(function)
    return iscoroutinefunction(unwrapped) or isasyncgenfunction(unwrapped)
