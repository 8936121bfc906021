"""Compares datasets with DuckDB, Sail, Dask and Spark, on TPC-H, TPC-DS and other queries.

    make bench NAME=datasets                                  all parts but `growth`, about an hour
    make bench NAME=datasets ARGS="--size 0.1 --rounds 1"     a quick run
    make bench NAME=datasets ARGS="--only tpch --queries q5 --peers spark --inputs /tmp/tpch"

All systems read the same Parquet files, generated at scale 5, and their results must equal
DuckDB's. Unless stated otherwise, the cost is the CPU time of all processes of a system, as in
`jobs.py`. That file also explains how the other systems are installed.

The last line of output is a JSON object, with null for what was not measured. The table lists each
part with its figures. "A / B" is the cost of A divided by the cost of B.

    equal      tpch_equal               The number of the 22 queries that match DuckDB at scale 1.
    tpch       tpch_x_peer              peerdisco / the faster of Dask and Spark for each query.
                                        This is the geometric mean over queries 1, 3, 5, 6, 10 and
                                        18, with broadcast=True hints placed by hand.
               tpch_x_duckdb            The same queries, peerdisco / DuckDB.
    unhinted   tpch_x_duckdb_unhinted   The same queries without hints, peerdisco / DuckDB. The
                                        remaining parts also run without hints.
               tpch_x_dask_unhinted     peerdisco / Dask, which keeps its hints.
               tpch_x_sail              peerdisco / Sail, which has no hints.
    sql_equal  tpch_sql_equal           The number of TPC-H queries in SQL that match DuckDB at
                                        scale 1.
               tpcds_sql_equal          The same count for the 99 queries of TPC-DS.
    all22      tpch22_x_duckdb          One daemon with two slots / DuckDB with two threads, for all
                                        22 queries, from the same SQL. Each ratio of this part also
                                        has a key with the suffix _wall, for the wall time.
               tpch22_statements        How many of the queries ran as one statement.
               tpch22_x_sail_local      One daemon / Sail in its faster mode for one machine.
               tpch22_three_x_duckdb    Three daemons with one slot each / DuckDB.
               tpch22_three_statements  How many of their queries ran as one statement.
               tpch22_stages_x_duckdb   Three daemons with single_task=False / DuckDB.
               tpch22_x_sail            Three daemons / Sail in its mode for clusters.
    tpcds      tpcds_x_duckdb, ...      The same figures for the 99 queries of TPC-DS.
               tpcds_worst_x_sail       The largest CPU ratio among the queries that Sail can run.
               tpcds_compared           The number of those queries.
    scale1     tpch22_scale1_x_duckdb   One daemon / DuckDB at scale 1.
               tpcds_scale1_x_duckdb    The same ratio for TPC-DS.
    floats     tpch22_floats_x_duckdb   One daemon / DuckDB, with floats in place of decimals.
    growth     tpch_growth              Scale 50 / scale 5, per row, for queries 3, 9 and 18 with
                                        memory="2G". This part needs 40 GB of disk.
    small      small_files_x_few        A group-by over a million rows in a tag of 1,000 parts /
                                        the same rows in 8 parts.
               small_files_x_few_wall   The same ratio in wall time.
    cold       cold_query_cpu_s         The CPU seconds of a program that runs the README's query
                                        without a cluster.
    worst      worst_order_x_best       The worst join order / a good join order, for queries 5
                                        and 9. The larger ratio is reported.
    tiny       tiny_query_x_job         The README's query on three rows / a word count of one
                                        line, in wall time.
               tiny_query_requests      The number of sequential requests that this query makes.
    slow       slow_rows_x_map          2,000 sleeps of 50 ms over one CSV file on eight slots /
                                        the same calls with peerdisco.map, in wall time.
    words      words_x_job              A word count as a dataset / as a job with a combiner.
    spill      spill_worker_mb          The peak memory of a worker in query 18 with memory="1G".
    window     window_x_duckdb          peerdisco / DuckDB for the top 3, and for a running total,
                                        of each of a million keys in 30 million rows. The larger
                                        ratio is reported.
    upsert     upsert_x_rewrite         Upserting 1,000 rows of one day into 365 days of 100,000
                                        rows / rewriting the table. The key grows with time.
               upsert_random_x_rewrite  The same ratio with a random key, so no file is skipped.
    pruned     pruned_join_x_filter     Selecting one month of those 365 days by a join with a
                                        calendar / selecting that month by a filter.
"""

import json
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from statistics import geometric_mean, median
from typing import Any

