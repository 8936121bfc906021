"""Datasets on TPC-H beside DuckDB, Dask and Spark, and their word count beside that of a job.

    make bench NAME=datasets                                  all of it, about ten minutes
    make bench NAME=datasets ARGS="--size 0.1 --rounds 1"     a quick look
    make bench NAME=datasets ARGS="--only tpch --queries q5 --peers spark --inputs /tmp/tpch"

All systems read the same Parquet files of tpchgen-cli, at scale 5, and their answers must equal
DuckDB's. What counts is the CPU time of all processes of a system, as in `jobs.py`, which also
says how the peers are installed. The last line is one JSON object, with null for what has not run:

    equal      tpch_equal               how many of the 22 queries equal DuckDB's, at scale 1
    tpch       tpch_x_peer              queries 1, 3, 5, 6, 10 and 18: the geometric mean of our
                                        time over that of the better peer at each
               tpch_x_duckdb            the same over DuckDB alone
    unhinted   tpch_x_duckdb_unhinted   the same without any broadcast=True
    words      words_x_job              a word count as a dataset, over a job with a combiner
    spill      spill_worker_mb          the largest worker of query 18 with memory="1G"
    csv        csv_x_duckdb             a filter and a group-by over 1 GB of orders, without
                                        schema=, over DuckDB alone on the same file
    jsonl      jsonl_x_duckdb           the same over 1 GB of JSON lines
"""

from __future__ import annotations

import json
import tempfile
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from statistics import geometric_mean, median
from typing import Any

from common_parts import peers
from common_parts.comparison import OURS, Runs, checked, compare, ratio
from common_parts.options import among, comparison_parser
from common_parts.reference import print_machine, reference_s
from common_parts.session import summary
from common_parts.system import WORK_S_MAX, System, SystemFailed
from common_parts.usage import Usage
from datasets_parts.data import TIMED, generate
from datasets_parts.orders import make_orders
from datasets_parts.statements import STATEMENTS
from jobs_parts.data import files, make_once, make_words

PACKAGE, JUDGE, PEERS = "datasets_parts", "duckdb", ("dask", "spark")
SCALE, EQUAL_SCALE = 5, 1
KEYS = ("tpch_equal", "tpch_x_peer", "tpch_x_duckdb", "tpch_x_duckdb_unhinted")
KEYS += ("words_x_job", "spill_worker_mb", "csv_x_duckdb", "jsonl_x_duckdb")
Figures = dict[str, Any]


def equal(options: Any) -> Figures:
    """Count the queries whose answers are right."""
    folder, count = _tables(options, EQUAL_SCALE), 0
    with _system(JUDGE, folder, options) as judge, _system(OURS, folder, options) as ours:
        for query in options.queries:
            if not any(expected := judge.do(query)["summary"]):
                print(f"{query:20}has no answer at this scale", flush=True)
                continue
            try:
                print(f"{query:20}equal{checked(ours, query, expected)['cpu_s']:14.2f} CPU s")
                count += 1
            except SystemFailed as error:
                print(f"{query:20}{error}", flush=True)
    return {"tpch_equal": count}


def tpch(options: Any) -> Figures:
    """Time the queries on all systems."""
    runs = _timed(options, "", peers.available(options.peers))
    return {"tpch_x_peer": _mean(runs, PEERS), "tpch_x_duckdb": _mean(runs, [JUDGE])}


def unhinted(options: Any) -> Figures:
    """Time the queries of a user who says nothing about sizes."""
    return {"tpch_x_duckdb_unhinted": _mean(_timed(options, "_unhinted", []), [JUDGE])}


def words(options: Any) -> Figures:
    """Count words in both ways; plain Python says what is right."""
    make_once(folder := options.inputs / f"words-{options.size:g}", make_words, options.size)
    texts = (Path(path).read_text() for path in files(folder, "words"))
    expected = summary(Counter(word for text in texts for word in text.split()))
    costs: dict[str, list[float]] = {"words": [], "words_job": []}
    with _system(OURS, folder, options) as ours:
        for work in [*costs] * options.rounds:
            costs[work].append(checked(ours, work, expected)["cpu_s"])
            print(f"{work:32}{costs[work][-1]:7.2f} CPU s", flush=True)
    return {"words_x_job": round(median(costs["words"]) / median(costs["words_job"]), 2)}


def spill(options: Any) -> Figures:
    """Run query 18 in little memory, with and without hints."""
    folder = _tables(options, SCALE)
    with _system(JUDGE, folder, options) as judge, _system(OURS, folder, options) as ours:
        expected, usage = judge.do("q18")["summary"], Usage(ours.pid(), folder)
        for work in ("q18 1G", "q18_unhinted 1G"):
            if ours.do(work, usage.sample)["summary"] != expected:
                raise SystemFailed(f"{OURS}: its result of {work} is not the expected one")
            usage.sample()
    return {"spill_worker_mb": round(usage.peak_mb["worker"])}


def csv(options: Any) -> Figures:
    """Query a CSV file whose types are guessed."""
    return _orders(options, "csv")


def jsonl(options: Any) -> Figures:
    """Query JSON lines whose types are learnt."""
    return _orders(options, "jsonl")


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


def _timed(options: Any, variant: str, others: Iterable[str]) -> Runs:
    works = {query + variant: query for query in TIMED if query in options.queries}
    names = JUDGE, OURS, *others
    runs = compare(PACKAGE, _tables(options, SCALE), works, names, options.rounds, options.limit)
    for work, systems in runs.items():
        costs = (f"{n} {median(one['cpu_s'] for one in systems[n]):.2f}" for n in systems)
        print(f"{work:20}median CPU s: {', '.join(costs)}", flush=True)
    return runs


def _mean(runs: Runs, others: Sequence[str]) -> float | None:
    ratios = [ratio(runs, work, others) for work in runs]
    return round(geometric_mean(ratios), 2) if ratios and all(ratios) else None


def main() -> None:
    """Measure and print the results."""
    parts = {part.__name__: part for part in (equal, tpch, unhinted, words, spill, csv, jsonl)}
    parser = comparison_parser(__doc__, parts, PEERS, WORK_S_MAX)
    parser.add_argument("--queries", type=among(STATEMENTS), default=list(STATEMENTS))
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
