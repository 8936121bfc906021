"""Looking at a dataset, tidying it up, and what people type by habit."""

import copy
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

import numpy as np
import pyarrow as pa

from peerdisco import BadQuery, JobError, from_items, read
from peerdisco.dataset.execution.running import Run

HERE = {"runner": "inline"}
SALES = [{"shop": "a", "x": 11}, {"shop": "a", "x": 12}, {"shop": "b", "x": 25}]
KNOWN_OR_LEARNT = pytest.mark.parametrize("rows", [from_items(SALES), from_items(SALES).map(dict)])


def unordered(dataset):
    return sorted(dataset.collect(**HERE).rows(), key=repr)


def names(dataset):
    return dataset.collect(**HERE).schema.names


@pytest.mark.ci
def test_schema_runs_no_job_if_known_and_one_job_if_inferred(monkeypatch):
    jobs, init = [], Run.__init__
    monkeypatch.setattr(Run, "__init__", lambda run, *_: jobs.append(init(run, None, HERE)))
    known = from_items(SALES).with_columns(y="x / 2").drop("x")
    assert (["shop", "y"], pa.float64(), []) == (known.columns, known.schema.field("y").type, jobs)
    learnt = from_items(range(3)).map(lambda n: {"a": n} if n else {"b": 0.5})
    assert {"a": pa.int64(), "b": pa.float64()} == {one.name: one.type for one in learnt.schema}
    assert ({"a", "b"}, 1) == (set(learnt.columns), len(jobs))


@KNOWN_OR_LEARNT
def test_rename_and_drop_keep_the_places_of_columns(rows):
    swapped = rows.rename(shop="X", x="shop")
    assert (["x", "shop"], [("b", 25)]) == (names(swapped), unordered(swapped.filter("shop > 20")))
    assert ["Store", "x"] == names(rows.rename({"shop": "Store"}))
    assert ["x"] == names(rows.drop(["SHOP"]))
    assert rows.drop("shop", "x").count(**HERE) == 3


@pytest.mark.ci
@KNOWN_OR_LEARNT
@pytest.mark.parametrize(
    ("step", "problem"),
    [
        (lambda rows: rows.drop("shpo"), "no column 'shpo'"),
        (lambda rows: rows.rename(x="z"), "no column 'z'"),
        (lambda rows: rows.rename(shop="x").select(one=1), "two columns 'shop'"),
        (lambda rows: rows.drop("x").filter("x > 1"), "no column 'x'"),
        (lambda rows: rows.unnest("x"), "neither a list nor a struct"),
    ],
)
def test_an_unknown_column_name_is_an_error_even_if_unused(rows, step, problem):
    with pytest.raises((BadQuery, JobError), match=problem):
        step(rows).count(**HERE)


def test_a_dropped_key_is_no_longer_what_rows_are_shuffled_by():
    rows = from_items([{"k": n, "j": n} for n in range(40)]).distinct("k").drop("k")
    other = from_items([{"j": n, "k": n % 2} for n in range(40)])
    counts = rows.join(other, "j").group_by("k").agg(n="count(*)")
    assert [(0, 20), (1, 20)] == sorted(counts.collect(**HERE, partitions=5).rows())


@pytest.mark.ci
def test_unnest_makes_rows_of_lists_and_columns_of_structs():
    at = datetime(2026, 1, 1, tzinfo=UTC)
    orders = from_items(
        [{"items": [{"sku": "a", "at": at}, None], "id": 1}, {"items": [], "id": 2}]
    )
    flat = orders.unnest("items").unnest("items")
    assert (["sku", "at", "id"], [("a", at, 1), (None, None, 1)]) == (names(flat), unordered(flat))
    assert [(1,), (1,)] == unordered(flat.select("id"))
    with pytest.raises(BadQuery, match="two columns 'id'"):
        from_items([{"id": 1, "user": {"id": 2}}]).unnest("user")


