"""Joins skip the scans, files and row groups that cannot matter, and return the same rows."""

import math
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import pytest

duckdb = pytest.importorskip("duckdb")

import pyarrow as pa  # noqa: E402 - after the skip
from pyarrow import parquet  # noqa: E402

from peerdisco import BadQuery, from_items, query, read  # noqa: E402
from peerdisco.dataflow.errors import BadRow  # noqa: E402
from peerdisco.dataset.execution import direct_scans, row_counts, small_sides, ways  # noqa: E402
from peerdisco.dataset.plan.stages import joins  # noqa: E402
from peerdisco.dataset.tables import join_keys  # noqa: E402
from peerdisco.spec.inputs.pruning import find_mark  # noqa: E402
from tests.differential.shortcuts import eager_shortcuts, without_pruning, without_single_task  # noqa: E402

DAYS = [date(2026, 1, 1) + timedelta(number) for number in range(10)]
ROWS = 1000


def run(dataset, **options):
    """Return a query's sorted rows, its schema, and the stages of its job."""
    rows = dataset.collect(runner="inline", **options)
    stages = rows.jobs[0].status().stages
    return sorted(rows.rows(), key=repr), rows.schema, stages


@pytest.fixture
def scanned(monkeypatch):
    """A function that checks a query with and without pruning, and returns the rows it read."""
    counts = []
    count = row_counts.count_fact

    def recording(node, fact, amount=1):
        if not node.inputs and "amount" in node.step.schema.names:
            counts.append(amount)
        count(node, fact, amount)

    def check(dataset, expected=None, **options):
        with without_pruning():
            whole = run(dataset, **options)
        counts.clear()
        pruned = run(dataset, **options)
        assert pruned[:2] == whole[:2]
        assert expected is None or pruned[0] == expected
        return sum(counts)

    monkeypatch.setattr(row_counts, "count_fact", recording)
    return check


def stored(path, columns, **options):
    parquet.write_table(pa.table(columns), path, **options)
    return read(path.as_uri(), "parquet")


