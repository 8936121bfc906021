"""Measures `read_sql(..., arrow=True)` on three million rows, beside ADBC's SQLite driver alone.

    make bench NAME=arrow_batches                                 everything
    make bench NAME=arrow_batches ARGS="--size 0.1 --rounds 1"    a quick run

The rows have four columns. The driver fetches them as one Arrow table. `read_sql` stores them,
either inline or replicated on three daemons of two slots. The CPU times include the daemons and
their workers. The last line of output is a JSON object with medians over the rounds, which follow
one round that is not counted.

    driver_s, inline_s, cluster_s                The wall times.
    driver_cpu_s, inline_cpu_s, cluster_cpu_s    The CPU times.
    inline_x_driver, cluster_x_driver            The wall time divided by the driver's wall time.
"""

import argparse
import json
import os
import sqlite3
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from adbc_driver_sqlite import dbapi
from common_parts.process_tree import tree_cpu_s
from common_parts.ratios import in_turn
from common_parts.reference import print_machine, reference_s

import peerdisco
from peerdisco.demo.nodes import daemons

ROWS = 3_000_000
CREATE = """
    create table orders as
    with recursive numbers(n) as (select 1 union all select n + 1 from numbers where n < {rows})
    select n as id, n * 7919 % 1000003 as customer, n / 7.0 as score, hex(randomblob(8)) as note
    from numbers
"""
SELECT = "select * from orders"


def fetch_with_driver(path: str) -> None:
    with dbapi.connect(path) as connection, connection.cursor() as cursor:
        cursor.execute(SELECT)
        cursor.fetch_arrow_table()


def measure_round(path: str, peer: str, rows: int, number: int) -> dict[str, float]:
    """Return the times of the three reads, and check the rows that were stored."""
    places = {"inline": {"runner": "inline"}, "cluster": {"peer": peer}}
    figures = {}
    for name in in_turn(["driver", *places], number):
        cpu_before = tree_cpu_s(os.getpid())
        began = time.perf_counter()
        if name in places:
            connect = partial(dbapi.connect, path)
            stored = peerdisco.read_sql(SELECT, connect, arrow=True, **places[name])
        else:
            fetch_with_driver(path)
        figures[f"{name}_s"] = time.perf_counter() - began
        figures[f"{name}_cpu_s"] = tree_cpu_s(os.getpid()) - cpu_before
        if name in places:
            totals = stored.agg(total="sum(id)").take(1, **places[name])
            assert totals == [{"total": rows * (rows + 1) // 2}], name
            stored.unpersist()
    print(", ".join(f"{key} {value:.2f}" for key, value in sorted(figures.items())), flush=True)
    ratios = {f"{name}_x_driver": figures[f"{name}_s"] / figures["driver_s"] for name in places}
    return figures | ratios


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--size", type=float, default=1.0, help="factor for the number of rows")
    parser.add_argument("--rounds", type=int, default=5, help="repetitions of each read")
    options = parser.parse_args()
    rows = round(ROWS * options.size)
    before = print_machine()
    with TemporaryDirectory() as folder, daemons(Path(folder), 3, ("--slots", "2")) as nodes:
        path = f"{folder}/shop.db"
        with closing(sqlite3.connect(path)) as database:
            database.execute(CREATE.format(rows=rows))
        measure = partial(measure_round, path, nodes[0].http, rows)
        _, *rounds = map(measure, range(options.rounds + 1))
    figures = {key: round(median(one[key] for one in rounds), 2) for key in sorted(rounds[0])}
    print(json.dumps({**figures, "reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
