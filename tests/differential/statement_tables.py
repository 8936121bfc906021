"""Parquet tables with enough rows and row groups to keep eight threads of DuckDB busy."""

import duckdb
import pyarrow as pa
from pyarrow import parquet

from peerdisco import from_items, read

ROWS = 200_000
GROUP_ROWS = 4096
FOLDERS = ["a", "", "null", "NULL", "007", "50%", "a/b", "é=1", None]
BIG = f"""
select range id, (hash(id * 16 + 1) % 1000)::int k, (hash(id * 16 + 2) % 5)::int g,
    nullif(hash(id * 16 + 3) % 9, 8)::int n, 's' || hash(id * 16 + 4) % 300 s,
    ((hash(id * 16 + 5) % 99999) / 100)::decimal(9, 2) d, (hash(id * 16 + 6) % 99991) / 7 r,
    [1, 2, 'nan'::double, null][1 + (hash(id * 16 + 7) % 4)::int] f,
    if(hash(id * 16 + 8) % 2 = 0, 0, -1) * 0::double zero,
    timestamp '2026-03-28' + to_seconds(hash(id * 16 + 10) % 300000) t, t at time zone 'UTC' z,
    if(g < 3, 'number', 'word') kind, if(g < 3, (k % 50)::varchar, s) "text"
from range({ROWS})
"""


def write_tables(folder):
    """Write the tables of `statement_cases.sql`, and return their datasets by name."""
    with duckdb.connect(config={"threads": 1}) as database:
        big = database.execute("SET TimeZone = 'UTC'").sql(BIG).to_arrow_table()
    for name in ("big", "parts"):
        (folder / name).mkdir()
    for number, rows in enumerate([big[: ROWS // 2], big[:0], big[ROWS // 2 :]]):
        parquet.write_table(rows, folder / f"big/{number}.parquet", row_group_size=GROUP_ROWS)
    values = pa.array(FOLDERS[number % len(FOLDERS)] for number in range(ROWS))
    parts = big.select(["id", "k", "g"]).append_column("p", values)
    parquet.write_to_dataset(
        parts, folder / "parts", ["p"], row_group_size=GROUP_ROWS, use_threads=False
    )
    keys = range(900)
    small = pa.table({"k": pa.array(keys, pa.int32()), "name": [f"n{key % 7}" for key in keys]})
    parquet.write_table(small, folder / "small")
    parquet.write_table(pa.table({"kind": ["number"]}), folder / "kinds")
    tables = {
        name: read(folder / name, format="parquet") for name in ("big", "parts", "small", "kinds")
    }
    return tables | {"frame": from_items(pa.table({"p": FOLDERS, "name": [*map(repr, FOLDERS)]}))}
