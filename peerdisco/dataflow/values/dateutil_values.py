"""Constructors for the time zones of dateutil. Imported only where it is installed.

Zones are looked up by name among those that this machine has; their rules, which pickles hold too,
are left out. See also `constructors.py`.
"""

import re
from typing import Any

from dateutil import tz

from peerdisco.dataflow.values.constructors import Constructor, unknown_zone

_KEY = re.compile(r"(?:.*/zoneinfo/)?([A-Za-z0-9_+-]+(?:/[A-Za-z0-9_+-]+)*)")
"""The name of a zone, alone or as the end of a file's path."""


def _zone(*names: Any) -> Any:
    """Look up a zone by its name or, as some versions of dateutil pickle it, its file's path."""
    text = next(name for name in names if type(name) is str)
    key = _KEY.fullmatch(text)
    zone = None if key is None else tz.gettz(key[1])
    if zone is None:
        raise unknown_zone(text)
    return zone


def _offset(*arguments: Any) -> Any:
    """Build a `tzoffset`; some versions of dateutil pickle its arguments, others its state."""
    return tz.tzoffset(*arguments) if arguments else tz.tzoffset.__new__(tz.tzoffset)


def _set_offset(zone: Any, state: dict[str, Any]) -> None:
    vars(zone).update(vars(tz.tzoffset(state["_name"], state["_offset"])))


def _ignore(zone: Any, state: Any) -> None:
    """Ignore the pickled state, since a zone that was looked up is complete."""


CONSTRUCTORS = {
    "_ttinfo": Constructor(object, fill=_ignore),
    "_unpickle": Constructor(_zone),
    "tzfile": Constructor(_zone, tz.tzfile, _ignore),
    "tzlocal": Constructor(tz.tzlocal, tz.tzlocal, _ignore),
    "tzoffset": Constructor(_offset, tz.tzoffset, _set_offset),
    "tzutc": Constructor(tz.tzutc, tz.tzutc, _ignore),
}
