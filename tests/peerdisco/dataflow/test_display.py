"""Values of results: readable, on one line, and as JSON for other programs."""

import collections
import datetime as dt
import decimal
import enum
import fractions
import json
import pickle
import sys
import uuid
from array import array
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any, NamedTuple

import cloudpickle
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.dataflow.values.display import as_json, as_line, as_text
from peerdisco.dataflow.values.trust import loads_untrusted

pytestmark = pytest.mark.ci

MOMENT = dt.datetime(2026, 7, 1, 14, tzinfo=dt.UTC)

PLAIN = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(), st.text(), st.binary()),
    lambda values: st.one_of(
        st.lists(values), st.tuples(values, values), st.dictionaries(st.text(), values)
    ),
)


@given(PLAIN)
def test_plain_values_look_as_in_python(value):
    assert str(value) == as_text(value)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("value", "text", "encoded"),
    [
        (uuid.UUID(int=7), "00000000-0000-0000-0000-000000000007", None),
        (PurePosixPath("a/b"), "a/b", None),
        (MOMENT, "2026-07-01 14:00:00+00:00", "2026-07-01T14:00:00Z"),
        (decimal.Decimal("1.50"), "1.50", None),
        (fractions.Fraction(1, 3), "1/3", None),
        ([PurePosixPath("a"), decimal.Decimal(1)], "['a', 1]", ["a", "1"]),
        ({"at": MOMENT}, "{'at': '2026-07-01 14:00:00+00:00'}", {"at": "2026-07-01T14:00:00Z"}),
        ((1,), "(1,)", [1]),
        (b"\xff\x00", r"b'\xff\x00'", "/wA="),
        (collections.deque([1]), "[1]", [1]),
        (array("i", [1]), "[1]", [1]),
        (collections.Counter("aa"), "{'a': 2}", {"a": 2}),
        (frozenset([1]), "{1}", [1]),
        (range(10**12), "range(0, 1000000000000)", None),
        (ValueError("no"), "ValueError('no')", None),
        (float("nan"), "nan", "NaN"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_values_are_shown_without_constructors(value, text, encoded):
    assert text == as_text(value)
    is_text = encoded is None
    assert (text if is_text else encoded) == json.loads(as_json(value))


@pytest.mark.quick
def test_bytes_that_are_not_text_stay_distinct_in_json():
    assert ["caf\udce9", "NaN"] == json.loads(as_json(("caf\udce9", float("nan"))))


@pytest.mark.quick
def test_a_record_is_separated_by_tabs_and_loses_its_line_end():
    assert as_line(("a", 1)) == "a\t1"
    assert as_line("a line\r\n") == "a line"
    assert as_line({"a": 1}) == "{'a': 1}"
    assert as_line(("a line\n", 1)) == "a line\t1"


@pytest.mark.quick
def test_a_recursive_value_is_shown():
    around: list[Any] = [1]
    around.append(around)
    assert as_text(around) == "[1, [...]]"


@dataclass
class Order:
    number: int
    path: PurePosixPath


class Pair(NamedTuple):
    one: Any
    other: Any


class Colour(enum.Enum):
    RED = 1


@pytest.mark.quick
@pytest.mark.parametrize("with_code", [True, False])
def test_objects_of_missing_classes_are_shown(with_code, monkeypatch):
    value = [Order(1, PurePosixPath("a")), Pair(1, "b"), Colour.RED]
    module = sys.modules[__name__]
    if with_code:
        cloudpickle.register_pickle_by_value(module)
    pickled = cloudpickle.dumps(value, 5)
    if with_code:
        cloudpickle.unregister_pickle_by_value(module)
    monkeypatch.setattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_ID", {})
    monkeypatch.delitem(sys.modules, __name__)
    shown = loads_untrusted(pickled, placeholders=True)
    is_named = with_code or b"getattr" in pickled  # as early releases of Python 3.11 write members
    colour, encoded = ("Colour.RED", "Colour.RED") if is_named else ("Colour(1)", [1])
    assert as_text(shown) == f"[Order(number=1, path='a'), Pair(1, 'b'), {colour}]"
    assert json.loads(as_json(shown)) == [{"number": 1, "path": "a"}, [1, "b"], encoded]


@pytest.mark.quick
def test_pickled_code_is_shown_and_not_run():
    class Evil:
        def __reduce__(self):
            return exec, ("raise AssertionError",)

    shown = loads_untrusted(pickle.dumps(Evil(), 5), placeholders=True)
    assert as_text(shown) == "exec('raise AssertionError')"


@pytest.mark.quick
def test_values_of_numpy_and_pandas_are_plain():
    np: Any = pytest.importorskip("numpy")
    pd: Any = pytest.importorskip("pandas")
    frame = pd.DataFrame({"n": [1, 2]}, index=["a", "b"])
    for value, text, encoded in [
        (np.float64(1.5), "1.5", 1.5),
        ([np.int8(3), np.str_("a"), np.True_], "[3, 'a', True]", [3, "a", True]),
        (np.arange(4).reshape(2, 2), "[[0, 1], [2, 3]]", [[0, 1], [2, 3]]),
        (np.array(["2026-07-01"], "M8[ns]"), "['2026-07-01T00:00:00.000000000']", None),
        (np.datetime64("2026-07-01", "D"), "2026-07-01", None),
        (pd.Timestamp("2026-07-01"), "2026-07-01 00:00:00", "2026-07-01T00:00:00"),
        ([pd.NaT, pd.NA], "[NaT, <NA>]", [None, None]),
        (frame["n"], "{'index': ['a', 'b'], 'data': [1, 2]}", None),
        (frame, "{'columns': ['n'], 'index': ['a', 'b'], 'data': [(1,), (2,)]}", None),
    ]:
        assert as_text(value) == text
        if encoded is not None:
            assert json.loads(as_json(value)) == encoded
        assert json.loads(as_json(value)) is not None