from common_parts import peers
from common_parts.comparison import OURS, Runs, compare, compute_ratio, run_and_check
from common_parts.options import add_list_option, among, build_comparison_parser
from common_parts.reference import print_machine, reference_s
from common_parts.session import summary
from common_parts.system import WORK_S_MAX, System, SystemFailed
from common_parts.usage import Usage
from datasets_parts.cold_start import time_program
from datasets_parts.daily import compute_expected_checks, make_daily
from datasets_parts.data import TIMED, generate
from datasets_parts.events import WINDOWS, make_events
from datasets_parts.one_month import compute_expected_month
from datasets_parts.orders import make_three_orders
from datasets_parts.queries import WORST_ORDER
from datasets_parts.slow_rows import measure_slow_rows
from datasets_parts.small_files import (
    FEW_PARTS,
    MANY_PARTS,
    ROWS_PER_SMALL_PART,
    compute_expected_totals,
)
from datasets_parts.suites import QUERY_COUNTS
from datasets_parts.tpch_sql import STATEMENTS
from datasets_parts.whole_queries import (
    SETUPS,
    count_sql_equal,
    measure_all_tpch,
    measure_floats,
    measure_growth,
    measure_small_scale,
    measure_tpcds,
)
from jobs_parts.data import files, make_once, make_words

PACKAGE = "datasets_parts"
REFERENCE = "duckdb"
PEERS = ("dask", "spark", "sail")
HINTED_PEERS = ("dask", "spark")
UNHINTED_PEERS = ("dask", "sail")
SCALE = 5
EQUAL_SCALE = 1
TINY_TIMES = 5
"""How many times the tiny query and the tiny job run in each round."""
KEYS = ("tpch_equal", "tpch_x_peer", "tpch_x_duckdb", "tpch_x_duckdb_unhinted")
KEYS += ("tpch_x_dask_unhinted", "tpch_x_sail", "tpch22_x_sail")
KEYS += ("worst_order_x_best", "tiny_query_x_job", "tiny_query_requests")
KEYS += ("words_x_job", "spill_worker_mb", "window_x_duckdb")
KEYS += ("upsert_x_rewrite", "upsert_random_x_rewrite", "pruned_join_x_filter")
KEYS += ("tpch_sql_equal", "tpcds_sql_equal", "tpcds_x_sail", "tpcds_worst_x_sail")
KEYS += ("tpcds_compared", "tpch_growth", "cold_query_cpu_s")
KEYS += ("small_files_x_few", "small_files_x_few_wall")
KEYS += ("slow_rows_x_map", "tpch22_x_sail_wall", "tpcds_x_sail_wall")
KEYS += ("tpch22_x_duckdb", "tpch22_x_duckdb_wall", "tpcds_x_duckdb", "tpcds_x_duckdb_wall")
type Figures = dict[str, Any]


def count_equal(options: Any) -> Figures:
    """Count the TPC-H queries, written as datasets, whose results equal DuckDB's."""
    folder = _prepare_tables(options, EQUAL_SCALE)
    count = 0
    with (
        _open_system(REFERENCE, folder, options) as reference,
        _open_system(OURS, folder, options) as ours,
    ):
        for query in filter(STATEMENTS.__contains__, options.queries):
            expected = reference.do(query)["summary"]
            if not any(expected):
                print(f"{query:20}returns no rows at this scale", flush=True)
                continue
            try:
                cost = run_and_check(ours, f"{query}_unhinted", expected)["cpu_s"]
                print(f"{query:20}equal{cost:14.2f} CPU s", flush=True)
                count += 1
            except SystemFailed as error:
                print(f"{query:20}{error}", flush=True)
    return {"tpch_equal": count}


def measure_tpch(options: Any) -> Figures:
    """Compare peerdisco with other systems on TPC-H queries that have broadcast join hints."""
    runs = _time_queries(options, TIMED, "", HINTED_PEERS)
    return {
        "tpch_x_peer": _average_ratios(runs, HINTED_PEERS),
        "tpch_x_duckdb": _average_ratios(runs, [REFERENCE]),
    }


def measure_unhinted(options: Any) -> Figures:
    """Compare peerdisco with other systems on TPC-H queries without broadcast join hints."""
    runs = _time_queries(options, TIMED, "_unhinted", UNHINTED_PEERS)
    return {
        "tpch_x_duckdb_unhinted": _average_ratios(runs, [REFERENCE]),
        "tpch_x_dask_unhinted": _average_ratios(runs, ["dask"]),
        "tpch_x_sail": _average_ratios(runs, ["sail"]),
    }


def measure_worst_order(options: Any) -> Figures:
    """Measure how much a badly written join order slows queries down.

    Each query is timed with its joins in the worst order and in a good order.
    """
    folder = _prepare_tables(options, SCALE)
    ratios = []
    with (
        _open_system(REFERENCE, folder, options) as reference,
        _open_system(OURS, folder, options) as ours,
    ):
        for query in (query for query in WORST_ORDER if query in options.queries):
            works = dict.fromkeys(
                [f"{query}_unhinted", f"{query}_worst"], reference.do(query)["summary"]
            )
            good_order_s, worst_order_s = _measure_medians(ours, works, options.rounds, "cpu_s")
            ratios.append(round(worst_order_s / good_order_s, 2))
    return {"worst_order_x_best": max(ratios, default=None)}


