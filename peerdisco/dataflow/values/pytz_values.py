"""Constructors for the time zones of pytz, which pandas 2 uses. Imported on demand.

Zones are looked up among those that this machine has. See also `constructors.py`.
"""

from typing import Any

import pytz

from peerdisco.dataflow.values.constructors import Constructor, unknown_zone


def _zone(key: str, *offset: Any) -> Any:
    """Return pytz's time zone object for a zone name and a UTC offset.

    pytz has a separate object for each offset that the zone has ever used.
    """
    try:
        zone = pytz.timezone(key)
    except KeyError:
        raise unknown_zone(key) from None
    for variant in (zone, *getattr(zone, "_tzinfos", {}).values()):
        if variant.__reduce__()[1] == (key, *offset):
            return variant
    raise unknown_zone(f"{key} with the offset {offset}")


CONSTRUCTORS = {
    "FixedOffset": Constructor(pytz.FixedOffset),
    "_UTC": Constructor(lambda: pytz.UTC),
    "_p": Constructor(_zone),
}