@pytest.fixture
def sales(tmp_path):
    """Ten row groups, each with ten values of `k`."""
    columns = {"k": [n // 10 for n in range(ROWS)], "amount": range(ROWS)}
    return stored(tmp_path / "sales", columns, row_group_size=100)


def keys(*values, kind=None):
    table = pa.table({"k": pa.array([*values, None], kind), "kept": [True] * len(values) + [False]})
    return from_items(table, tasks=1).filter("kept").select("k")


NOTHING = {"kind": pa.int64()}


@pytest.mark.parametrize("single_task", [False, True])
@pytest.mark.parametrize(
    ("how", "rows", "read_rows"),
    [("inner", 0, 0), ("semi", 0, 0), ("left", ROWS, ROWS), ("anti", ROWS, ROWS)],
)
def test_an_empty_side_skips_the_scan_and_later_steps_run(
    sales, scanned, how, rows, read_rows, single_task
):
    total = sales.join(keys(**NOTHING), "k", how=how).group_by().agg(n="count(amount)")
    assert scanned(total, [(rows,)], single_task=single_task) == read_rows


@pytest.mark.ci
def test_an_empty_side_leaves_one_task_of_a_large_scan(sales):
    joined = sales.join(keys(**NOTHING), "k")
    assert [stage.done for stage in run(joined, split_size=1024)[2]] == [1, 0, 1]
    with without_pruning():
        assert run(joined, split_size=1024)[2][-1].done > 3


@pytest.mark.parametrize(
    ("other", "is_skipped"),
    [
        ("select k, ln(sum(amount)) from sales group by k", True),
        ("select k, amount from sales union all select k + 1, amount from sales", True),
        ("select min(k) as k, ln(count(amount)) from sales", False),
        (
            "select k, ln(count(amount)) from range(3) t(k) left join sales using (k) group by k",
            False,
        ),
    ],
)
def test_a_skipped_scan_causes_no_error_in_the_steps_after_it(sales, scanned, other, is_skipped):
    nothing = keys(1, 2).join(keys(**NOTHING), "k", broadcast=True)
    joined = query(other, sales=sales).join(nothing, "k", broadcast=True)
    assert (scanned(joined, []) == 0) == is_skipped


@pytest.mark.ci
def test_a_skipped_scan_for_a_small_side_needs_no_task(sales):
    nothing = sales.join(keys(**NOTHING), "k", broadcast=True).select("k")
    joined = keys(1).join(nothing, "k", how="left", broadcast=True)
    rows, _, stages = run(joined)
    assert (rows, sum(stage.done for stage in stages)) == ([(1,)], 2)


@pytest.mark.ci
def test_a_scan_that_another_step_reads_is_kept(sales, scanned):
    rows = sales.with_columns(twice="2 * amount")
    assert scanned(rows.join(keys(**NOTHING), "k").union(rows)) == ROWS


@pytest.mark.ci
def test_a_python_function_receives_all_rows(sales, scanned):
    mapped = sales.map(dict, schema={"k": int, "amount": int})
    assert scanned(mapped.join(keys(**NOTHING), "k", broadcast=True), []) == ROWS


@pytest.mark.ci
def test_bad_records_are_reported_beside_an_empty_side(tmp_path):
    parquet.write_table(pa.table({"k": [1, 2], "n": ["1", "two"]}), tmp_path / "t.parquet")
    (tmp_path / "t.csv").write_text("k,n\n1,1\n2,two\n")
    for name in ("t.parquet", "t.csv"):
        joined = read(tmp_path / name, schema={"n": int}).join(keys(**NOTHING), "k", broadcast=True)
        assert (
            len(list(joined.collect(runner="inline", max_bad_records=1).jobs[0].bad_records())) == 1
        )
        with pytest.raises((BadQuery, BadRow), match="two"):
            joined.collect(runner="inline")


@pytest.mark.parametrize("single_task", [False, True])
@pytest.mark.parametrize("is_direct", [False, True])
def test_keys_skip_row_groups(monkeypatch, sales, scanned, is_direct, single_task):
    monkeypatch.setattr(direct_scans, "ROWS_MIN", 0 if is_direct else math.inf)
    monkeypatch.setattr(direct_scans, "RUNS_MAX", 2)
    joined = sales.rename(shop="k").join(keys(9, 35, 70, None, 500), {"shop": "k"})
    total = joined.group_by().agg(total="sum(amount)")
    assert scanned(total, [(945 + 3545 + 7045,)], single_task=single_task) == 300
    assert "skip what joins rule out by k" in total.explain()


@pytest.mark.quick
def test_many_keys_skip_by_their_range(monkeypatch, sales, scanned):
    monkeypatch.setattr(join_keys, "KEY_ROWS_MAX", 1)
    assert scanned(sales.join(keys(19, 40), "k")) == 400


@pytest.mark.ci
def test_keys_reach_both_sides_of_an_earlier_join(sales, scanned):
    pairs = sales.join(sales.select("k", other="amount"), "k", broadcast=True)
    assert scanned(pairs.join(keys(5), "k", broadcast=True)) <= ROWS + 100


@pytest.mark.parametrize(
    "change",
    [
        lambda rows: rows.with_columns(k="k + 50"),
        lambda rows: rows.select(k="amount", amount="k").with_columns(k="k // 7"),
        lambda rows: rows.sample(0.5, seed=1),
        lambda rows: rows.limit(900),
        lambda rows: rows.with_columns(place="row_number() over (order by amount)"),
    ],
)
def test_keys_do_not_pass_steps_that_depend_on_other_rows(sales, scanned, change):
    assert scanned(change(sales).join(keys(55), "k", broadcast=True)) >= 900


@pytest.mark.ci
def test_a_shuffled_side_prunes_nothing(monkeypatch, sales, scanned):
    monkeypatch.setattr(joins, "BROADCAST_BYTES", 0)
    assert scanned(sales.join(keys(5), "k")) == ROWS


AUTUMN = [datetime(2026, 10, 25, 0, 30, tzinfo=UTC) + timedelta(minutes=40 * n) for n in range(3)]
"""In Oslo, the clock shows 2:30, 2:10 and 2:50."""


@pytest.mark.parametrize(
    ("values", "stored_type", "key_type", "is_pruned"),
    [
        ([1, 2, 3], pa.int8(), pa.uint64(), True),
        (["B", "a", "é"], pa.string(), pa.string(), True),
        (DAYS[:3], pa.date32(), pa.date32(), True),
        (AUTUMN, pa.timestamp("us", "UTC"), pa.timestamp("us", "Europe/Oslo"), True),
        ([Decimal(n) for n in (-1, 0, 1)], pa.decimal128(9, 2), pa.decimal128(9, 2), True),
        ([math.nan, -0.0, 1.0], pa.float64(), pa.float64(), False),
        ([1, 2, 3], pa.int64(), pa.float64(), False),
    ],
)
def test_keys_are_compared_as_the_join_compares_them(
    tmp_path, scanned, values, stored_type, key_type, is_pruned
):
    columns = {"k": pa.array(values, stored_type), "amount": range(3)}
    joined = stored(tmp_path / "t", columns, row_group_size=1).join(
        keys(*values[:2], kind=key_type), "k", broadcast=True
    )
    assert scanned(joined.select("amount"), [(0,), (1,)]) == (2 if is_pruned else 3)


@pytest.mark.ci
def test_a_key_that_widens_to_a_float_still_matches(tmp_path, scanned):
    (tmp_path / "keys.csv").write_text("k\n1\n")
    small = read(tmp_path / "keys.csv")
    (tmp_path / "keys.csv").write_text(f"k\n0.5\n{1 << 53}\n")
    large = stored(tmp_path / "t", {"k": [(1 << 53) + 1], "amount": [7]})
    scanned(large.join(small, "k", broadcast=True).select("amount"), [(7,)])


@pytest.fixture
def by_day(tmp_path):
    table = pa.table({"day": [*DAYS, None], "amount": range(11)})
    url = (tmp_path / "table").as_uri() + "/"
    from_items(table).write(url, partition_by="day", runner="inline")
    return read(url)


def calendar(*numbers):
    table = pa.table({"Day": [*DAYS, None], "number": range(11)})
    return from_items(table, tasks=2).filter(f"number in {(*numbers, -1)}")


@pytest.mark.parametrize("numbers", [(2, 3, 8), (10,)])
def test_keys_leave_no_tasks_for_other_partitions(by_day, scanned, numbers):
    joined = by_day.join(calendar(*numbers), "day", broadcast=True).select("amount")
    expected = [(number,) for number in numbers if number < 10]
    scanned(joined, expected)
    assert run(joined)[2][-1].done == len(numbers)
    with eager_shortcuts(), without_single_task():
        scanned(joined, expected, single_task=True)


@pytest.mark.ci
def test_no_partition_is_skipped_unless_every_task_reports_its_keys(monkeypatch, by_day):
    monkeypatch.setattr(small_sides, "KEY_ROWS_MAX", 1)
    rows, _, stages = run(by_day.join(calendar(2, 3, 8), "day", broadcast=True).select("amount"))
    assert (rows, stages[-1].done) == ([(2,), (3,), (8,)], 11)


@pytest.mark.ci
def test_a_fraction_of_failures_turns_pruning_off(by_day):
    joined = by_day.join(calendar(2), "day", broadcast=True)
    assert run(joined, max_bad_records=0.5)[2][-1].done == 11


@pytest.mark.ci
def test_pruning_key_hashes_are_stable_across_releases():
    assert [find_mark("Day", key) for key in (7, "é", DAYS[0], AUTUMN[0])] == [
        20351,
        315,
        4327,
        23695,
    ]


@pytest.mark.quick("shop = 1-shop::tinyint = 2-False")
@pytest.mark.ci
@pytest.mark.parametrize(
    ("first", "second", "is_pushed"),
    [
        ("shop = 1", "shop in (2, 3) and total > 0", True),
        ("shop = 1", "total > 0", False),
        ("shop = 1", "shop::tinyint = 2", False),
        ("shop = 1", "shop < 50 + 0 * random()", False),
    ],
)
def test_a_shared_query_gets_the_filters_of_all_its_consumers(
    tmp_path, sales, first, second, is_pushed
):
    text = (
        "with totals as (select k as shop, sum(amount) as total from sales group by k) "
        f"from (from totals where {first}) a, (from totals where {second}) b"
    )
    dataset = query(text, sales=sales)
    with duckdb.connect() as judge:
        judge.register("sales", parquet.read_table(tmp_path / "sales"))
        assert run(dataset)[0] == sorted(judge.sql(text).fetchall(), key=repr)
    assert ("filter" in dataset.explain().partition("agg ")[0]) == is_pushed


@pytest.mark.quick("0")
@pytest.mark.ci
@pytest.mark.parametrize("broadcast_bytes", [0, 1 << 20])
def test_the_small_sides_of_a_stage_share_a_task(monkeypatch, tmp_path, sales, broadcast_bytes):
    monkeypatch.setattr(ways.SINGLE_TASK, "rules", [ways.Rule("of the test", lambda _: True)])
    shops = stored(tmp_path / "shops", {"k": range(50)})
    amounts = stored(tmp_path / "amounts", {"amount": range(0, ROWS, 7)})
    joined = sales.join(shops.filter("k > 3"), "k", broadcast=True)
    joined = joined.join(amounts, "amount", broadcast=True)
    joined = joined.join(shops.union(amounts.select(k="amount")), "k", broadcast=True)
    monkeypatch.setattr(joins, "ASKED_BROADCAST_BYTES", broadcast_bytes)
    *alone, stages = run(joined, single_task=False)
    *together, team_stages = run(joined, single_task=True)
    assert alone == together
    assert alone[0]
    assert team_stages[0].done < stages[0].done
