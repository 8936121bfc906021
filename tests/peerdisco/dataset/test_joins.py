"""Joins beyond equal keys; `tests/differential/chains.py` has them among other steps."""

from datetime import UTC, datetime
from random import Random

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa

from peerdisco import BadQuery, from_items

HERE = {"runner": "inline"}


def table(**columns):
    return from_items(pa.table(columns), tasks=2)


def unordered(dataset, **options):
    return sorted(dataset.collect(**HERE, **options).rows(), key=repr)


@pytest.mark.parametrize(("broadcast", "partitions"), [(True, 2), (False, 1), (False, 300)])
@pytest.mark.parametrize("keys", [["k"], []])
def test_asof_join_equals_pandas(broadcast, partitions, keys):
    pd, random = pytest.importorskip("pandas"), Random(partitions)
    left, right = (
        pa.table(
            {
                "k": random.choices(["a", "b", "c", side], k=200),
                "t": random.choices([*range(start, 60), None], k=200),
                side: random.choices(range(1000), k=200),
            }
        )
        for side, start in (("left", 0), ("right", 9))
    )
    right = right.select([*keys, "t", "right"])
    # pandas refuses null times, and takes the last of equal ones.
    frames = (
        one.drop_null().sort_by([(n, "ascending") for n in one.column_names[-2:]])
        for one in (left, right)
    )
    merged = pd.merge_asof(*(one.to_pandas() for one in frames), on="t", by=keys or None)
    expected = (
        pa.Table.from_pandas(merged).cast(left.schema.append(right.field("right"))).to_pylist()
    )
    expected += [row | {"right": None} for row in left.to_pylist() if row["t"] is None]
    for how in ("left", "inner"):
        joined = from_items(left, tasks=3).join(
            from_items(right), keys, how, asof="t", broadcast=broadcast
        )
        kept = [
            tuple(row.values()) for row in expected if how == "left" or row["right"] is not None
        ]
        assert sorted(kept, key=repr) == unordered(joined, partitions=partitions)


def test_later_steps_do_not_change_the_latest_row():
    prices = table(t=[1, 2, 2], rank=[9, 1, 2], price=[10, 30, 20])
    joined = table(t=[2]).join(prices, asof="t", suffix="_r")
    assert [(2, 2, 2, 20)] == unordered(joined)
    assert [(20,)] == unordered(joined.select("price"))
    assert [] == unordered(joined.filter("price < 15"))


@pytest.mark.parametrize("prepare", [lambda rows: rows, lambda rows: rows.map(dict)])
def test_a_suffix_holds_whichever_columns_are_used(prepare):
    left, right = table(k=[1, 2], v=[1, 2], w=[0, 0]), table(k=[1, 2], V=["b", "a"])
    joined = prepare(left).join(right, "k", suffix="_r", broadcast=False)
    assert ["k", "v", "w", "V_r"] == joined.collect(**HERE).schema.names
    assert [("a",), ("b",)] == unordered(joined.select("v_r"))
    assert [(2,)] == unordered(joined.filter("v = 2").select("k"))


@pytest.mark.quick
def test_a_column_with_a_suffix_keeps_its_type():
    moments = pa.array([datetime(2026, 1, 1, tzinfo=UTC)], pa.timestamp("ms", "Asia/Tokyo"))
    joined = table(t=[1]).join(table(t=moments), how="cross", suffix="_r")
    assert pa.schema({"t": pa.int64(), "t_r": moments.type}) == joined.collect(**HERE).schema


@pytest.mark.ci
def test_the_key_of_a_right_join_is_that_of_the_right_side():
    joined = table(k=[1.0], a=[1]).join(table(k=[1, 2**60 + 1, None]), "k", "right")
    assert [(1, 1), (2**60 + 1, None), (None, None)] == unordered(joined)
    assert [(2**60 + 1, None)] == unordered(joined.filter("a is null and k > 1"))


@pytest.mark.parametrize("broadcast", [True, False])
def test_a_where_condition_restricts_matches_without_dropping_left_rows(broadcast):
    visits = table(k=[1, 1, 2], t=[1, 2, 1])
    options = {"suffix": "_r", "where": "t < t_r and k > 0", "broadcast": broadcast}
    found = {
        how: unordered(visits.join(visits, "k", how, **options)) for how in ("left", "semi", "anti")
    }
    assert found == {
        "left": [(1, 1, 2), (1, 2, None), (2, 1, None)],
        "semi": [(1, 1)],
        "anti": [(1, 2), (2, 1)],
    }


@pytest.mark.quick
@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"on": "k"}, """column 't' and 't_r': pass suffix="_r\""""),
        ({"on": "k", "suffix": "_r"}, "column 't_r': pass another suffix="),
        ({"on": "k", "how": "semi", "where": "t < t"}, "both sides have the column 't'"),
        ({"on": "k", "suffix": "_2", "where": "t < t_3"}, "no column 't_3'"),
        ({"on": "k", "suffix": "_2", "where": "user = 'x'"}, "no column 'user'"),
        ({"on": "k", "suffix": "_2", "where": "random() < 0.5"}, r"compute random\(\) and"),
        ({"on": "k", "how": "cross"}, "pairs all rows"),
        ({"asof": "t", "how": "full"}, "inner or a left join"),
        ({"asof": "t", "where": "k > 1"}, "before or after the latest row"),
        ({"asof": {"t": "t_r"}, "suffix": "_2"}, "never match"),
    ],
)
def test_a_join_is_checked_at_the_call(options, problem):
    rows = table(k=[1], t=[1], t_r=["a"])
    with pytest.raises(BadQuery, match=problem):
        rows.join(rows, **options)


@pytest.mark.ci
def test_a_semi_join_with_inequalities_keeps_the_nulls_of_its_left_side():
    left = pa.table({"a": [0, 1, 2] * 20, "b": [3] * 60, "note": [None, 7, None] * 20})
    right = pa.table({"x": [1, 2, 3] * 20, "y": [0, 1, 2] * 20})
    where = "a < x and b >= y and a + y in (1, 2)"
    kept = from_items(left, tasks=1).join(from_items(right), how="semi", where=where)
    notes = kept.collect(runner="inline").to_arrow()["note"]
    assert (len(notes), notes.null_count) == (40, 20)
