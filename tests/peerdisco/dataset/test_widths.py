"""Decoded sizes, not stored sizes, decide about batches, splits and small queries."""

import gzip

import pytest

pytest.importorskip("duckdb")
parquet = pytest.importorskip("pyarrow.parquet")

import pyarrow as pa  # noqa: E402 - after the skips

from peerdisco import read  # noqa: E402
from peerdisco.dataflow.columns.widths import estimate_row_bytes  # noqa: E402

pytestmark = pytest.mark.ci

LONG = "word " * 2000
DELTA = {"use_dictionary": False, "column_encoding": "DELTA_BYTE_ARRAY"}
COLUMNS = {
    "repeated": ([LONG] * 1000, {}),
    "plain": ([LONG] * 1000, {"use_dictionary": False}),
    "prefixes": ([LONG] * 1000, DELTA),
    "short bounds": (["a", "z"] * 250 + [LONG] * 500, {}),
    "one long": ([LONG] + ["a"] * 999, {}),
    "nulls": ([LONG] * 100 + [None] * 900, {}),
    "nested": ([{"pages": [LONG, LONG]}] * 500, {}),
    "map": (pa.array([[("k", LONG)]] * 500, pa.map_(pa.string(), pa.string())), {}),
    "numbers": ([[0] * 1000] * 500, {}),
    "fixed": (pa.array([bytes(5000)] * 500, pa.binary(5000)), {}),
    "medium": (["x" * 200] * 100_000, {}),
}


@pytest.mark.parametrize("name", COLUMNS)
def test_the_estimated_width_is_near_the_decoded_width(tmp_path, name):
    values, options = COLUMNS[name]
    table = pa.table({"x": values})
    parquet.write_table(table, tmp_path / "t.parquet", **options)
    with (tmp_path / "t.parquet").open("rb") as file:
        metadata = parquet.read_metadata(file)
        width = estimate_row_bytes(file, metadata, 0, range(metadata.num_columns))
    assert width == pytest.approx(table.nbytes / len(table), rel=0.3)


def test_a_small_file_with_much_text_is_not_a_small_query(tmp_path):
    path = tmp_path / "pages.parquet"
    table = pa.table({"id": range(4000), "body": [LONG] * 4000})
    with parquet.ParquetWriter(path, table.schema) as file:
        for _ in range(8):
            file.write_table(table)
    pages = read(path)
    assert "one task runs" in pages.agg(n="sum(id)").explain(single_task=True)
    assert "one task runs" not in pages.agg(n="max(body)").explain(single_task=True)


def test_a_small_compressed_file_with_much_text_is_not_a_small_query(tmp_path):
    for rows in (10, 6000):
        path = tmp_path / f"{rows}.csv.gz"
        path.write_bytes(gzip.compress(("id,body\n" + f"1,{LONG}\n" * rows).encode()))
        plan = read(path).agg(n="max(body)").explain(single_task=True)
        assert ("one task runs" in plan) == (rows == 10)
