"""Finds the record at which a function has failed in the variables of its traceback.

Remembering each record would slow every task. So this shows variables as they are at the failure:
the first parameter of a map, or else the variables of the outermost function's running loops. No
others are shown, since they may hold secrets.
"""

import inspect
import re
import reprlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from types import TracebackType
from typing import Any

from peerdisco.program.bytecode import loop_variables
from peerdisco.program.hints import signature
from peerdisco.program.per_process import PerProcess

VALUE_CHARACTERS_MAX = 300
ITEMS_MAX = 20
"""The most items that are shown of each list or dictionary in a record."""

_ADDRESS = re.compile(r" at 0x[0-9a-f]+>")
_SHORT = reprlib.Repr(
    maxlevel=3,
    maxstring=VALUE_CHARACTERS_MAX,
    maxother=VALUE_CHARACTERS_MAX,
    maxlong=VALUE_CHARACTERS_MAX,
    maxlist=ITEMS_MAX,
    maxtuple=ITEMS_MAX,
    maxdict=ITEMS_MAX,
    maxset=ITEMS_MAX,
)


def describe_record(
    calls: Sequence[TracebackType], maps: Sequence[Callable[..., Any] | None]
) -> str:
    """Describe the record at which a function has failed, for example as `line = 'text'`.

    `calls` contains the traceback's frames in the user's code, outermost first.
    """
    if not calls:
        return ""
    with suppress(Exception):  # the user's objects may fail in any way
        for call, mapper in product(calls, maps):
            if mapper is not None and call.tb_frame.f_code is _code_of(mapper):
                entry = next(iter(signature(mapper).parameters))
                return f"{entry} = {_format_value(call.tb_frame.f_locals[entry])}"
        values = calls[0].tb_frame.f_locals
        return ", ".join(
            f"{name} = {_format_value(values[name])}"
            for name in dict.fromkeys(loop_variables(calls[0]))
            if name in values and not isinstance(values[name], Iterator)
        )
    return ""


def record_text(record: object, characters_max: int) -> str:
    """Return the start of a line without its line ending, or a short `repr` of any other record."""
    if isinstance(record, bytes):
        record = record[: 4 * characters_max].decode(errors="backslashreplace")
    if isinstance(record, str):
        return record[:characters_max].removesuffix("\n").removesuffix("\r")
    with suppress(Exception):  # the user's objects may fail in any way
        return _format_value(record)
    return f"<{type(record).__name__}>"


def without_addresses(text: str) -> str:
    """Remove memory addresses, as in `<Foo at 0x1234>`, from a string."""
    return _ADDRESS.sub(">", text)


def _code_of(function: Any) -> object:
    """Return the code object of a function, method, partial or callable object, or None."""
    function = function.func if isinstance(function, partial) else function
    if isinstance(function, PerProcess):
        function = function.method or function
    function = inspect.unwrap(function)
    return getattr(function, "__code__", None) or getattr(function.__call__, "__code__", None)


def _format_value(value: object) -> str:
    """Format a value as one short line, without memory addresses, which differ between attempts."""
    if isinstance(value, bytes):
        value = value[: VALUE_CHARACTERS_MAX + 1]
    text = without_addresses(" ".join(_SHORT.repr(value).splitlines()))
    return text if len(text) <= VALUE_CHARACTERS_MAX else f"{text[:VALUE_CHARACTERS_MAX]}..."
