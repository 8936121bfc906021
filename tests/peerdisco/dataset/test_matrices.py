"""Rows keep their own matrices, although Arrow selects the wrong ones from a slice."""

import pytest

pytest.importorskip("duckdb")

import numpy as np
import pyarrow as pa

from peerdisco import from_items
from peerdisco.dataflow.columns.selecting import filter_rows, take_rows

ROWS = 300


def add_matrices(batch):
    return {"n": batch["n"], "matrix": batch["n"][:, None, None] * np.ones((1, 40, 30), "i4")}


@pytest.mark.parametrize("is_in_struct", [False, True])
def test_rows_are_selected_from_a_slice(is_in_struct):
    matrices = pa.array([[[n, n]] * 3 for n in range(40)], pa.list_(pa.list_(pa.int8(), 2), 3))
    column = pa.StructArray.from_arrays([matrices], ["x"]) if is_in_struct else matrices
    for whole in (column, pa.table({"a": column}), pa.record_batch({"a": column})):
        assert take_rows(whole[1:4], [2]).to_pylist() == whole[3:4].to_pylist()
        assert filter_rows(whole[1:3], [False, True]).to_pylist() == whole[2:3].to_pylist()


def keep_odd(table):
    return table.filter(table["n"].to_numpy() % 2 == 1)


QUERIES = {
    "parallel": lambda rows: rows.map_batches(lambda batch: batch, rows=7, parallel=True),
    "repartition": lambda rows: rows.repartition(3),
    "sort": lambda rows: rows.sort("n desc"),
    "filter": lambda rows: rows.filter(lambda row: row["n"] % 2),
    "arrow": lambda rows: rows.map_batches(keep_odd, rows=7, format="arrow"),
}


@pytest.mark.ci
@pytest.mark.parametrize("query", QUERIES)
def test_each_row_keeps_its_matrix(query):
    rows = from_items({"n": list(range(ROWS))}).map_batches(add_matrices, format="numpy")
    table = QUERIES[query](rows).collect(runner="inline").to_arrow()
    assert len(table) in (ROWS, ROWS // 2)
    assert [row["matrix"][-1][-1] for row in table.to_pylist()] == table["n"].to_pylist()
