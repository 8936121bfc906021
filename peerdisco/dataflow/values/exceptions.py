"""Rebuilds exceptions from their arguments and attributes, without calling their constructors.

A constructor often takes other arguments than it passes on, so calling it again would fail, or
change the message. The other side is `as_data` in `peerdisco/worker/failure.py`.
"""

from contextlib import suppress
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any

from peerdisco.dataflow.values.trust import loads_untrusted

SLOTS = (GetSetDescriptorType, MemberDescriptorType)


def exception_in(data: bytes) -> Exception | None:
    """Rebuild an exception that a node has sent as plain data. Return None if that is impossible.

    Only classes that this program has loaded are used, and none of their code runs.
    """
    from peerdisco.dataflow.values.program_values import find_loaded, lookup

    with suppress(Exception):  # the class is arbitrary, and its module may have changed
        loaded: Any = loads_untrusted(data)
        module, name, arguments, attributes = loaded
        kind = find_loaded(module, name)
        if isinstance(kind, type) and issubclass(kind, Exception) and not lookup(kind, "__del__"):
            return rebuilt(kind, arguments, attributes)
    return None


def rebuilt[E: BaseException](
    kind: type[E], arguments: tuple[Any, ...], attributes: dict[str, Any]
) -> E:
    """Build an exception without calling its constructor.

    Pickled results refer to this function by name.
    """
    from peerdisco.dataflow.values.program_values import lookup

    base = builtin_base(kind)
    exception: E = base.__new__(kind, *arguments)
    base.__init__(exception, *arguments)
    for key, value in attributes.items():
        if isinstance(lookup(kind, key), SLOTS):
            object.__setattr__(exception, key, value)
        else:
            exception.__dict__[key] = value
    return exception


def builtin_base(kind: type) -> Any:
    """Return the nearest built-in base of a class."""
    return next(base for base in kind.__mro__ if base.__module__ == "builtins")
