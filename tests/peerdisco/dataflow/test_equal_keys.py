"""What Python takes for one key gets one label, whatever types the tasks have made it of."""

import collections
import datetime as dt
import decimal
import fractions
import zoneinfo
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from peerdisco.dataflow.keys import key_bytes, labels_of

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("both_loops")]

BERLIN, CEST = zoneinfo.ZoneInfo("Europe/Berlin"), dt.timezone(dt.timedelta(hours=2))


@dataclass(frozen=True)
class Edge:
    """A key as programs define them."""

    source: Any
    target: Any
    weight: int = field(default=1, compare=False)


class Pair(NamedTuple):
    """Equals a tuple."""

    first: Any
    second: Any


ZONES = [dt.UTC, CEST, BERLIN, *map(zoneinfo.ZoneInfo, ["Asia/Kolkata", "America/St_Johns"])]
MOMENTS = st.datetimes(
    dt.datetime.fromisoformat("1950-01-01"),
    dt.datetime.fromisoformat("2037-01-01"),
    timezones=st.sampled_from(ZONES),
)


def _number_alike(number, kind):
    try:
        alike = kind(number)
    except ValueError, OverflowError:  # nan and inf are no fractions
        return number
    return alike if alike == number else number


def _alike(key, draw):
    """A key that Python takes for the same, made of other types."""
    match key:
        case bool() | int() | float():
            kinds = [int, float, complex, decimal.Decimal, fractions.Fraction, bool]
            return _number_alike(key, draw(st.sampled_from(kinds)))
        case dt.datetime():
            return key.astimezone(draw(st.sampled_from(ZONES)))
        case str():
            return draw(st.sampled_from([str, collections.UserString]))(key)
        case frozenset():
            return frozenset(_alike(part, draw) for part in sorted(key, key=repr, reverse=True))
        case (one, other):
            return draw(st.sampled_from([tuple, Pair._make]))(
                (_alike(one, draw), _alike(other, draw))
            )
        case Edge():
            return Edge(_alike(key.source, draw), _alike(key.target, draw), weight=7)
    return key


PLAIN = st.one_of(st.text(), st.integers(), st.floats(), st.booleans(), st.none(), MOMENTS)
KEYS: Any = st.deferred(
    lambda: st.one_of(
        PLAIN, st.tuples(KEYS, KEYS), st.frozensets(KEYS), st.builds(Edge, KEYS, KEYS)
    )
)


@given(KEYS, st.data())
def test_equal_keys_get_the_same_label(key, data):
    other = _alike(key, data.draw)
    assume(key == other and hash(key) == hash(other))  # unlike nan, and an hour that comes twice
    assert len(set(labels_of([key, other], 1 << 32))) == 1


def test_numpy_scalars_encode_like_equal_python_values():
    np = pytest.importorskip("numpy")

    moment, day = dt.datetime.fromisoformat("2026-07-01T12:00"), dt.date(2026, 7, 1)
    record = np.array([(1, "a")], dtype=[("n", "i4"), ("s", "U3")])[0]
    for one, other in [
        (np.int8(3), 3),
        (np.float32(0.5), 0.5),
        (np.longdouble(1.5), 1.5),
        (np.complex64(1), 1),
        (np.True_, True),
        (np.str_("a"), "a"),
        (np.bytes_(b"a"), b"a"),
        (np.datetime64(moment, "s"), moment),
        (np.datetime64(moment, "s"), np.datetime64(moment, "ns")),
        (np.datetime64(day), day),
        (np.timedelta64(36, "h"), dt.timedelta(days=1.5)),
        (np.timedelta64(12, "M"), np.timedelta64(1, "Y")),
        (record, record.copy()),
    ]:
        assert one == other
        assert key_bytes(one) == key_bytes(other), one
        assert key_bytes((one, "x")) == key_bytes((other, "x")), one


def test_pandas_times_encode_like_equal_python_values():
    pd = pytest.importorskip("pandas")

    moment = dt.datetime(2026, 7, 1, 14, tzinfo=BERLIN)
    for one, other in [
        (pd.Timestamp(moment), moment),
        (pd.Timestamp(moment), pd.Timestamp(moment).tz_convert("Asia/Tokyo").as_unit("ns")),
        (pd.Timestamp("2026-07-01"), dt.datetime.fromisoformat("2026-07-01")),
        (pd.Timedelta("36h"), dt.timedelta(days=1.5)),
        (pd.Interval(1, 2), pd.Interval(1.0, 2.0)),
        (pd.Period("2026-01"), pd.Period("2026-01-31", freq="M")),
    ]:
        assert one == other
        assert key_bytes(one) == key_bytes(other), one
    assert key_bytes(pd.NaT) == key_bytes(pd.NaT)
