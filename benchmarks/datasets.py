"""Datasets on TPC-H, TPC-DS and everyday work, beside DuckDB, Sail, Dask and Spark.

    make bench NAME=datasets                                  all but `growth`, about an hour
    make bench NAME=datasets ARGS="--size 0.1 --rounds 1"     a quick look
    make bench NAME=datasets ARGS="--only tpch --queries q5 --peers spark --inputs /tmp/tpch"

All systems read the same Parquet files, generated at scale 5, and their answers must equal
DuckDB's. What counts is the CPU time of all processes of a system, as in `jobs.py`, which also
says how the peers are installed. The last line is one JSON object, with null for what has not run:

    equal      tpch_equal               how many of the 22 queries equal DuckDB's, at scale 1
    tpch       tpch_x_peer              queries 1, 3, 5, 6, 10 and 18 with broadcast=True placed by
                                        hand: the geometric mean of our time over that of Dask or
                                        Spark, whichever is better at each
               tpch_x_duckdb            the same over DuckDB alone
    unhinted   tpch_x_duckdb_unhinted   the same without hints, as in all other parts
               tpch_x_dask_unhinted     the same over Dask, which keeps its hints
               tpch_x_sail              the same over Sail, which has none
    sql_equal  tpch_sql_equal           how many queries equal DuckDB's at scale 1, given as SQL
               tpcds_sql_equal          the same for the 99 queries of TPC-DS
    all22      tpch22_x_sail            all 22 queries, from the same SQL in each system, over Sail
    tpcds      tpcds_x_sail             the same for the queries of TPC-DS that Sail answers
               tpcds_worst_x_sail       the largest ratio among those queries
               tpcds_compared           the number of those queries
    growth     tpch_growth              queries 3, 9 and 18 with memory="2G": the time per row at
                                        scale 50 over that at scale 5; it needs 40 GB of disk
    small      small_files_x_few        a group-by over a million rows in a tag of 1,000 parts, over
                                        the same rows in 8 parts
               small_files_x_few_wall   the same in wall time
    cold       cold_query_x_before      a program with the README's query and no cluster, over the
                                        same program with release 0.5.0
    worst      worst_order_x_best       queries 5 and 9 with their joins in the worst order, over
                                        the same in a good one: the larger of both ratios
    tiny       tiny_query_x_job         the README's query on three rows over a word count of one
                                        line, in wall time
               tiny_query_requests      how many of that query's requests wait for each other
    slow       slow_rows_x_map          2,000 sleeps of 50 ms over one CSV file on eight slots, over
                                        peerdisco.map of the same, in wall time
    words      words_x_job              a word count as a dataset, over a job with a combiner
    spill      spill_worker_mb          the largest worker of query 18 with memory="1G"
    csv        csv_x_duckdb             a filter and a group-by over 1 GB of orders, without
                                        schema=, over DuckDB alone on the same file
    jsonl      jsonl_x_duckdb           the same over 1 GB of JSON lines
    window     window_x_duckdb          the top 3, and a running total, for each of a million keys
                                        in 30 million rows, over DuckDB alone: the larger ratio
    upsert     upsert_x_rewrite         upserting 1,000 rows of one day into 365 days of 100,000
                                        rows, over rewriting the table; the key grows with time
               upsert_random_x_rewrite  the same with a random key, which rules out no file
    pruned     pruned_join_x_filter     one month of those 365 days, chosen by a join with a
                                        calendar, over the same month chosen by a filter
"""

from __future__ import annotations

import json
import tempfile
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from statistics import geometric_mean, median
from typing import Any

from common_parts import peers
from common_parts.comparison import OURS, Runs, checked, compare, ratio
from common_parts.options import among, comparison_parser
from common_parts.reference import print_machine, reference_s
from common_parts.releases import check_out
from common_parts.session import summary
from common_parts.system import WORK_S_MAX, System, SystemFailed
from common_parts.usage import Usage
from datasets_parts.cold_start import program_cpu_s
from datasets_parts.daily import expected_checks, make_daily
from datasets_parts.data import TIMED, generate
from datasets_parts.events import WINDOWS, make_events
from datasets_parts.one_month import expected_month
from datasets_parts.orders import make_orders, make_three_orders
from datasets_parts.queries import WORST_ORDER
from datasets_parts.slow_rows import slow
from datasets_parts.small_files import FEW_PARTS, MANY_PARTS, ROWS_PER_SMALL_PART, expected_totals
from datasets_parts.statements import STATEMENTS
from datasets_parts.suites import QUERY_COUNTS
from datasets_parts.whole_queries import all22, growth, sql_equal, tpcds
from jobs_parts.data import files, make_once, make_words