def measure_tiny_query(options: Any) -> Figures:
    """Time a query and a job with almost no data, on a cluster that is already warm."""
    folder = options.inputs / "three-orders"
    make_once(folder, make_three_orders, 1)
    works = {
        "tiny_query": ["city,total", "Lima,30", "Oslo,20"],
        "tiny_job": ["be", 1, "do", 1, "or", 1, "to", 2],
    }
    with _open_system(OURS, folder, options) as ours:
        for work in [*works] * TINY_TIMES:
            ours.do(work)
        query, job = _measure_medians(ours, works, TINY_TIMES * options.rounds, "seconds")
        counts = [ours.do("tiny_query_requests")["summary"][0] for _ in range(options.rounds)]
    return {"tiny_query_x_job": round(query / job, 2), "tiny_query_requests": median(counts)}


def measure_small_files(options: Any) -> Figures:
    """Time one query on the same rows, stored in many small files and in a few large files."""
    many_parts = max(2 * FEW_PARTS, round(MANY_PARTS * options.size))
    rows = many_parts * ROWS_PER_SMALL_PART
    queries = f"parts_query {many_parts}", f"parts_query {FEW_PARTS}"
    works = dict.fromkeys(queries, compute_expected_totals(rows))
    figures = {}
    with _open_system(OURS, options.inputs, options) as ours:
        for parts in (many_parts, FEW_PARTS):
            ours.do(f"parts_load {parts} {rows}")
            ours.do(f"parts_query {parts}")
        for key, figure in (("small_files_x_few", "cpu_s"), ("small_files_x_few_wall", "seconds")):
            many_cost, few_cost = _measure_medians(ours, works, options.rounds, figure)
            figures[key] = round(many_cost / few_cost, 2)
    return figures


def measure_cold_start(options: Any) -> Figures:
    """Time a program that runs a small query without a cluster."""
    folder = options.inputs / "three-orders"
    make_once(folder, make_three_orders, 1)
    time_program(folder)  # The first run compiles the modules.
    cpu_s = median(time_program(folder) for _ in range(options.rounds))
    print(f"{'cold':20}{cpu_s:.2f} CPU s", flush=True)
    return {"cold_query_cpu_s": round(cpu_s, 2)}


def measure_word_count(options: Any) -> Figures:
    """Time a word count as a dataset and as a job, and check both against plain Python."""
    folder = _prepare_input(options, "words", make_words)
    texts = (Path(path).read_text() for path in files(folder, "words"))
    expected = summary(Counter(word for text in texts for word in text.split()))
    works = dict.fromkeys(["words", "words_job"], expected)
    with _open_system(OURS, folder, options) as ours:
        query, job = _measure_medians(ours, works, options.rounds, "cpu_s")
    return {"words_x_job": round(query / job, 2)}


def measure_spill(options: Any) -> Figures:
    """Measure the workers' peak memory for query 18 under a 1 GB limit, with and without hints."""
    folder = _prepare_tables(options, SCALE)
    with (
        _open_system(REFERENCE, folder, options) as reference,
        _open_system(OURS, folder, options) as ours,
    ):
        expected = reference.do("q18")["summary"]
        usage = Usage(ours.pid(), folder)
        for work in ("q18 1G", "q18_unhinted 1G"):
            if ours.do(work, usage.sample)["summary"] != expected:
                raise SystemFailed(f"{OURS}: wrong result for {work}")
            usage.sample()
    return {"spill_worker_mb": round(usage.peak_mb["worker"])}


def measure_windows(options: Any) -> Figures:
    """Time a ranking and a running total over many small window partitions."""
    folder = _prepare_input(options, "events", make_events)
    works = dict.fromkeys(WINDOWS, "")
    runs = compare(
        PACKAGE, folder, works, (REFERENCE, OURS), rounds=options.rounds, limit_s=options.limit
    )
    ratios = [compute_ratio(runs, work, [REFERENCE]) for work in works]
    return {"window_x_duckdb": max(ratios) if all(ratios) else None}


def measure_upsert(options: Any) -> Figures:
    """Time an upsert of a few rows into a large table, against rewriting the whole table."""
    folder = _prepare_input(options, "daily", make_daily)
    works = dict.fromkeys(["daily_upsert id", "daily_upsert random_id", "daily_rewrite"], ())
    with _open_system(OURS, folder, options) as ours:
        ours.do("daily_load")
        growing, random, rewrite = _measure_medians(ours, works, options.rounds, "cpu_s")
        run_and_check(ours, "daily_check", compute_expected_checks(folder))
    return {
        "upsert_x_rewrite": round(growing / rewrite, 3),
        "upsert_random_x_rewrite": round(random / rewrite, 3),
    }


