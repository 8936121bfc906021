"""Windows and limits, whose ties no number of tasks may decide; judged by DuckDB."""

from random import Random
from unittest.mock import patch

import pytest

duckdb = pytest.importorskip("duckdb")

import pyarrow as pa  # noqa: E402 - after the skip

from peerdisco import BadQuery, from_items, sql  # noqa: E402

HERE = {"runner": "inline"}
_RANDOM = Random(1)
TABLE = pa.table(
    {
        "k": _RANDOM.choices(["a", "b", "c", "", None], k=300),
        "t": _RANDOM.choices([1, 2, 3, 4, None], k=300),
        "x": _RANDOM.choices([*range(50), None], k=300),
        "place": range(300),
    }
)
LAYOUTS = [(1, 1), (3, 2), (7, 300)]
"""The tasks of the source, and the partitions."""


def judged(text):
    return duckdb.from_arrow(TABLE).query("given", text).fetchall()


def unordered(rows):
    return sorted(rows, key=repr)


def rows_of(dataset, partitions="auto"):
    return list(dataset.collect(**HERE, partitions=partitions).rows())


def shuffled(dataset):
    """The same rows without an order."""
    return dataset.distinct()


TIED = {
    "a": "row_number() over (partition by k order by t desc{})",
    "b": "lag(x) over (partition by k order by t desc{})",
    "c": "sum(x) over (partition by k order by t desc{} rows 2 preceding)",
    "d": "first_value(x) over (partition by k order by t desc{})",
}


@pytest.mark.parametrize(("tasks", "partitions"), LAYOUTS)
@pytest.mark.parametrize(
    ("prepare", "ties"), [(lambda rows: rows, "place"), (shuffled, "x, place")]
)
def test_ties_keep_the_input_order_or_are_broken_by_values(tasks, partitions, prepare, ties):
    peers = "sum(x) over (partition by k order by t desc)"
    own = {name: text.format("") for name, text in TIED.items()}
    found = prepare(from_items(TABLE, tasks=tasks)).with_columns(**own, e=peers)
    results = ", ".join(text.format(f", {ties}") for text in TIED.values())
    expected = judged(f"SELECT *, {results}, {peers} FROM given")
    assert unordered(expected) == unordered(rows_of(found, partitions))
    assert found.explain().count("shuffle by k") == 1


@pytest.mark.parametrize(("tasks", "partitions"), LAYOUTS)
def test_a_window_without_an_order_has_that_of_the_input_or_a_sort(tasks, partitions):
    rows = from_items(TABLE, tasks=tasks)
    found = rows.select("place", n="row_number() over ()", before="lag(x) over (partition by k)")
    expected = judged(
        "SELECT place, place + 1, lag(x) over (partition by k order by place) FROM given"
    )
    assert unordered(expected) == unordered(rows_of(found, partitions))
    ranked = rows.sort("x desc").select("place", n="row_number() over ()")
    expected = judged(
        "SELECT place, row_number() over (order by x desc, k, t, place) n FROM given ORDER BY n"
    )
    assert expected == rows_of(ranked, partitions)


def test_the_order_lasts_through_stages_that_only_carry_the_rows():
    rows = from_items(TABLE, tasks=7).map(lambda row: row).filter("true").map(lambda row: row)
    first = rows.limit(50, 100).select("place", n="row_number() over (partition by k)")
    other = from_items(TABLE).distinct("x").distinct("t").distinct("k").distinct("x").select(n="0")
    expected = judged(
        "SELECT place, row_number() over (partition by k order by place) FROM given "
        "WHERE place BETWEEN 100 AND 149"
    )
    for both in first.union(other), other.union(first):
        found = both.filter("place is not null").select("place", "n")
        assert unordered(expected) == unordered(rows_of(found, 2))


@pytest.mark.ci
def test_order_dependent_window_functions_need_ordered_rows():
    with pytest.raises(BadQuery, match="rows have no order"):
        shuffled(from_items(TABLE)).with_columns(y="lag(x) over (partition by k)")
    numbered = from_items(TABLE).with_columns(y="rank() over (order by x)")
    with pytest.raises(BadQuery, match="rows have no order"):
        numbered.with_columns(z="lag(x) over ()")
    with pytest.raises(BadQuery, match="rows have no order"):
        numbered.with_columns(z="row_number() over (partition by k)")
    joined = from_items(TABLE).sort("x").join(from_items(TABLE).select("place"), "place")
    assert rows_of(joined.with_columns(y="median(x) over (partition by k)").sample(0.5))


def test_a_sort_that_a_shuffle_has_undone_is_not_relied_on():
    best = from_items(TABLE).sort("x desc")
    shares = best.with_columns(share="x / sum(x) over (partition by k)")
    for call in (
        lambda: shares.limit(3),
        lambda: shares.take(3),
        lambda: shares.with_columns(n="row_number() over ()"),
        lambda: best.distinct().limit(3),
    ):
        with pytest.raises(BadQuery, match="would not see the order of a sort"):
            call()
    rest = best.with_columns(all="sum(x) over ()").limit(1 << 64, offset=2).select("x")
    assert judged("SELECT x FROM given ORDER BY x DESC OFFSET 2") == rows_of(rest)


