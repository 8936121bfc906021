"""The window benchmark: unordered events for a million keys, and two window queries over them."""

from pathlib import Path

import duckdb

ROWS = 30_000_000
KEYS = 1_000_000
FILES = 6
WINDOWS = {
    "top": ("row_number() over (partition by key order by amount desc, t)", "result <= 3"),
    "running": ("sum(amount) over (partition by key order by t)", "true"),
}
"""For each query, the window expression for the column `result`, and the filter on its rows."""
CHECKS = {"rows": "count(*)", "check_sum": "sum(result * (key % 97) + t % 89)"}

_ROWS = """
select (hash(n, 1) % {keys})::bigint as key, (n * 1000003) % {rows} as t,
    (hash(hash(n, 2)) % 100000)::bigint as amount
from range({start}, {end}) as numbers(n)
"""


def make_events(folder: Path, size: float) -> None:
    """Write the events as Parquet files. No two events have the same timestamp."""
    folder.mkdir(parents=True)
    rows = round(size * ROWS)
    keys = round(size * KEYS)
    with duckdb.connect() as database:
        database.execute("set enable_progress_bar = false")
        for number in range(FILES):
            start, end = (rows * boundary // FILES for boundary in (number, number + 1))
            part = database.sql(_ROWS.format(keys=keys, rows=rows, start=start, end=end))
            part.write_parquet(str(folder / f"events-{number}.parquet"))
