"""Moments, columns and tables of pandas come back without trust."""

import datetime as dt
import pickle
from typing import Any, cast

import pytest

from peerdisco.dataflow.errors import CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.trust import loads_untrusted

pytestmark = pytest.mark.ci

np: Any = pytest.importorskip("numpy")
pd: Any = pytest.importorskip("pandas")

FRAME = pd.DataFrame(
    {
        "int": [1, 2],
        "float": [1.5, float("nan")],
        "bool": [True, False],
        "text": ["x", "y"],
        "string": pd.array(["a", None], dtype="string"),
        "nullable": pd.array([1, None], dtype="Int64"),
        "category": pd.Categorical(["u", "v"], ordered=True),
        "moment": pd.to_datetime(["2026-01-01", "2026-07-01"]),
        "zoned": pd.to_datetime(["2026-01-01", "2026-07-01"]).tz_localize("Europe/Berlin"),
        "span": [dt.timedelta(1)] * 2,
        "period": pd.period_range("2026-01", periods=2, freq="M"),
        "interval": pd.interval_range(0, 2),
        "any": [None, {"k": [1]}],
    }
)
MARKED = FRAME[["int"]].set_flags(allows_duplicate_labels=False)
MARKED.attrs["unit"] = "m"

VALUES: list[Any] = [
    pd.Timestamp("2026-07-01 01:02:03.123456789", tz="Europe/Berlin"),
    pd.Timestamp("2026-07-01"),
    pd.Timedelta("1s"),
    pd.NaT,
    pd.NA,
    pd.Interval(1, 2),
    pd.Period("2026-01"),
    pd.offsets.MonthEnd(2),
    *(FRAME[name] for name in FRAME),
    FRAME,
    MARKED,
    FRAME[["int", "text"]].T,
    FRAME.set_index("zoned"),
    FRAME.groupby("bool")[["int"]].agg(["sum", "mean"]),
    pd.DataFrame(),
    pd.DataFrame(index=[1, 2]),
    pd.DataFrame([[1, 2]], columns=["same", "same"]),
    pd.Series([1, "a"], index=pd.MultiIndex.from_tuples([(1, "a"), (2, "b")]), dtype=object),
    pd.Index([1, 2], name="n"),
    pd.Index([1, "a"], dtype=object),
    pd.RangeIndex(3),
    pd.date_range("2026", periods=3, tz="Europe/Berlin"),
    pd.timedelta_range("1s", periods=2),
    pd.period_range("2026-01", periods=2),
    pd.interval_range(0, 2),
    pd.CategoricalIndex(["a", "b"]),
    pd.Categorical(["a", "b", None]),
    pd.array([1.5, None], dtype="Float32"),
    pd.array([True, None], dtype="boolean"),
]


def _equal(expected, rebuilt):
    match expected:
        case pd.DataFrame():
            pd.testing.assert_frame_equal(expected, rebuilt, check_freq=True)
            return bool(expected.attrs == rebuilt.attrs and expected.flags == rebuilt.flags)
        case pd.Series():
            pd.testing.assert_series_equal(expected, rebuilt)
        case pd.Index():
            pd.testing.assert_index_equal(expected, rebuilt, exact=True)
            return getattr(expected, "freq", None) == getattr(rebuilt, "freq", None)
        case pd.api.extensions.ExtensionArray():
            pd.testing.assert_extension_array_equal(expected, rebuilt)
        case _:
            return expected is rebuilt or bool(expected == rebuilt)
    return True


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
@pytest.mark.parametrize("protocol", [2, 5])
def test_values_of_pandas_are_rebuilt(value, protocol):
    pickled = pickle.dumps((value, [value]), protocol)
    rebuilt, (again,) = cast("Any", loads_untrusted(pickled))
    assert type(value) is type(rebuilt)
    assert _equal(pickle.loads(pickled)[0], rebuilt)
    assert rebuilt is again


@pytest.mark.quick
def test_an_unpickled_data_frame_can_be_modified():
    frame: Any = loads_untrusted(pickle.dumps(FRAME, 5))
    frame["double"] = frame["int"] * 2
    frame.loc[5] = frame.loc[0]
    assert frame.sort_values("int")["double"].tolist() == [2, 2, 4]


CODES = pd.Categorical(["a", "b"]).__reduce__()
ROWS = pd.Series([1, 2]).__reduce__()


class Says:
    """Pickles as what it is told."""

    def __init__(self, *reduced):
        self.reduced = reduced

    def __reduce__(self):
        return self.reduced


def _codes(*codes):
    return Says(*CODES[:2], (CODES[2][0], np.array(codes, "i1"), {}))


@pytest.mark.quick
@pytest.mark.parametrize("codes", [(0, 2), (-2, 0)])
def test_codes_without_a_category_are_refused(codes):
    """pandas would look for one where its memory ends."""
    assert loads_untrusted(pickle.dumps(_codes(0, 1, -1), 4)) is not None
    with pytest.raises(CorruptRecords):
        loads_untrusted(pickle.dumps(_codes(*codes), 4))


def test_a_data_frame_pickle_with_inconsistent_columns_is_refused():
    pickled = pickle.dumps(pd.DataFrame({"a": [1, 2], "b": [3, 4]}), 4)
    place = b"K\x00K\x02K\x01\x87"  # slice(0, 2, 1)
    assert place in pickled
    with pytest.raises(CorruptRecords):
        loads_untrusted(pickled.replace(place, b"K\x00K\x01K\x01\x87"))


@pytest.mark.parametrize("name", ["read_pickle", "eval", "read_csv", "io.common.get_handle"])
def test_functions_of_pandas_are_refused(name):
    with pytest.raises(UnsafeRecord, match=f"{name}.*trusted=True"):
        loads_untrusted(f"cpandas\n{name}\n(S'x'\ntR.".encode())
