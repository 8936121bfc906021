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
