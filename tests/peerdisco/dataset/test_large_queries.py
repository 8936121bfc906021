"""Direct scans, semi joins and early aggregation change the cost of a query, but not its result."""

import math
from datetime import UTC, date, datetime
from decimal import Decimal
from random import Random

import pytest

duckdb = pytest.importorskip("duckdb")

import pyarrow as pa  # noqa: E402 - after the skip
from pyarrow import parquet  # noqa: E402

from peerdisco import query, read  # noqa: E402
from peerdisco.dataset.sql.engine import Engine  # noqa: E402
from tests.differential.shortcuts import eager_shortcuts  # noqa: E402


@pytest.fixture(autouse=True)
def scans(monkeypatch):
    """The statements with a direct scan that have run to their end."""
    finished = []
    run = Engine.run

    def recording(engine, statement):
        yield from run(engine, statement)
        if statement.has_scan:
            finished.append(statement.text)

    monkeypatch.setattr(Engine, "run", recording)
    with eager_shortcuts():
        yield finished


def stored(path, table, **options):
    parquet.write_table(table, path, **options)
    return read(path.as_uri(), "parquet")


@pytest.mark.ci
def test_a_direct_scan_returns_the_stored_values(tmp_path, scans):
    moment = datetime(1, 2, 3, 4, 5, 6, 7, UTC)
    table = pa.table(
        {
            "n": [0, 1, 2],
            "it's": pa.array([0, None, (1 << 64) - 1], pa.uint64()),
            "tiny": pa.array([-128, None, 127], pa.int8()),
            "float": pa.array([-math.inf, None, 0.1], pa.float32()),
            "text": ["", None, "é\0"],
            "money": [Decimal("-1.50"), None, Decimal("9" * 30)],
            "day": [date.min, None, date.max],
            "naive": pa.array([moment, None, moment], pa.timestamp("us")),
            "zoned": pa.array([moment, None, moment], pa.timestamp("us", "Asia/Tokyo")),
            "flag": [True, None, False],
        }
    )
    rows = stored(tmp_path / "n=5", table).filter("n >= 0").collect(runner="inline")
    assert rows.to_arrow().equals(table)
    assert scans


@pytest.mark.ci
def test_statistics_do_not_hide_nan(tmp_path, scans):
    numbers = stored(tmp_path / "t", pa.table({"x": [1.0, math.nan, 2.0]}))
    assert numbers.filter("x > 5 or x < 0").count(runner="inline") == 1
    assert scans


@pytest.mark.ci
def test_extremes_come_from_the_rows_and_not_from_the_footer(tmp_path, scans):
    numbers = stored(tmp_path / "t", pa.table({"x": [0.0, 7.0]}))
    extremes = numbers.group_by().agg(low="min(x)", high="max(x)").collect(runner="inline")
    assert repr(list(extremes.rows())) == "[(0.0, 7.0)]"
    assert scans


@pytest.mark.quick
def test_statistics_that_arrow_distrusts_are_not_used(tmp_path, scans):
    path = tmp_path / "t"
    parquet.write_table(pa.table({"text": ["a", "é"]}), path)
    writer = parquet.read_metadata(path).created_by.encode()
    path.write_bytes(
        path.read_bytes().replace(writer, b"parquet-mr version 1.7.0".ljust(len(writer)))
    )
    assert read(path.as_uri(), "parquet").filter("text = 'é'").count(runner="inline") == 1
    assert not scans


@pytest.mark.quick
def test_the_decimal_statistics_of_old_writers_are_ignored(tmp_path):
    path = tmp_path / "t"
    table = pa.table({"x": pa.array([0x4142, 0x4344], pa.decimal128(6))})
    parquet.write_table(table, path)
    metadata = parquet.read_metadata(path)
    writer = metadata.created_by.encode()
    data = path.read_bytes()
    start = len(data) - metadata.serialized_size - 8
    footer = data[start:].replace(b"\0AB", b"\0CD")  # The minimum is now wrong.
    footer = footer.replace(writer, b"parquet-mr version 1.8.2".ljust(len(writer)))
    path.write_bytes(data[:start] + footer)
    assert parquet.read_metadata(path).row_group(0).column(0).statistics.min == 0x4344
    assert read(path.as_uri(), "parquet").filter(f"x = {0x4142}").count(runner="inline") == 1


