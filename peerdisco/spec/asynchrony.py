"""Tells from the outside whether a callable is an `async def`."""

from __future__ import annotations

from functools import partial
from inspect import getattr_static, isasyncgenfunction, iscoroutinefunction, isroutine
from typing import Any


def defined(function: Any) -> Any:
    """The function that a call runs; None for a `per_process` whose object is not known yet."""
    while isinstance(function, partial):
        function = function.func
    if isroutine(function) or isinstance(function, type):
        return function
    if is_per_process(function):
        return function.method
    return getattr_static(type(function), "__call__", None)


def is_per_process(function: Any) -> bool:
    """Whether it is a `per_process`, also within a `partial`."""
    while isinstance(function, partial):
        function = function.func
    return type(function).__module__ == "peerdisco.program.per_process"


def is_async(function: Any) -> bool:
    """Whether a call is known to return a coroutine or an asynchronous generator."""
    return iscoroutinefunction(found := defined(function)) or isasyncgenfunction(found)