PACKAGE, JUDGE, PEERS = "datasets_parts", "duckdb", ("dask", "spark", "sail")
HINTED_PEERS, UNHINTED_PEERS = ("dask", "spark"), ("dask", "sail")
SCALE, EQUAL_SCALE = 5, 1
TINY_TIMES = 5
"""How many times the tiny query and the tiny job run in each round."""
KEYS = ("tpch_equal", "tpch_x_peer", "tpch_x_duckdb", "tpch_x_duckdb_unhinted")
KEYS += ("tpch_x_dask_unhinted", "tpch_x_sail", "tpch22_x_sail")
KEYS += ("worst_order_x_best", "tiny_query_x_job", "tiny_query_requests")
KEYS += ("words_x_job", "spill_worker_mb", "csv_x_duckdb", "jsonl_x_duckdb", "window_x_duckdb")
KEYS += ("upsert_x_rewrite", "upsert_random_x_rewrite", "pruned_join_x_filter")
KEYS += ("tpch_sql_equal", "tpcds_sql_equal", "tpcds_x_sail", "tpcds_worst_x_sail")
KEYS += ("tpcds_compared", "tpch_growth", "cold_query_x_before")
KEYS += ("small_files_x_few", "small_files_x_few_wall")
KEYS += ("slow_rows_x_map",)
RELEASE_BEFORE = "c203593d"
Figures = dict[str, Any]


def equal(options: Any) -> Figures:
    """Count the TPC-H queries, written as datasets, whose results equal DuckDB's."""
    folder, count = _tables(options, EQUAL_SCALE), 0
    with _system(JUDGE, folder, options) as judge, _system(OURS, folder, options) as ours:
        for query in filter(STATEMENTS.__contains__, options.queries):
            if not any(expected := judge.do(query)["summary"]):
                print(f"{query:20}has no answer at this scale", flush=True)
                continue
            try:
                cost = checked(ours, f"{query}_unhinted", expected)["cpu_s"]
                print(f"{query:20}equal{cost:14.2f} CPU s", flush=True)
                count += 1
            except SystemFailed as error:
                print(f"{query:20}{error}", flush=True)
    return {"tpch_equal": count}


def tpch(options: Any) -> Figures:
    """Time the TPC-H queries that have broadcast hints, against the other systems."""
    runs = _timed(options, TIMED, "", HINTED_PEERS)
    return {"tpch_x_peer": _mean(runs, HINTED_PEERS), "tpch_x_duckdb": _mean(runs, [JUDGE])}


def unhinted(options: Any) -> Figures:
    """Time the TPC-H queries without broadcast hints, against the other systems."""
    runs = _timed(options, TIMED, "_unhinted", UNHINTED_PEERS)
    return {
        "tpch_x_duckdb_unhinted": _mean(runs, [JUDGE]),
        "tpch_x_dask_unhinted": _mean(runs, ["dask"]),
        "tpch_x_sail": _mean(runs, ["sail"]),
    }


def worst(options: Any) -> Figures:
    """Time queries whose joins are written in the worst order, against a good order."""
    folder, ratios = _tables(options, SCALE), []
    with _system(JUDGE, folder, options) as judge, _system(OURS, folder, options) as ours:
        for query in (query for query in WORST_ORDER if query in options.queries):
            works = dict.fromkeys(
                [f"{query}_unhinted", f"{query}_worst"], judge.do(query)["summary"]
            )
            good_order_s, worst_order_s = _medians(ours, works, options.rounds, "cpu_s")
            ratios.append(round(worst_order_s / good_order_s, 2))
    return {"worst_order_x_best": max(ratios, default=None)}


