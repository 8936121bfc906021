"""A dataset reads the files that the user has named, as they are now."""

import os
from contextlib import chdir
from pathlib import Path

import fsspec
import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadInput, from_items, query, read, sql
from peerdisco.dataset.execution import direct_scans, streams

pytestmark = pytest.mark.ci


def rows_of(dataset):
    return list(dataset.collect(runner="inline"))


def write_files(folder, amount):
    table = pa.table({"amount": [amount, amount + 1], "shop": ["north", "south"]})
    parquet.write_to_dataset(table, folder / "table", ["shop"], basename_template="{i}.parquet")
    (folder / "plain").mkdir()
    for name in ("sales.csv", "plain/sales.csv"):
        (folder / name).write_text(f"amount,price\n{amount},1.10\n")


@pytest.fixture
def may(tmp_path, monkeypatch):
    """A folder whose files have namesakes with other rows in the working directory."""
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "[may]"
    write_files(tmp_path, 600)
    write_files(folder, 5)
    return folder


READERS = {
    "file": lambda: read("sales.csv", filename=True),
    "path": lambda: read(Path("../[may]/sales.csv"), filename=True),
    "pattern": lambda: read("./*.csv", filename=True),
    "folder": lambda: read("plain", format="files"),
    "mixed": lambda: read(["sales.csv", os.path.abspath("plain/sales.csv")], filename=True),
    "table": lambda: read("table", filename=True).filter("shop = 'south'"),
    "query": lambda: query("select shop, amount from 'table/*/*.parquet' where shop = 'north'"),
}


@pytest.mark.parametrize("kind", READERS)
def test_a_later_chdir_changes_neither_rows_nor_names(may, kind):
    with chdir(may):
        dataset = READERS[kind]()
        expected = rows_of(dataset)
    assert expected
    assert rows_of(dataset) == expected
    assert dataset.take(1, runner="inline") == expected[:1]


def test_one_query_reads_namesakes_from_two_folders_and_finds_new_files(may):
    with chdir(may):
        inner = read("*.csv")
    (may / "late.csv").write_text("amount,price\n7,1.5\n")
    both = inner.union(read("*.csv")).sort("amount")
    assert [row["amount"] for row in rows_of(both)] == [5, 7, 600]


def test_a_removed_file_is_not_replaced_by_its_namesake(may):
    with chdir(may):
        dataset = read("sales.csv")
    (may / "sales.csv").unlink()
    with pytest.raises(BadInput, match="not found"):
        rows_of(dataset)


def test_an_append_after_chdir_keeps_the_strings_of_the_named_file(may, tmp_path):
    target = f"file://{tmp_path}/prices/"
    from_items([{"amount": 0, "price": "free"}]).write(target, mode="append", runner="inline")
    with chdir(may):
        dataset = read("sales.csv")
    dataset.write(target, mode="append", runner="inline")
    assert rows_of(read(target).filter("amount > 0")) == [{"amount": 5, "price": "1.10"}]


def test_a_delta_table_keeps_its_partition_values_after_chdir(may):
    deltalake = pytest.importorskip("deltalake")
    rows = [{"amount": 5, "shop": "north"}]
    deltalake.write_deltalake("delta", pa.Table.from_pylist(rows), partition_by=["shop"])
    dataset = read("delta")
    with chdir(may):
        assert rows_of(dataset) == rows


def test_a_stream_notices_a_file_with_the_same_size_and_date(nodes, tmp_path):
    path = tmp_path / "rates.csv"
    path.write_text("rate\n0\n")
    rates = read(path, peer=nodes[0].address)
    for rate in (17, 19):
        path.write_text(f"rate\n{rate}\n")
        os.utime(path, (1e9, 1e9))
        assert pa.table(rates)["rate"].to_pylist() == [rate]


@pytest.mark.ci
def test_each_stream_computes_the_results_of_a_function_again(nodes, monkeypatch):
    monkeypatch.setattr(streams, "UNREAD_S", 600)
    mapped = from_items([{"n": 1}], peer=nodes[0].address).map(lambda _: {"drawn": os.urandom(8)})
    assert pa.table(mapped) != pa.table(mapped)
    first, second = (pa.RecordBatchReader.from_stream(mapped) for _ in range(2))
    assert first.read_all() == second.read_all()


