"""An Iceberg table has the rows that pyiceberg reads, and filters mean what they mean in DuckDB."""

import math
import pickle
import uuid
from collections import Counter
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

duckdb = pytest.importorskip("duckdb")
pytest.importorskip("pyiceberg")

import pyarrow as pa  # noqa: E402
from pyiceberg import transforms, types  # noqa: E402
from pyiceberg.expressions import EqualTo  # noqa: E402
from pyiceberg.io.pyarrow import StatsAggregator  # noqa: E402
from pyiceberg.manifest import DataFileContent, FileFormat  # noqa: E402
from pyiceberg.typedef import Record  # noqa: E402

from peerdisco import BadInput, BadJob, BadQuery, from_items, jobpack, query, read  # noqa: E402
from tests.iceberg import commit_file, delete_positions, open_catalog  # noqa: E402

PASSWORD = "keep-this-out-of-jobs"
ORDERS = pa.table(
    {
        "id": pa.array([1, 2, 3, 4], "int32"),
        "Shop": ["north", "a/b %2F [é]*", None, "north" * 9],
        "score": [0.5, math.nan, None, -0.0],
        "price": pa.array([Decimal("-1.50"), Decimal("2.25"), None, 0], pa.decimal128(9, 2)),
        "day": [date(1969, 12, 31), date(2026, 1, 2), None, date(2026, 3, 1)],
        "t": [datetime(2026, 1, day, 23, 30, tzinfo=UTC) for day in (1, 2, 3)] + [None],
    }
)


@pytest.fixture
def catalog(tmp_path):
    secrets = {"s3.secret-access-key": PASSWORD}
    with open_catalog(tmp_path, f"file://{tmp_path}/a lake", **secrets) as opened:
        yield opened