def tiny(options: Any) -> Figures:
    """Time a query and a job with almost no data, on a cluster that is already warm."""
    make_once(folder := options.inputs / "three-orders", make_three_orders, 1)
    works = {
        "tiny_query": ["city,total", "Lima,30", "Oslo,20"],
        "tiny_job": ["be", 1, "do", 1, "or", 1, "to", 2],
    }
    with _system(OURS, folder, options) as ours:
        for work in [*works] * TINY_TIMES:
            ours.do(work)
        query, job = _medians(ours, works, TINY_TIMES * options.rounds, "seconds")
        counts = [ours.do("tiny_query_requests")["summary"][0] for _ in range(options.rounds)]
    return {"tiny_query_x_job": round(query / job, 2), "tiny_query_requests": median(counts)}


def small(options: Any) -> Figures:
    """Time the same query over a tag of many small parts and over a tag of a few parts."""
    many_parts = max(2 * FEW_PARTS, round(MANY_PARTS * options.size))
    rows = many_parts * ROWS_PER_SMALL_PART
    queries = f"parts_query {many_parts}", f"parts_query {FEW_PARTS}"
    works = dict.fromkeys(queries, expected_totals(rows))
    figures = {}
    with _system(OURS, options.inputs, options) as ours:
        for parts in (many_parts, FEW_PARTS):
            ours.do(f"parts_load {parts} {rows}")
            ours.do(f"parts_query {parts}")
        for key, figure in (("small_files_x_few", "cpu_s"), ("small_files_x_few_wall", "seconds")):
            many_cost, few_cost = _medians(ours, works, options.rounds, figure)
            figures[key] = round(many_cost / few_cost, 2)
    return figures


def cold(options: Any) -> Figures:
    """Run a program without a cluster, with this release and with an earlier release in turn."""
    folder = options.inputs / "three-orders"
    make_once(folder, make_three_orders, 1)
    ratios = []
    with tempfile.TemporaryDirectory() as directory:
        earlier = check_out(RELEASE_BEFORE, Path(directory))
        if not earlier:
            return {}
        program_cpu_s(folder, earlier)  # The first run compiles the modules.
        for _ in range(options.rounds):
            now = program_cpu_s(folder, [])
            before = program_cpu_s(folder, earlier)
            print(f"{'cold':20}{now:.2f} CPU s, and {before:.2f} with {RELEASE_BEFORE}", flush=True)
            ratios.append(now / before)
    return {"cold_query_x_before": round(median(ratios), 2)}


def words(options: Any) -> Figures:
    """Time a word count as a dataset and as a job, and check both against plain Python."""
    make_once(folder := options.inputs / f"words-{options.size:g}", make_words, options.size)
    texts = (Path(path).read_text() for path in files(folder, "words"))
    expected = summary(Counter(word for text in texts for word in text.split()))
    works = dict.fromkeys(["words", "words_job"], expected)
    with _system(OURS, folder, options) as ours:
        query, job = _medians(ours, works, options.rounds, "cpu_s")
    return {"words_x_job": round(query / job, 2)}


def spill(options: Any) -> Figures:
    """Measure the workers' peak memory for query 18 under a 1 GB limit, with and without hints."""
    folder = _tables(options, SCALE)
    with _system(JUDGE, folder, options) as judge, _system(OURS, folder, options) as ours:
        expected, usage = judge.do("q18")["summary"], Usage(ours.pid(), folder)
        for work in ("q18 1G", "q18_unhinted 1G"):
            if ours.do(work, usage.sample)["summary"] != expected:
                raise SystemFailed(f"{OURS}: its result of {work} is not the expected one")
            usage.sample()
    return {"spill_worker_mb": round(usage.peak_mb["worker"])}


def csv(options: Any) -> Figures:
    """Time a query over a CSV file whose column types are inferred."""
    return _orders(options, "csv")


def jsonl(options: Any) -> Figures:
    """Time a query over a JSON Lines file whose column types are inferred."""
    return _orders(options, "jsonl")


def window(options: Any) -> Figures:
    """Time a ranking and a running total over many small window partitions."""
    make_once(folder := options.inputs / f"events-{options.size:g}", make_events, options.size)
    works = dict.fromkeys(WINDOWS, "")
    runs = compare(PACKAGE, folder, works, (JUDGE, OURS), options.rounds, options.limit)
    ratios = [ratio(runs, work, [JUDGE]) for work in works]
    return {"window_x_duckdb": max(ratios) if all(ratios) else None}