@pytest.mark.ci
def test_splits_are_scanned_exactly_once(tmp_path, scans):
    numbers = stored(tmp_path / "t", pa.table({"n": range(5000)}), row_group_size=700)
    rows = numbers.filter("n <> 3").collect(runner="inline", split_size=3000)
    assert rows.to_arrow()["n"].to_pylist() == [n for n in range(5000) if n != 3]
    assert rows.jobs[0].status().stages[0].records_in == 5000
    assert len(scans) > 3


@pytest.mark.ci
def test_empty_row_groups_do_not_prevent_a_direct_scan(tmp_path, scans):
    table = pa.table({"n": [1, 2, 3]})
    with parquet.ParquetWriter(tmp_path / "t", table.schema) as writer:
        for length in (0, 3, 0, 2):
            writer.write_table(table.slice(0, length))
    rows = read((tmp_path / "t").as_uri(), "parquet").filter("n > 1").collect(runner="inline")
    assert [row["n"] for row in rows] == [2, 3, 2]
    assert scans


@pytest.mark.quick
def test_files_with_other_columns_are_left_to_arrow(tmp_path):
    for number in range(8):
        columns = {"a": [1], "b": [2]} if number % 2 else {"B": [2.5], "a": [1]}
        parquet.write_table(pa.table(columns), tmp_path / f"{number}.parquet")
    total = read(tmp_path).group_by().agg(value="sum(a * b)")
    assert list(total.collect(runner="inline", single_task=True)) == [18]


@pytest.mark.ci
def test_a_condition_that_can_fail_sees_only_the_joined_rows(tmp_path, scans):
    rows = pa.table({"k": [1] * 300_000 + [2], "text": ["7"] * 300_000 + ["seven"]})
    joined = stored(tmp_path / "a", rows).join(stored(tmp_path / "b", pa.table({"k": [1, 3]})), "k")
    for kept in (joined.filter("text::int > 1"), joined.select(n="text::int").filter("n > 1")):
        scans.clear()
        assert len(kept.collect(runner="inline").to_arrow()) == 300_000
        assert scans


@pytest.fixture
def check(tmp_path):
    """A function that compares a query with DuckDB, and returns the query's plan."""
    random = Random(1)
    sales = {
        "sold_in": random.choices([None, *range(5, 25)], k=300),
        "amount": pa.array(random.choices([None, *range(9)], k=300), pa.int32()),
    }
    shops = {"shop": [None, 7, *range(20)], "city": random.choices([None, "a", "b"], k=22)}
    arrow = {"sales": pa.table(sales), "shops": pa.table(shops)}
    tables = {name: stored(tmp_path / name, table) for name, table in arrow.items()}

    def compare(text):
        with duckdb.connect() as judge:
            for name, table in arrow.items():
                judge.register(name, table)
            expected = judge.sql(text).fetchall()
        dataset = query(text, **tables)
        rows = dataset.collect(runner="inline")
        assert sorted(rows.rows(), key=repr) == sorted(expected, key=repr)
        assert rows.schema == dataset.schema
        return dataset.explain()

    return compare


@pytest.mark.parametrize("how", ["inner", "left", "right", "full"])
def test_a_filter_reaches_an_aggregation_unless_its_unmatched_rows_are_kept(check, how):
    plan = check(
        f"from (from shops where city = 'a') {how} join "
        "(select sold_in, sum(amount) from sales group by 1) on shop = sold_in"
    )
    assert ("semi join on sold_in" in plan) == (how in ("inner", "left"))


@pytest.mark.ci
@pytest.mark.parametrize(
    ("results", "is_early"),
    [
        ("count(amount), sum(amount), min(amount), max(sold_in)", True),
        ("count(amount), count(*)", False),
        ("count(distinct amount)", False),
        ("sum(amount), sum(shop)", False),
    ],
)
def test_a_left_join_is_aggregated_early_where_that_is_equivalent(check, results, is_early):
    for key in ("shop", "city"):
        plan = check(
            f"select {key}, {results} from shops left join sales on shop = sold_in group by 1"
        )
        assert ("agg early 0" in plan) == is_early


@pytest.mark.quick("False")
@pytest.mark.ci
@pytest.mark.parametrize("is_counted", [False, True])
def test_the_duplicates_of_a_join_are_dropped_unless_a_step_counts_them(check, is_counted):
    pairs = "select sold_in from sales a join sales b using (sold_in) where a.amount > b.amount + 7"
    result = "(select count(*) from pairs)" if is_counted else "city"
    plan = check(
        f"with pairs as ({pairs}) select shop, {result} from shops where shop in (from pairs)"
    )
    assert ("distinct rows, within each task" in plan) != is_counted
