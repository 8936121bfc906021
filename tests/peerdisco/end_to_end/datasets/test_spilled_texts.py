"""SQL over more texts than DuckDB may hold spills them, before its task runs out of `memory`."""

import pytest

pytest.importorskip("duckdb")

from peerdisco import from_items

ROWS = 1_200_000
QUERIES = {
    "distinct": lambda rows: rows.select("text").distinct(),
    "group": lambda rows: rows.group_by("n").agg(last="max(text)").filter("last > ''"),
    "join": lambda rows: rows.join(rows.select("text", m="n"), "text", broadcast=False),
    "sort": lambda rows: rows.sort("text"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", QUERIES)
def test_115_mb_of_texts_pass_in_450_mb(cluster, name):
    numbers = from_items([1], tasks=1, peer=cluster).select(n=f"unnest(range({ROWS}))")
    rows = numbers.select("n", text="sha256(n::varchar) || md5(n::varchar)")
    assert ROWS == len(QUERIES[name](rows).collect(memory="450M", partitions=1).to_arrow())


@pytest.mark.ci
@pytest.mark.slow
def test_rows_that_compress_well_are_sorted_in_tasks_that_fit_their_memory(cluster):
    numbers = from_items([1], tasks=1, peer=cluster).select(n="unnest(range(300000))")
    rows = numbers.select("n", text="repeat(md5(n::varchar), 64)").sort("n desc")
    result = rows.select("n", size="strlen(text)").collect(memory="512M", retries=0)
    table = result.to_arrow()
    assert list(reversed(range(300_000))) == table["n"].to_pylist()
    assert table["size"].unique().to_pylist() == [2048]
    assert result.jobs[-1].status().stages[-1].done >= 10