def upsert(options: Any) -> Figures:
    """Time an upsert of a few rows into a large table, against rewriting the whole table."""
    make_once(folder := options.inputs / f"daily-{options.size:g}", make_daily, options.size)
    works = dict.fromkeys(["daily_upsert id", "daily_upsert random_id", "daily_rewrite"], ())
    with _system(OURS, folder, options) as ours:
        ours.do("daily_load")
        growing, random, rewrite = _medians(ours, works, options.rounds, "cpu_s")
        checked(ours, "daily_check", expected_checks(folder))
    return {
        "upsert_x_rewrite": round(growing / rewrite, 3),
        "upsert_random_x_rewrite": round(random / rewrite, 3),
    }


def pruned(options: Any) -> Figures:
    """Time selecting one month's partitions with a join, against doing so with a filter."""
    make_once(folder := options.inputs / f"daily-{options.size:g}", make_daily, options.size)
    works = dict.fromkeys(["month_by_join", "month_by_filter"], expected_month(folder))
    with _system(OURS, folder, options) as ours:
        for work in ("daily_load", *works):
            ours.do(work)
        by_join, by_filter = _medians(ours, works, options.rounds, "cpu_s")
    return {"pruned_join_x_filter": round(by_join / by_filter, 2)}


def _orders(options: Any, form: str) -> Figures:
    make_once(folder := options.inputs / f"orders-{options.size:g}", make_orders, options.size)
    runs = compare(PACKAGE, folder, {form: ""}, (JUDGE, OURS), options.rounds, options.limit)
    return {f"{form}_x_duckdb": ratio(runs, form, [JUDGE])}


def _system(name: str, folder: Path, options: Any) -> closing[System]:
    return closing(System(PACKAGE, name, folder, options.limit))


def _tables(options: Any, scale: float) -> Path:
    scale *= options.size
    make_once(folder := options.inputs / f"{scale:g}", generate, scale)
    return folder


def _medians(ours: System, works: Mapping[str, Any], rounds: int, figure: str) -> list[float]:
    """Run each workload `rounds` times on peerdisco, and return the medians of `figure`.

    `works` maps each workload to its expected result.
    """
    measurements: dict[str, list[float]] = {work: [] for work in works}
    for work in [*works] * rounds:
        answer = checked(ours, work, works[work])
        measurements[work].append(answer[figure])
        print(f"{work:32}{answer['cpu_s']:7.2f} CPU s{answer['seconds']:8.3f} s", flush=True)
    return list(map(median, measurements.values()))


def _timed(options: Any, queries: Iterable[str], variant: str, others: Iterable[str]) -> Runs:
    works = {query + variant: query for query in queries if query in options.queries}
    names = JUDGE, OURS, *peers.available(peer for peer in others if peer in options.peers)
    runs = compare(PACKAGE, _tables(options, SCALE), works, names, options.rounds, options.limit)
    for work, systems in runs.items():
        costs = (f"{name} {median(run['cpu_s'] for run in systems[name]):.2f}" for name in systems)
        print(f"{work:20}median CPU s: {', '.join(costs)}", flush=True)
    return runs


def _mean(runs: Runs, others: Sequence[str]) -> float | None:
    ratios = [ratio(runs, work, others) for work in runs]
    return round(geometric_mean(ratios), 2) if ratios and all(ratios) else None


def main() -> None:
    """Measure and print the results."""
    part_functions = [
        equal,
        tpch,
        unhinted,
        sql_equal,
        all22,
        tpcds,
        growth,
        worst,
        tiny,
        small,
        cold,
    ]
    part_functions += [words, spill, csv, jsonl, window, upsert, slow, pruned]
    parts = {part.__name__: part for part in part_functions}
    parser = comparison_parser(__doc__, parts, PEERS, WORK_S_MAX)
    parser.set_defaults(only=",".join(name for name in parts if name != "growth"))
    queries = [f"q{number}" for number in range(1, max(QUERY_COUNTS.values()) + 1)]
    parser.add_argument("--queries", type=among(queries), default=queries)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--inputs", type=Path, help="a folder that keeps them for the next run")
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