@KNOWN_OR_LEARNT
def test_aggregates_see_the_column_that_a_key_is_named_after(rows):
    sums = rows.group_by("shop", x="x // 10", one=1).agg(total="sum(x)")
    assert ["shop", "x", "one", "total"] == names(sums)
    assert [("a", 1, 1, 23), ("b", 2, 1, 25)] == unordered(sums)
    tens = rows.group_by(ten="x // 10").map_groups(
        lambda t: [{"ten": t["ten"][0].as_py(), "n": len(t)}]
    )
    assert [(1, 2), (2, 1)] == unordered(tens)


@pytest.mark.ci
def test_describe_is_exact():
    table = pa.table(
        {
            "n": [10, 9, 9, None],
            "it's": ["b", "", "B", "b"],
            "key": [0.0, -0.0, 2.5, None],
            "day": [date(2026, 1, 2), None, None, date(999, 1, 1)],
            "tags": [[1], [1], [], None],
            "none": [None] * 4,
        }
    )
    summary = from_items(table, tasks=3).describe(**HERE)
    assert ["column", "type", "count", "nulls", "distinct", "min", "max"] == [*summary[0]]
    assert [tuple(row.values()) for row in summary] == [
        ("n", "int64", 3, 1, 2, "9", "10"),
        ("it's", "string", 4, 0, 3, "", "b"),
        ("key", "double", 3, 1, 2, "-0.0", "2.5"),
        ("day", "date32[day]", 2, 2, 2, "0999-01-01", "2026-01-02"),
        ("tags", "list<item: int64>", 3, 1, 2, None, None),
        ("none", "null", 0, 4, 0, None, None),
    ]
    assert len(repr(summary).splitlines()) == 7
    assert [0] * 6 == [row["count"] for row in from_items(table[:0]).describe(**HERE)]
    assert [] == from_items([]).describe(**HERE)


def test_batches_have_their_size_across_tasks():
    rows = from_items(pa.table({"x": range(10)}), tasks=4).collect(**HERE)
    assert [[0, 1, 2, 3], [4, 5, 6, 7], [8, 9]] == [
        b["x"].tolist() for b in rows.batches(4, "numpy")
    ]
    assert [] == list(from_items(SALES).filter("false").collect(**HERE).batches())
    with pytest.raises(BadQuery, match="unknown format 'torch'"):
        rows.batches(4, "torch")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "way"),
    [
        ("glimpse", r"show\(\)"),
        ("withColumn", "with_columns"),
        ("groupby", "group_by"),
        ("fillna", "coalesce"),
        ("explode", "unnest"),
        ("compute", r"to_pandas\(\)"),
        ("dropDuplicates", "distinct"),
        ("selct", "did you mean select"),
        ("shop", "named in SQL"),
    ],
)
def test_method_names_from_other_libraries_get_a_hint(name, way):
    with pytest.raises(AttributeError, match=way):
        getattr(from_items(SALES), name)


@pytest.mark.ci
def test_unambiguous_idioms_of_other_libraries_work_and_others_get_hints(tmp_path):
    (path := tmp_path / "years.csv").write_text("User ID,2025\n2,5\n1,5\n")
    rows = copy.copy(read(path, header=True))
    constants = {
        "a": 1,
        "b": None,
        "c": np.float64(0.5),
        "d": date(2026, 1, 1),
        "e": Decimal("1.5"),
    }
    found = rows.select(["User ID"], **constants).sort("User ID").take(1, **HERE)
    assert [{"User ID": 1, **constants}] == found
    assert [(5, 2)] == unordered(rows.group_by(["2025"]).agg(n="count(*)"))
    assert len(unordered(rows.distinct(["2025"]).union([rows]))) == 3
    assert "full join" in rows.join(rows, rows.columns, "outer").explain()
    with pytest.raises(AttributeError, match=r'agg\(n="count'):
        rows.group_by("2025").size()
    with pytest.raises(TypeError, match="no argument 'ascending': write the direction in SQL"):
        rows.sort("2025", ascending=False)
    with pytest.raises(TypeError, match="named in SQL"):
        rows["2025"]


@pytest.mark.ci
@KNOWN_OR_LEARNT
def test_a_result_is_false_if_it_has_no_rows(rows):
    assert not rows.filter("x > 99").collect(**HERE)
    assert not rows.filter("x > 99").head(**HERE)
    assert (found := rows.filter("x > 20").collect(**HERE))
    assert not found.head(0)