@pytest.mark.ci
def test_equal_rows_stay_in_their_session():
    clicks = shuffled(from_items([{"user": 1, "t": t} for t in (1, 2, 50, 99)]))
    over = "over (partition by user order by t rows unbounded preceding)"
    starts = clicks.union(clicks).with_columns(
        is_new=f"coalesce(t - lag(t) {over} > 30, true)", session=f"sum(is_new::int) {over}"
    )
    sessions = starts.group_by("user", "session").agg(n="count(*)")
    assert [(1, 1, 4), (1, 2, 2), (1, 3, 2)] == unordered(rows_of(sessions))
    assert sessions.explain().count("shuffle by user") == 1


@pytest.mark.ci
def test_a_window_sees_the_input_and_not_the_result_that_replaces_a_column():
    rows = from_items([{"x": 1}, {"x": 2}])
    assert [(10, 3), (20, 3)] == rows_of(rows.with_columns(x="x * 10", y="sum(x) over ()"))
    with pytest.raises(BadQuery, match="in separate calls"):
        rows.map(dict).with_columns(x="x * 10", y="sum(x) over ()")


@pytest.mark.parametrize("rank", ["row_number", "rank", "dense_rank"])
def test_top_k_per_group_is_applied_before_the_shuffle(moved, rank):
    text = f"{rank}() over (partition by k order by x desc{{}})"
    best = from_items(TABLE, tasks=2).with_columns(n=text.format("")).filter("n < 3 and t > 1")
    own = text.format(", place" * (rank == "row_number"))
    expected = judged(f"SELECT *, {own} n FROM given QUALIFY n < 3 AND t > 1")
    assert unordered(expected) == unordered(rows_of(best))
    assert sum(moved) < 50


@pytest.mark.ci
def test_small_groups_skip_the_top_k_step_before_the_shuffle(moved):
    rows = from_items(TABLE, tasks=1).with_columns(pair="place // 3")
    best = rows.filter("row_number() over (partition by pair order by place) <= 2").select("place")
    assert [(n,) for n in range(300) if n % 3 < 2] == sorted(rows_of(best))
    assert sum(moved) == len(TABLE)


@pytest.mark.ci
@pytest.mark.parametrize(
    "query",
    [
        lambda rows, n: rows.with_columns(
            n=n, m="count(*) over (partition by k order by x)"
        ).filter("n = 1"),
        lambda rows, n: rows.with_columns(n=n).with_columns(n="n - 9").filter("n <= 1"),
        lambda rows, n: rows.with_columns(n=n).filter("n <= 1 or t = 2"),
        lambda rows, n: (ranked := rows.with_columns(n=n)).filter("n = 1").union(ranked),
    ],
)
def test_top_k_is_not_pushed_down_if_other_steps_need_all_rows(moved, query):
    rows_of(query(from_items(TABLE, tasks=2), "row_number() over (partition by k order by x)"))
    assert sum(moved) == len(TABLE)


@pytest.mark.ci
def test_explain_warns_of_a_single_task_window_and_hides_parameter_values():
    rows = from_items(TABLE).with_columns(
        a="median(x) over ()", b=sql("count(*) over (partition by x > $secret)", secret=777)
    )
    assert "one task gets all rows" in rows.explain()
    assert "777" not in rows.explain()
    assert "peerdisco:" not in rows.explain()


@pytest.mark.parametrize(("tasks", "partitions"), LAYOUTS)
@pytest.mark.parametrize(
    ("prepare", "order"),
    [
        (lambda rows: rows, "place"),
        (lambda rows: rows.map(dict), "place"),
        (shuffled, "k, t, x, place"),
        (lambda rows: rows.sort("t desc"), "t desc, k, x, place"),
        (lambda rows: rows.sort("t desc").filter(bool), "t desc, k, x, place"),
    ],
)
def test_pages_neither_overlap_nor_leave_gaps(tasks, partitions, prepare, order):
    page = prepare(from_items(TABLE, tasks=tasks)).limit(70, offset=35).select("place")
    with patch("peerdisco.dataset.sql.engine.BATCH_ROWS", 16):
        assert judged(f"SELECT place FROM given ORDER BY {order} LIMIT 70 OFFSET 35") == rows_of(
            page, partitions
        )


def test_a_limit_calls_functions_for_few_rows_and_passes_any_objects(moved):
    def checked(number):
        assert number % 500 < 3
        return range(number)

    first = from_items(range(1000), tasks=2).map(checked).limit(2, 1).map(len)
    assert [1, 2] == list(first.collect(**HERE))
    moved.clear()
    assert len(rows_of(from_items(TABLE, tasks=2).sort("x").limit(5))) == 5
    assert sum(moved) == 10
    assert [] == rows_of(from_items(TABLE).limit(5, 300))
    assert TABLE.schema == from_items(TABLE).limit(0).collect(**HERE).schema