def measure_pruning(options: Any) -> Figures:
    """Compare two ways of selecting one month of a partitioned table: a join, and a filter."""
    folder = _prepare_input(options, "daily", make_daily)
    works = dict.fromkeys(["month_by_join", "month_by_filter"], compute_expected_month(folder))
    with _open_system(OURS, folder, options) as ours:
        for work in ("daily_load", *works):
            ours.do(work)
        by_join, by_filter = _measure_medians(ours, works, options.rounds, "cpu_s")
    return {"pruned_join_x_filter": round(by_join / by_filter, 2)}


def _open_system(name: str, folder: Path, options: Any) -> closing[System]:
    return closing(System(PACKAGE, name, folder, options.limit))


def _prepare_tables(options: Any, scale: float) -> Path:
    """Return the folder of the TPC-H tables, generating them if they do not exist."""
    scale *= options.size
    folder = options.inputs / f"{scale:g}"
    make_once(folder, generate, scale)
    return folder


def _prepare_input(options: Any, name: str, write: Callable[[Path, float], None]) -> Path:
    """Return the folder of an input, calling `write` to generate it if it does not exist."""
    folder = options.inputs / f"{name}-{options.size:g}"
    make_once(folder, write, options.size)
    return folder


def _measure_medians(
    ours: System, works: Mapping[str, Any], rounds: int, figure: str
) -> list[float]:
    """Run each workload `rounds` times on peerdisco, and return the medians of `figure`.

    `works` maps each workload to its expected result.
    """
    measurements: dict[str, list[float]] = {work: [] for work in works}
    for work in [*works] * rounds:
        answer = run_and_check(ours, work, works[work])
        measurements[work].append(answer[figure])
        print(f"{work:32}{answer['cpu_s']:7.2f} CPU s{answer['seconds']:8.3f} s", flush=True)
    return list(map(median, measurements.values()))


def _time_queries(
    options: Any, queries: Iterable[str], variant: str, others: Iterable[str]
) -> Runs:
    """Time the selected queries on DuckDB, peerdisco and `others`, and print the medians.

    `variant` is the suffix of the workload's name for systems that have that variant of a query.
    """
    works = {query + variant: query for query in queries if query in options.queries}
    names = REFERENCE, OURS, *peers.available(peer for peer in others if peer in options.peers)
    folder = _prepare_tables(options, SCALE)
    runs = compare(PACKAGE, folder, works, names, rounds=options.rounds, limit_s=options.limit)
    for work, systems in runs.items():
        costs = (f"{name} {median(run['cpu_s'] for run in systems[name]):.2f}" for name in systems)
        print(f"{work:20}median CPU s: {', '.join(costs)}", flush=True)
    return runs


def _average_ratios(runs: Runs, others: Sequence[str]) -> float | None:
    """Return the geometric mean of peerdisco's cost ratios over all workloads.

    Each ratio is relative to the best system in `others`. The result is None if a run is missing.
    """
    ratios = [compute_ratio(runs, work, others) for work in runs]
    return round(geometric_mean(ratios), 2) if ratios and all(ratios) else None


def main() -> None:
    """Measure and print the results."""
    parts = {
        "equal": count_equal,
        "tpch": measure_tpch,
        "unhinted": measure_unhinted,
        "sql_equal": count_sql_equal,
        "all22": measure_all_tpch,
        "tpcds": measure_tpcds,
        "scale1": measure_small_scale,
        "floats": measure_floats,
        "growth": measure_growth,
        "worst": measure_worst_order,
        "tiny": measure_tiny_query,
        "small": measure_small_files,
        "cold": measure_cold_start,
        "words": measure_word_count,
        "spill": measure_spill,
        "window": measure_windows,
        "upsert": measure_upsert,
        "slow": measure_slow_rows,
        "pruned": measure_pruning,
    }
    parser = build_comparison_parser(__doc__, parts, PEERS, WORK_S_MAX)
    parser.set_defaults(only=",".join(name for name in parts if name != "growth"))
    queries = [f"q{number}" for number in range(1, max(QUERY_COUNTS.values()) + 1)]
    parser.add_argument(
        "--queries", type=among(queries), default=queries, help="the queries to run, such as q3,q5"
    )
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of each workload")
    parser.add_argument("--inputs", type=Path, help="a folder that caches the generated inputs")
    add_list_option(parser, "--setups", [setup.name for setup in SETUPS], "where the suites run")
    options = parser.parse_args()
    before = print_machine()
    figures: Figures = dict.fromkeys(KEYS)
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        options.inputs = options.inputs or Path(directory)
        for part in options.only:
            figures |= parts[part](options)
    print(json.dumps(figures | {"reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
