"""The table of `docs/reference/types.md`: what converts, and what is refused."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest

pa = pytest.importorskip("pyarrow")

from peerdisco.dataflow.columns.conversion import Misfit, array_as, converted  # noqa: E402
from peerdisco.dataflow.columns.tables import joined  # noqa: E402
from peerdisco.dataflow.errors import BadRecord  # noqa: E402
from peerdisco.dataflow.writing.widening import concatenate_and_widen  # noqa: E402

pytestmark = pytest.mark.ci

NOON = datetime.fromisoformat("2026-01-05 12:00")
MONEY, MOMENT = pa.decimal128(9, 2), pa.timestamp("us")


def of_python(values, kind):
    return array_as(values, kind)


def of_arrow(values, kind):
    return converted(pa.array([None, *values])[1:], kind)


def within_lists(values, kind):
    return converted(pa.array([None, [{"x": one} for one in values]]), nested(kind))[
        1
    ].values.field(0)


def nested(kind):
    return pa.list_(pa.struct({"x": kind}))


WAYS = pytest.mark.parametrize("convert", [of_python, of_arrow, within_lists])


@WAYS
@pytest.mark.parametrize(
    ("value", "kind", "expected"),
    [
        (5, MONEY, Decimal(5)),
        (19.99, MONEY, Decimal("19.99")),
        ("1e3", pa.int16(), 1000),
        (Decimal("7.00"), pa.int8(), 7),
        (Decimal("0.1"), pa.float64(), 0.1),
        (10**18, pa.float64(), 1e18),
        ("1767614400", pa.timestamp("s"), NOON),
        (1, pa.bool_(), True),
        ("10:11:12", pa.time64("us"), time(10, 11, 12)),
        ("2026-01-05T12:00:00.0000000+00:00", MOMENT, NOON),
        ("2026-01-05 12:00", pa.timestamp("s", "UTC"), NOON.replace(tzinfo=UTC)),
        ("2026-01-05 00:00:00", pa.date32(), date(2026, 1, 5)),
        (1767614400, pa.timestamp("s"), NOON),
        (1767614400_000, pa.timestamp("ms"), NOON),
        ("-1 day, 23:00:00", pa.duration("s"), timedelta(hours=-1)),
        (timedelta(hours=25), pa.string(), "1 day, 1:00:00"),
        ({"a": [1]}, pa.string(), '{"a":[1]}'),
        ("[1, 2]", pa.list_(pa.int8(), 2), [1, 2]),
        ({"a": 1, "b": 2}, pa.struct({"b": pa.float64()}), {"b": 2.0}),
    ],
)
def test_a_value_is_converted_if_nothing_is_lost(convert, value, kind, expected):
    made = convert([value, None], kind)
    assert (kind, [expected, None]) == (made.type, made.to_pylist())


@pytest.mark.quick
@WAYS
@pytest.mark.parametrize(
    ("good", "bad", "kind"),
    [
        (Decimal(1), Decimal(1100000000), pa.decimal128(38, 30)),
        ("1", "1100000000", pa.decimal128(38, 30)),
        (1.25, 1.239, MONEY),
        (2.0, 2.5, pa.int64()),
        (0.1, 1e300, pa.float32()),
        (1, 2**53 + 1, pa.float64()),
        ("1", "9007199254740993", pa.float64()),
        ("0", "1e-400", pa.float64()),
        ("16777216", "16777217", pa.float32()),
        ("[2, 1]", "{2,1,2}", pa.list_(pa.int8())),
        ("[1]", "1,234", pa.list_(pa.int64())),
        (1, 5, pa.bool_()),
        (0, 1767614400, MOMENT),
        (1767614400, 1767614400_000, pa.timestamp("s")),
        (0, 90, pa.duration("us")),
        (NOON.replace(hour=0), NOON, pa.date32()),
        (None, NOON, pa.time64("us")),
        (None, NOON, pa.timestamp("us", "Europe/Oslo")),
        ("2026-01-05", "2026-01-05 00:00:00.1234567", MOMENT),
        ("2026-01-05T12:00:00Z", "2026-01-05T13:00:00+01:00", MOMENT),
        ("23:59", "24:00", pa.time32("s")),
        ([1, 2], [1], pa.list_(pa.int8(), 2)),
        (None, {"City": "Oslo"}, pa.struct({"city": pa.string()})),
    ],
)
def test_a_value_that_would_change_is_refused_by_name(convert, good, bad, kind):
    convert([good], kind)
    with pytest.raises(Misfit) as refused:
        convert([good, good, bad, good], kind)
    assert convert is within_lists or repr(bad) in str(refused.value)


@pytest.mark.parametrize("join", [joined, concatenate_and_widen])
def test_both_ways_of_concatenating_tables_widen_types_alike(join):
    def values(*columns):
        return join([pa.table({"x": one}) for one in columns])["x"].to_pylist()

    utc, oslo = (pa.array([0], pa.timestamp("s", zone)) for zone in ("UTC", "Europe/Oslo"))
    assert 2 * utc.to_pylist() == values(utc, oslo)
    assert [1, 0.5] == values([True], [0.5])
    assert [[{"a": 1, "b": None}], [{"a": 0.5, "b": "x"}]] == values(
        [[{"a": 1}]], [[{"b": "x", "a": 0.5}]]
    )
    with pytest.raises(BadRecord, match=r"the column 'x' is double.*9007199254740993"):
        values([2**53 + 1], [0.5])