def test_parquet_bounds_without_a_sort_order_are_ignored(tmp_path, monkeypatch):
    monkeypatch.setattr(direct_scans, "ROWS_MIN", 1)
    path = tmp_path / "tickets.parquet"
    parquet.write_table(pa.table({"priority": ["aaa", "mmm", "zzz"]}), path, store_schema=False)
    data = path.read_bytes()
    start = -8 - int.from_bytes(data[-8:-4], "little")
    # Like fastparquet, omit the footer's last field, `column_orders`, and store a wrong maximum.
    footer, found, _ = data[start:-8].replace(b"zzz", b"bbb").rpartition(b"\x19\x1c\x1c\0\0\0")
    assert found
    footer += b"\0"
    path.write_bytes(data[:start] + footer + len(footer).to_bytes(4, "little") + b"PAR1")
    assert read(path).filter("priority = 'mmm'").count(runner="inline") == 1


@pytest.mark.ci("1-uint64")
@pytest.mark.parametrize("kind", ["uint64", "uint32", "int64", "string"])
@pytest.mark.parametrize("rows_min", [1, 100])
def test_a_minimum_above_the_maximum_is_ignored(tmp_path, monkeypatch, kind, rows_min):
    monkeypatch.setattr(direct_scans, "ROWS_MIN", rows_min)
    largest = {"uint64": 2**64 - 9, "uint32": 2**32 - 9}.get(kind, 777_777)
    keys = pa.array([111_111, 555_555, largest], pa.uint64()).cast(kind)
    path = tmp_path / "hashes.parquet"
    parquet.write_table(pa.table({"k": keys}), path)
    least, most = (
        key.encode() if kind == "string" else key.to_bytes(keys.type.byte_width, "little")
        for key in keys.to_pylist()[::2]
    )
    data = path.read_bytes()
    start = -8 - int.from_bytes(data[-8:-4], "little")
    pieces = (piece.replace(most, least) for piece in data[start:].split(least))
    path.write_bytes(data[:start] + most.join(pieces))
    rows = read(path)
    for operator, expected in (("=", 1), ("<", 1), (">=", 2)):
        condition = sql(f"k {operator} $key", key=keys[1].as_py())
        assert rows.filter(condition).count(runner="inline") == expected
    wanted = from_items(pa.table({"k": keys[1:2]}))
    assert rows.join(wanted, "k", broadcast=True).count(runner="inline") == 1


@pytest.mark.parametrize("rows_min", [1, 100])
def test_the_bounds_of_fastparquet_categories_are_ignored(tmp_path, monkeypatch, rows_min):
    pandas = pytest.importorskip("pandas")
    fastparquet = pytest.importorskip("fastparquet")
    monkeypatch.setattr(direct_scans, "ROWS_MIN", rows_min)
    sizes = pandas.Categorical([9, 1, 5], categories=[1, 9, 5], ordered=True)
    fastparquet.write(tmp_path / "a.parquet", pandas.DataFrame({"size": sizes}), stats=True)
    assert read(tmp_path / "a.parquet").filter("size = 9").count(runner="inline") == 1


@pytest.mark.parametrize("scheme", ["", "local://"])
@pytest.mark.parametrize(
    ("table_format", "marker"),
    [("Iceberg", "metadata/v1.metadata.json"), ("Hudi", ".hoodie/hoodie.properties")],
)
def test_the_files_of_another_table_format_are_refused(tmp_path, scheme, table_format, marker):
    table = tmp_path / "orders"
    (table / "data/2026/day=1").mkdir(parents=True)
    file = table / "data/2026/day=1/a.parquet"
    parquet.write_table(pa.table({"id": [1], "day": [1]}), file)
    pattern = f"{scheme}{tmp_path}/**/*.parquet"
    read(pattern)
    fsspec.filesystem("file", auto_mkdir=True).pipe(str(table / marker), b"{}")
    for source in (pattern, f"{scheme}{table}/data/2026/"):
        with pytest.raises(BadInput, match=f"{table_format} table {scheme}{table} may contain"):
            read(source)
    read(f"{scheme}{file}")
    (table / "notes.txt").touch()
    with pytest.raises(BadInput, match=table_format) as refusal:
        read(f"{scheme}{table}/")
    assert "*" not in str(refusal.value)
