"""A scheduled run's interval acts as an ordinary tuple, and records every use of its start."""

import copy
import json
import pickle
from datetime import datetime
from zoneinfo import ZoneInfo

import msgspec
import pytest

from peerdisco.client.runs.current import Steps
from peerdisco.client.runs.interval import Interval
from peerdisco.client.runs.start_watching import watch_start
from peerdisco.program.fingerprint import Fingerprint
from peerdisco.spec.reports.run_logs import START_USED

pytestmark = pytest.mark.ci

ZONE = ZoneInfo("Europe/Berlin")
# The start is in the hour that daylight saving repeats, so a careless copy would change it.
PLAIN = Interval(
    datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZONE), datetime(2026, 10, 26, tzinfo=ZONE)
)
NAMES = {"copy": copy, "json": json, "msgspec": msgspec, "pickle": pickle}
NAMES |= {"Fingerprint": Fingerprint, "Interval": Interval, "PLAIN": PLAIN}
SAFE = ["i.end", "len(i)", "bool(i)", "isinstance(i, Interval)", "isinstance(i, dict)"]
USES = """
i.start
i[0]
i[-1]
i[:1]
[*i]
list(reversed(i))
min(i)
i._asdict()
i._replace(end=None)
type(i)(*i)
i.contains("t")
str(i)
f"{i}"
"{0.start}".format(i)
"%s %s" % i
"%r %r" % i
(1,) + i
i + (1,)
PLAIN == i
hash(i)
copy.deepcopy(i)
pickle.dumps(i)
json.dumps(i, default=str)
msgspec.json.encode(i)
Fingerprint([i]).digest
""".strip().splitlines()


@pytest.mark.parametrize("expression", SAFE + USES)
def test_only_the_end_can_be_read_unnoticed(monkeypatch, expression):
    expected = eval(expression, NAMES | {"i": PLAIN})
    markers = set()
    monkeypatch.setattr(Steps, "add_marker", lambda _, marker: markers.add(marker))
    result = eval(expression, NAMES | {"i": watch_start(PLAIN)})
    assert markers == (set() if expression in SAFE else {START_USED})
    assert repr(result) == repr(expected)


def test_an_interval_without_a_start_can_be_watched():
    assert tuple(watch_start(PLAIN._replace(start=None))) == (None, PLAIN.end)