@pytest.fixture
def numbers(catalog):
    rows = pa.table({"id": range(1000), "half": [number // 2 for number in range(1000)]})
    properties = {"write.parquet.row-group-limit": "100", "adls.account-key": PASSWORD}
    table = catalog.create_table("shop.numbers", rows.schema, properties=properties)
    table.append(rows)
    return table


def count_rows(table):
    return Counter(map(str, table.to_pylist()))


def rows_of(dataset):
    return count_rows(dataset.to_arrow(runner="inline"))


def check(scan):
    expected = scan.to_arrow()
    assert count_rows(expected) == rows_of(read(scan))
    assert len(expected) == read(scan).count(runner="inline")


def check_filter(scan, condition):
    with duckdb.connect() as judge:
        judge.register("scanned", scan.to_arrow())
        judge.execute("create table orders as from scanned")  # Arrow must not apply the filter.
        expected = judge.sql(f"select id from orders where {condition}").to_arrow_table()
    assert count_rows(expected) == rows_of(read(scan).filter(condition).select("id")), condition


def test_each_snapshot_has_its_own_rows_and_columns(catalog):
    table = catalog.create_table("shop.orders", ORDERS.schema)
    check(table.scan())
    table.append(ORDERS)
    pinned = read(table)
    first = table.current_snapshot().snapshot_id
    with table.update_schema() as change:
        change.rename_column("Shop", "store").delete_column("day")
        change.update_column("id", types.LongType())
    table.update_schema().add_column("day", types.DateType()).commit()
    check(table.scan())
    table.append(pa.table({"id": [1 << 40], "day": [date(2026, 1, 2)]}))
    for condition in ("store = 'north'", "day = '2026-01-02'", "id > 3", "id < 9999999999"):
        check_filter(table.scan(), condition)
    check(table.incremental_append_scan().from_snapshot_id_exclusive(first))
    table.delete("store = 'north'")
    check(table.scan())
    check(table.scan(snapshot_id=first))
    check_filter(table.scan(snapshot_id=first), "day = '2026-01-02'")
    assert count_rows(ORDERS) == rows_of(pinned)
    with pytest.raises(BadInput, match="'day' is now another column"):
        read(table.scan("day = '2026-01-02'", snapshot_id=first))


@pytest.mark.parametrize(
    ("column", "transform"),
    [
        *((name, "identity") for name in ("Shop", "day", "price", "t")),
        *(("id", "bucket[3]"), ("Shop", "truncate[2]"), ("t", "day"), ("day", "month")),
    ],
)
def test_filters_follow_sql_after_the_partitioning_has_changed(catalog, column, transform):
    table = catalog.create_table("shop.orders", ORDERS.schema)
    table.append(ORDERS)
    table.update_spec().add_field(column, transforms.parse_transform(transform)).commit()
    table.append(ORDERS)
    check(table.scan())
    for condition in (
        *("id = 2", "id < 2.5", "shop = 'north'", f"SHOP >= '{'north' * 9}'", "shop is null"),
        *("shop not in ('north', 'x')", "score > 1", "score = 0", "price <= -1.5", "price = 2.25"),
        *("day < '1970-01-01'", "t >= '2026-01-03 00:30:00+01'", "id > 9"),
    ):
        check_filter(table.scan(), condition)


def test_files_that_cannot_match_are_skipped(catalog):
    table = catalog.create_table("shop.orders", ORDERS.schema)
    table.update_spec().add_identity("Shop").commit()
    table.append(ORDERS)
    orders = read(table)
    for condition in ("id = 2", "shop in ('north', 'x')", "t < '2026-01-02'", "price > 1"):
        assert "skip 3 of 4 files" in orders.filter(condition).explain(runner="inline"), condition


def test_a_minimum_above_the_maximum_skips_no_file(catalog, monkeypatch):
    table = catalog.create_table("shop.ids", pa.schema({"id": "int64"}))
    with monkeypatch.context() as patch:
        least, most = StatsAggregator.min_as_bytes, StatsAggregator.max_as_bytes
        patch.setattr(StatsAggregator, "min_as_bytes", most)
        patch.setattr(StatsAggregator, "max_as_bytes", least)
        table.append(pa.table({"id": range(100)}))
    assert read(table).filter("id = 50").count(runner="inline") == 1


def test_buckets_are_skipped(catalog):
    table = catalog.create_table("shop.ids", pa.schema({"id": "int64"}))
    table.update_spec().add_field("id", transforms.BucketTransform(4)).commit()
    table.append(pa.table({"id": range(100)}))
    assert "skip 3 of 4 files" in read(table).filter("id = 50").explain(runner="inline")
    check_filter(table.scan(), "id = 50")


@pytest.mark.ci
def test_deleted_rows_stay_deleted(numbers):
    delete_positions(numbers, [0, 150, 999])
    delete_positions(numbers, [150, 551])
    assert 996 == len(numbers.scan().to_arrow())
    check(numbers.scan())
    check(numbers.scan("HALF in (75, 275)", ("ID",), case_sensitive=False))
    check_filter(numbers.scan(), "id between 550 and 560")
    keys = from_items({"id": [550, 551]})
    assert 1 == read(numbers).join(keys, "id").count(runner="inline")


@pytest.mark.parametrize(
    "row_filter",
    ["score > 0", "score is nan", "store != 'north'", "store like 'no%'", "late != 1", "false"],
)
def test_the_filter_of_a_scan_follows_pyiceberg(catalog, row_filter):
    table = catalog.create_table("shop.orders", ORDERS.schema)
    table.append(ORDERS)
    with table.update_schema() as change:
        change.rename_column("Shop", "store").add_column("late", types.LongType())
    check(table.scan(row_filter, ("id", "late")))


@pytest.mark.ci
@pytest.mark.parametrize(
    "condition", ["score > 0.1", "score <= 0.1", "point.x > 0.1", f"n < {2**40}", "point is null"]
)
def test_the_filter_of_a_scan_compares_promoted_values(catalog, condition):
    scores = pa.array([0.1, 0.05, None, 0.5], "float32")
    points = pa.StructArray.from_arrays([scores], ["x"], mask=scores.is_null())
    counts = pa.array([1, None, 3, 4], "int32")
    rows = pa.table({"id": range(4), "score": scores, "point": points, "n": counts})
    table = catalog.create_table("shop.scores", rows.schema)
    table.append(rows)
    with table.update_schema() as update:
        update.update_column("score", types.DoubleType())
        update.update_column(("point", "x"), types.DoubleType())
        update.update_column("n", types.LongType())
    check_filter(table.scan(), condition)
    expected = rows_of(read(table).filter(condition).select("id"))
    assert expected == rows_of(read(table.scan(condition, ("id",))))


@pytest.mark.ci
def test_nested_values_survive_renames(catalog):
    def build(name):
        item = {name: 1}
        pairs = pa.map_(pa.string(), pa.struct({name: pa.int64()}))
        return pa.table(
            {
                "items": [[item, None], None, []],
                "grid": [[[item], None], None, []],
                "pairs": pa.array([[("k", item)], None, []], pairs),
                "one": [item, None, {name: None}],
            }
        )

    table = catalog.create_table("shop.nested", build("old").schema)
    commit_file(table, build("old").cast(table.schema().as_arrow()))
    with table.update_schema() as change:
        for path in ("items.element", "grid.element.element", "pairs.value", "one"):
            change.rename_column(f"{path}.old", "new")
    assert count_rows(build("new")) == rows_of(read(table))
    assert count_rows(build("new")[:1]) == rows_of(read(table.scan("one.new = 1")))


def test_unusual_names_and_types(catalog):
    key = uuid.UUID(int=7)
    rows = pa.table({"a b.c": [1], "é": [time(1, 2)], "raw": pa.array([b"ab"], pa.binary(2))})
    stored = rows.append_column("key", pa.array([key.bytes], pa.uuid()))
    table = catalog.create_table("shop.odd", stored.schema, properties={"format-version": "1"})
    table.append(stored)
    matching = read(table).filter(f"\"a b.c\" = 1 and key = '{key}'")
    assert count_rows(rows.append_column("key", [[str(key)]])) == rows_of(matching)
    (row,) = read(table, schema={"a b.c": str}, filename=True).take(1, runner="inline")
    assert ("1", True) == (row["a b.c"], row["filename"].endswith(".parquet"))


def test_an_imported_file_receives_its_ids_and_partition_values(catalog):
    table = catalog.create_table("shop.orders", ORDERS.schema)
    table.update_spec().add_identity("day").commit()
    commit_file(table, pa.table({"id": pa.array([7], "int32")}), partition=Record(1))
    with pytest.raises(BadQuery, match="does not fit the schema"):
        rows_of(read(table))
    mapping = {"schema.name-mapping.default": table.schema().name_mapping.model_dump_json()}
    table.transaction().set_properties(mapping).commit_transaction()
    check(table.scan())
    assert [{"day": date(1970, 1, 2)}] == read(table).select("day").take(2, runner="inline")
    assert 1 == read(table.scan("day = '1970-01-02'", ("id",))).count(runner="inline")


@pytest.mark.ci("equality")
@pytest.mark.parametrize(
    ("facts", "message"),
    [
        (
            {"content": DataFileContent.EQUALITY_DELETES, "upper_bounds": {2: bytes(8)}},
            "equality deletes",
        ),
        ({"file_format": FileFormat.ORC}, "not a Parquet file"),
        ({"key_metadata": b"key"}, "encrypted"),
    ],
    ids=["equality", "orc", "encrypted"],
)
def test_files_that_cannot_be_applied_are_refused(numbers, facts, message):
    commit_file(numbers, pa.table({"id": [900], "half": [0]}), **facts)
    with pytest.raises(BadInput, match=message):
        read(numbers.scan("half > 5"))


def test_format_version_3_is_refused(numbers):
    numbers.metadata = numbers.metadata.model_copy(update={"format_version": 3})
    with pytest.raises(BadInput, match="format version 3"):
        read(numbers)


def test_mistakes_are_explained(catalog, numbers, monkeypatch):
    for source, options, message in (
        (numbers.scan(limit=3), {}, r"read\(scan\).limit\(3\)"),
        (numbers.scan(snapshot_id=5), {}, "Snapshot not found"),
        (numbers, {"version": 0}, "snapshot_id="),
        ([numbers], {}, "call union"),
    ):
        with pytest.raises(BadInput, match=message):
            read(source, **options)
    with pytest.raises(TypeError, match="load_table"):
        read(catalog)
    with pytest.raises(TypeError, match=r"call read\(table\)"):
        from_items(numbers)
    with pytest.raises(TypeError, match=r"call read\(table\)"):
        query("select * from t", t=numbers)
    delete_positions(numbers, [-1])
    with pytest.raises(BadInput, match="names a row that"):
        read(numbers)
    monkeypatch.setattr(catalog, "supports_server_side_planning", lambda: True)
    with pytest.raises(BadInput, match="scan-planning-mode"):
        read(numbers)


@pytest.mark.ci
def test_a_dataset_keeps_no_credentials(numbers):
    assert PASSWORD.encode() in pickle.dumps(numbers.io)
    assert PASSWORD.encode() not in pickle.dumps(read(numbers.scan("id > 1"))._node.source)


def test_splits_change_neither_rows_nor_samples(numbers, nodes):
    delete_positions(numbers, [0, 150, 551])
    sample = read(numbers, peer=nodes[0].address).sample(0.5, seed=1)
    divided = sample.collect(split_size=2048)
    (job,) = divided.jobs
    assert job.status().stages[0].done > 1
    assert rows_of(sample) == count_rows(divided.to_arrow())
    spec = jobpack.parse(job.cluster.job_pack(job.name)).spec
    assert "pyiceberg" in [library.module for library in spec.libraries]
    sample = read(numbers.scan("id > 30"), peer=nodes[0].address).sample(0.5, seed=1)
    with pytest.warns(UserWarning, match="split_size has no effect"):
        assert rows_of(sample) == count_rows(sample.to_arrow(split_size=2048))


def test_the_cache_and_resume_follow_the_table(numbers, nodes):
    def run(scan=numbers, bad=-1, **options):
        rows = read(scan, peer=nodes[0].address)
        result = rows.map(lambda row: 1 / (row["id"] - bad), schema={"value": float}).collect(
            **options
        )
        return len(result), result.jobs[0].status().stages[0].reused

    assert (1000, 0) == run(cache=True)
    numbers.append(pa.table({"id": [1000, 1001]}))
    assert (1002, 1) == run(cache=True)
    assert (5, 0) == run(numbers.scan("id < 5"), cache=True)
    assert (6, 0) == run(numbers.scan("id < 6"), cache=True)
    with pytest.raises(ZeroDivisionError) as failure:
        run(bad=5, max_cores=1)
    delete_positions(numbers, [0])
    assert 1001 == run(cache=True)[0]
    try:
        assert 1001 == run(resume=failure.value.__cause__.job)[0]
    except BadJob as refusal:  # This happens if the other file's task had finished.
        assert "would not fit" in str(refusal)  # noqa: PT017


def test_a_warehouse_at_a_relative_path_is_uploaded(tmp_path, monkeypatch, nodes):
    monkeypatch.chdir(tmp_path)
    with open_catalog(tmp_path, "./lake") as catalog:
        table = catalog.create_table("shop.orders", ORDERS.schema)
        table.update_spec().add_identity("Shop").commit()
        table.append(ORDERS)
        delete_positions(table, [0])
        rows = read(table, peer=nodes[0].address).to_arrow()
        assert count_rows(table.scan().to_arrow()) == count_rows(rows)


@pytest.mark.ci("price = 19.99-expected0")
@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("price = 19.99", [0, 2]),
        ("price >= 19.99 and id < 3", [0, 2]),
        ("price in (19.99, 7.5)", [0, 2]),
        ("not price < 100", [4]),
        ("price is nan or id = 1", [1, 4]),
        ("price = 0", [5]),
    ],
)
def test_a_filter_on_a_float_is_independent_of_the_files(catalog, condition, expected):
    prices = pa.array([19.99, 5, 19.99, 50, math.nan, -0.0, None], "float32")
    items = pa.table({"id": range(7), "price": prices})
    for size in (1, 2, 7):
        table = catalog.create_table(f"shop.items{size}", items.schema)
        for start in range(0, 7, size):
            table.append(items[start : start + size])
        assert sorted(read(table.scan(condition)).collect(runner="inline")["id"]) == expected


def test_a_float_that_a_file_lacks_is_null_as_in_any_other_file(catalog):
    table = catalog.create_table("shop.items", pa.schema({"id": pa.int64()}))
    table.append(pa.table({"id": [1]}))
    with table.update_schema() as update:
        update.add_column("price", types.DoubleType())
    table.append(pa.table({"id": [2, 3], "price": [None, 1.0]}))
    for condition, expected in [("price != 5", [3]), ("price is null", [1, 2])]:
        assert sorted(read(table.scan(condition)).collect(runner="inline")["id"]) == expected


@pytest.mark.parametrize("name", ["user.id", "home.zip.code", "home.city"])
def test_a_filter_can_name_a_column_with_a_dot(catalog, name):
    homes = [{"zip.code": number, "city": number} for number in (1, 2)]
    events = pa.table({"user.id": [1, 2], "home": homes})
    table = catalog.create_table("shop.events", events.schema)
    table.append(events)
    assert rows_of(read(table.scan(EqualTo(name, 2)))) == count_rows(events[1:])
    assert rows_of(read(table).filter('"user.id" = 2')) == count_rows(events[1:])
