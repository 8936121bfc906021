"""Notices whether a scheduled program obtains the start of its interval.

Only a program that knows nothing but the end may replace a snapshot with fewer rows
(`dataset/writes/reloading.py`). Reading `end` is therefore listed as safe, and every other
attribute and operator counts as a use of the start. The program receives ordinary values from them.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from datetime import datetime, tzinfo
from types import WrapperDescriptorType
from typing import Any

from peerdisco.client.runs.current import Steps
from peerdisco.spec.reports import run_logs


def watch_start(interval: Any) -> Any:
    """Return a copy of an `Interval` that records any use of its start in the run's journal."""
    base = _derive_watched(type(interval), interval, safe={"end", "__len__"})

    class Interval(base):  # type: ignore[misc, valid-type]
        __slots__ = ()

        def __new__(cls, *items: Any, **named: Any) -> Any:
            return type(interval)(*items, **named)  # Libraries rebuild a tuple through its class.

        def __radd__(self, other: object) -> Any:
            return other + tuple(self) if isinstance(other, tuple) else NotImplemented

    # C code can take the items of a tuple without calling any method, as `"%s to %s" % interval`
    # does. Such code must still ask the start's time zone for its offset.
    start: datetime | None = interval.start
    if start is not None:
        start = start.replace(tzinfo=_derive_watched(tzinfo, start.tzinfo)())
    return tuple.__new__(Interval, (start, interval.end))


def _derive_watched(kind: type[Any], plain: object, safe: Container[str] = ()) -> type[Any]:
    """Return a subclass whose objects act as `plain`, and record each unsafe operation."""

    def get_attribute(_: object, name: str) -> Any:
        if name not in safe and name != "__class__":  # `isinstance` reads the class.
            Steps.current.add_marker(run_logs.START_USED)
        return getattr(plain, name)

    def forward(name: str) -> Callable[..., Any]:
        return lambda self, *arguments: get_attribute(self, name)(*arguments)

    # Python looks up operators in the class, without calling `__getattribute__`.
    operators = {
        name: forward(name)
        for base in kind.__mro__
        for name, member in vars(base).items()
        if isinstance(member, WrapperDescriptorType) and name != "__init__"
    }
    members = operators | {"__getattribute__": get_attribute, "__slots__": ()}
    return type(kind.__name__, (kind,), members)
