"""Values that only hold data come back without trust, as what they were."""

import array
import collections
import datetime as dt
import http
import importlib
import ipaddress
import pickle
import re
import time
import types
import uuid
import zoneinfo
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any

import pytest

from peerdisco.dataflow.errors import UnsafeRecord
from peerdisco.dataflow.values.trust import loads_untrusted

pytestmark = pytest.mark.ci


def loaded(pickled):
    return loads_untrusted(pickled)


BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")
VALUES: list[Any] = [
    uuid.UUID(int=7),
    uuid.UUID(int=7, is_safe=uuid.SafeUUID.safe),
    PurePosixPath("a/b"),
    PureWindowsPath("a\\b"),
    Path("a") / "b",
    dt.datetime(2026, 7, 1, 14, tzinfo=BERLIN),
    dt.time(14, tzinfo=zoneinfo.ZoneInfo("UTC")),
    time.gmtime(0),
    ipaddress.ip_network("10.0.0.0/8"),
    ipaddress.ip_interface("::1/64"),
    re.compile("a+", re.IGNORECASE),
    re.compile(b"a+"),
    collections.ChainMap({"a": 1}, {"b": 2}),
    collections.UserDict({"a": 1}),
    collections.UserList([1, 2]),
    collections.UserString("word"),
    collections.defaultdict(None, {"a": 1}),
    types.SimpleNamespace(a=1, b=[2]),
    array.array("d", [1.5, 2.5]),
    http.HTTPStatus.NOT_FOUND,
    ...,
    NotImplemented,
    int,
    list[int],
]


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
@pytest.mark.parametrize("protocol", [1, 2, 5])
def test_values_of_the_standard_library_are_rebuilt(value, protocol):
    """Protocol 1 is that of Disco's streams, with the names of Python 2."""
    rebuilt, (again,) = loaded(pickle.dumps((value, [value]), protocol))
    assert (type(value), value) == (type(rebuilt), rebuilt)
    assert rebuilt is again
    assert vars(value) == vars(rebuilt) if hasattr(value, "__dict__") else True


@pytest.mark.quick
def test_exceptions_in_records_are_rebuilt():
    error = ValueError("no number", 7)
    error.add_note("in line 3")
    rebuilt = loaded(pickle.dumps(error, 5))
    assert (ValueError, error.args, ["in line 3"]) == (
        type(rebuilt),
        rebuilt.args,
        rebuilt.__notes__,
    )


@pytest.mark.quick
def test_zones_of_dateutil_are_rebuilt():
    tz: Any = pytest.importorskip("dateutil.tz")
    for zone in (tz.tzutc(), tz.tzoffset("CEST", 7200), tz.gettz("Europe/Berlin"), tz.tzlocal()):
        moment = dt.datetime(2026, 7, 1, 14, tzinfo=zone)
        rebuilt = loaded(pickle.dumps(moment, 5))
        assert (moment, zone, moment.utcoffset()) == (rebuilt, rebuilt.tzinfo, rebuilt.utcoffset())


@pytest.mark.quick
def test_zones_of_pytz_are_rebuilt():
    pytz: Any = pytest.importorskip("pytz")
    berlin = pytz.timezone("Europe/Berlin")
    summer = berlin.localize(dt.datetime.fromisoformat("2026-07-01T14:00"))
    for zone in (pytz.UTC, berlin, summer.tzinfo, pytz.FixedOffset(60)):
        assert loaded(pickle.dumps(zone, 5)) is zone


@pytest.mark.quick
def test_a_zone_that_is_not_known_here_is_named(monkeypatch):
    pickled = pickle.dumps(VALUES[5], 5).replace(b"Europe/Berlin", b"Europe/Utopia")
    with pytest.raises(UnsafeRecord, match=r"Europe/Utopia.*tzdata"):
        loaded(pickled)


@pytest.mark.quick
def test_a_library_that_is_not_installed_is_named(monkeypatch):
    real = importlib.import_module

    def without_pandas(name, *more):
        if name == "pandas":
            raise ImportError(name)
        return real(name, *more)

    monkeypatch.setattr("peerdisco.dataflow.values.constructors.import_module", without_pandas)
    with pytest.raises(UnsafeRecord, match=r"pandas.*not installed.*pip install pandas"):
        loaded(b"\x80\x05cpandas\nNA\n.")
