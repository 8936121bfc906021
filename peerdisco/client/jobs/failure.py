"""The exception that ended a job, with the type that it had on the node.

Nodes send it as data: the name of its class, its arguments and its attributes. Only classes that
this program has loaded are used, and none of their code runs here.
"""

from __future__ import annotations

from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any

from peerdisco.client.errors import JobError

SLOTS = (GetSetDescriptorType, MemberDescriptorType)


def original(failure: JobError) -> Exception | None:
    """The exception that a function of the job raised; None if it cannot be rebuilt here."""
    error = failure.error
    if error is None or not error.exception:
        return None
    from peerdisco.dataflow.values.trust import loads_untrusted

    try:
        made = _rebuilt(*loads_untrusted(error.exception))  # type: ignore[misc]  # checked by the call
    except Exception:  # it may be of any class, whose module may have changed
        return None
    if made is not None:
        notes = made.__dict__.get("__notes__")
        place = "\n".join((*failure.circumstances(), f"  of job {failure.job}")).strip()
        made.__dict__["__notes__"] = [*(notes if isinstance(notes, list) else ()), place]
    return made


def _rebuilt(
    module: str, name: str, arguments: tuple[Any, ...], attributes: dict[str, Any]
) -> Exception | None:
    from peerdisco.dataflow.values.program_values import find_loaded, lookup

    kind = find_loaded(module, name)
    if not isinstance(kind, type) or not issubclass(kind, Exception) or lookup(kind, "__del__"):
        return None
    base: Any = next(one for one in kind.__mro__ if one.__module__ == "builtins")
    made: Exception = base.__new__(kind, *arguments)
    base.__init__(made, *arguments)
    for key, value in attributes.items():
        if isinstance(lookup(kind, key), SLOTS):
            object.__setattr__(made, key, value)
        else:
            made.__dict__[key] = value
    return made
