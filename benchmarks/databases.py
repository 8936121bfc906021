r"""Measures reading and writing ten million rows in PostgreSQL, on three daemons of two slots.

    make bench NAME=databases                                 everything
    make bench NAME=databases ARGS="--size 0.1 --rounds 1"    a quick run

The rows have six columns, and the tables have no indexes. The server runs on the same machine. The
last line of output is a JSON object with these figures. The ratios are medians over the rounds.

    read_x_copy    The wall time of `read_sql`, until the rows are replicated in the cluster,
                   divided by the wall time of psql's \copy to a CSV file.
    write_x_copy   The wall time of `write_sql` from a Parquet tag, divided by the wall time of
                   \copy from the CSV file.
    worker_mb      The peak memory of the largest worker during these reads and writes.
"""

import argparse
import json
import os
import statistics
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.process_tree import descendants, peak_mb, reset_peak
from common_parts.ratios import in_turn
from common_parts.reference import print_machine, reference_s

import peerdisco
from peerdisco.demo.nodes import DaemonProcess, daemons

sys.path.append(str(Path(__file__).parents[1]))
from tests.postgres import IS_INSTALLED, MISSING, Postgres, postgres

ROWS = 10_000_000
POLL_S = 0.1
LIST_EVERY = 10
"""Listing the processes takes CPU time from the jobs, so only every tenth poll does it."""
CREATE = """
    create table orders as select
        n::bigint as id,
        (random() * 1e6)::int as customer,
        (random() * 1e4)::numeric(9, 2) as amount,
        random() as score,
        timestamptz '2026-01-01' + random() * interval '365 days' as created,
        md5(n::text) as note
    from generate_series(1, {rows}) n;
    create table copied (like orders)
"""
CHECKSUM = "select count(*), sum(hash_record_extended(t, 0)) from {table} t"


@contextmanager
def watch_workers(nodes: Sequence[DaemonProcess]) -> Iterator[list[float]]:
    """Collect samples of the peak memory of the nodes' processes, in MB."""
    samples = [0.0]
    is_done = threading.Event()

    def list_workers() -> list[int]:
        return [process for node in nodes for process in descendants(node.pid)]

    def watch() -> None:
        while not is_done.is_set():
            workers = list_workers()
            for _ in range(LIST_EVERY):
                samples.append(max(map(peak_mb, workers), default=0))
                is_done.wait(POLL_S)

    for process in list_workers():
        reset_peak(process)
    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield samples
    finally:
        is_done.set()
        thread.join()


def measure_round(database: Postgres, file: Path, number: int) -> dict[str, float]:
    """Return the seconds of each of the four transfers, and check the rows that were written."""
    shop = peerdisco.secret("SHOP")
    reads = {
        "copy to": lambda: database.psql(rf"\copy orders to '{file}' csv"),
        "read_sql": lambda: peerdisco.read_sql("select * from orders", shop),
    }
    writes = {
        "copy from": lambda: database.psql(rf"\copy copied from '{file}' csv"),
        "write_sql": lambda: peerdisco.read("tag://orders").write_sql("copied", shop),
    }
    expected = database.psql(CHECKSUM.format(table="orders"))
    seconds = {}
    for name in (*in_turn(list(reads), number), *in_turn(list(writes), number)):
        database.psql("truncate copied")
        database.psql("checkpoint")
        began = time.perf_counter()
        (reads | writes)[name]()
        seconds[name] = time.perf_counter() - began
        if name in writes:
            assert expected == database.psql(CHECKSUM.format(table="copied")), name
    print(", ".join(f"{name} {taken:.2f} s" for name, taken in seconds.items()), flush=True)
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--size", type=float, default=1.0, help="factor for the number of rows")
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of each transfer")
    options = parser.parse_args()
    if not IS_INSTALLED:
        sys.exit(f"This benchmark {MISSING}.")
    before = print_machine()
    with (
        TemporaryDirectory() as folder,
        postgres(fsync="on", autovacuum="off") as database,
        daemons(Path(folder), 3, ("--slots", "2")) as nodes,
    ):
        os.environ["PEERDISCO"] = nodes[0].http
        peerdisco.connect().secrets.set("SHOP", database.url)
        database.run(CREATE.format(rows=round(ROWS * options.size)))
        peerdisco.read_sql("select * from orders", peerdisco.secret("SHOP")).write("tag://orders")
        with watch_workers(nodes) as samples:
            file = Path(folder, "orders.csv")
            rounds = [measure_round(database, file, number) for number in range(options.rounds)]
    pairs = {"read_x_copy": ("read_sql", "copy to"), "write_x_copy": ("write_sql", "copy from")}
    figures = {
        key: round(statistics.median(seconds[ours] / seconds[theirs] for seconds in rounds), 2)
        for key, (ours, theirs) in pairs.items()
    }
    figures["worker_mb"] = round(max(samples))
    print(json.dumps({**figures, "reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
