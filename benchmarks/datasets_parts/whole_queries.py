"""The parts of the benchmark that run the SQL of TPC-H and TPC-DS unchanged."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from statistics import geometric_mean, median
from typing import Any, NamedTuple

from common_parts import peers
from common_parts.comparison import OURS, are_equal, run_and_check
from common_parts.system import System, SystemFailed
from datasets_parts.data import generate, generate_tpcds
from datasets_parts.suites import QUERY_COUNTS, copy_queries
from jobs_parts.data import make_once

PACKAGE = "datasets_parts"
SCALE = 5
EQUAL_SCALE = 1
GROWTH_SCALE = 50
GROWTH_QUERIES = ("tpch3", "tpch9", "tpch18")
WARM_UP = {"tpch": ("tpch6", "tpch12"), "tpcds": ("tpcds3", "tpcds7")}
"""Each system first runs these queries unmeasured, so that all its processes have started."""

Figures = dict[str, Any]


class Times(NamedTuple):
    """The CPU time and the wall time of a query, in seconds or as ratios."""

    cpu: float
    wall: float

    def __str__(self) -> str:
        return f"{self.cpu:.2f} ({self.wall:.2f})"


def count_sql_equal(options: Any) -> Figures:
    """Count the queries of both suites whose rows equal DuckDB's, in the same order.

    The queries pass through all their stages, although many are small enough for a single task.
    """
    if not _has_sail(options):  # The queries are read from Sail's package.
        return {}
    figures = {}
    for suite in QUERY_COUNTS:
        folder = prepare_suite(options, suite, EQUAL_SCALE)
        count = 0
        with _start("duckdb", folder, options) as reference, _start(OURS, folder, options) as ours:
            for query in _list_chosen_queries(options, suite):
                expected = reference.do(query)["summary"]
                try:
                    _check(ours, reference, f"{query}_stages", expected)
                    count += 1
                    print(f"{query:12}equal, {expected[0]} rows", flush=True)
                except SystemFailed as error:
                    print(f"{query:12}{error}", flush=True)
        figures[f"{suite}_sql_equal"] = count
    return figures


def measure_all_tpch(options: Any) -> Figures:
    """Time all 22 TPC-H queries in SQL, against Sail."""
    ratios = list(_compare_with_sail(options, "tpch"))
    return _average_ratios("tpch22_x_sail", ratios) if ratios else {}


def measure_tpcds(options: Any) -> Figures:
    """Time the TPC-DS queries against Sail, leaving out those that Sail cannot run."""
    ratios = list(_compare_with_sail(options, "tpcds"))
    if not ratios:
        return {}
    return {
        **_average_ratios("tpcds_x_sail", ratios),
        "tpcds_worst_x_sail": round(max(ratio.cpu for ratio in ratios), 2),
        "tpcds_compared": len(ratios),
    }


def measure_growth(options: Any) -> Figures:
    """Measure how the CPU time per row changes when the TPC-H tables grow.

    The queries run at two scale factors, with limited memory.
    """
    if not _has_sail(options):
        return {}
    costs = []
    for scale in (SCALE, GROWTH_SCALE):
        with _start(OURS, prepare_suite(options, "tpch", scale), options) as ours:
            ours.do(WARM_UP["tpch"][0])
            seconds = [ours.do(f"{query} 2G")["cpu_s"] for query in GROWTH_QUERIES]
        print(f"scale {scale}: CPU s {', '.join(f'{cpu_s:.1f}' for cpu_s in seconds)}", flush=True)
        costs.append(geometric_mean(seconds) / scale)
    return {"tpch_growth": round(costs[1] / costs[0], 2)}


def _average_ratios(name: str, ratios: Sequence[Times]) -> Figures:
    return {
        name: round(geometric_mean(ratio.cpu for ratio in ratios), 2),
        f"{name}_wall": round(geometric_mean(ratio.wall for ratio in ratios), 2),
    }


def _compute_medians(answers: Sequence[Figures]) -> Times:
    return Times(
        cpu=median(answer["cpu_s"] for answer in answers),
        wall=median(answer["seconds"] for answer in answers),
    )


def _compare_with_sail(options: Any, suite: str) -> Iterator[Times]:
    """Yield the ratios of peerdisco's times to Sail's, for each selected query.

    Queries that Sail cannot run are skipped.
    """
    if not _has_sail(options):
        return
    folder = prepare_suite(options, suite, SCALE)
    with (
        _start("duckdb", folder, options) as reference,
        _start(OURS, folder, options) as ours,
        _start("sail", folder, options) as sail,
    ):
        _warm_up([ours, sail], suite)
        for query in _list_chosen_queries(options, suite):
            answer = reference.do(query)
            rounds = range(options.rounds)
            our_answers = [_check(ours, reference, query, answer["summary"]) for _ in rounds]
            our_s = _compute_medians(our_answers)
            line = f"{query:12}CPU s (wall s): duckdb {_compute_medians([answer])}, {OURS} {our_s}"
            try:
                # Sail's values are not compared: it rounds decimals and orders nulls differently.
                sail_s = _compute_medians([sail.do(query) for _ in rounds])
            except SystemFailed as error:
                print(f"{line}, skipping sail: {str(error).splitlines()[-1]}", flush=True)
                _warm_up([sail], suite)
                continue
            print(f"{line}, sail {sail_s}", flush=True)
            yield Times(our_s.cpu / sail_s.cpu, our_s.wall / sail_s.wall)


def _check(ours: System, reference: System, work: str, expected: Sequence[Any]) -> Figures:
    """Run a query on peerdisco, check its result, and return the answer with its times.

    Raises SystemFailed if the result differs from that of the reference system.
    """
    answer = ours.do(work)
    if not are_equal(expected, answer["summary"]):
        # SQL leaves the order of tied rows open, so both systems repeat the query without ties.
        query = work.removesuffix("_stages")
        print(f"{query:12}is compared again, with ties ordered by value", flush=True)
        untied = reference.do(f"{query} untied")["summary"]
        repeated = run_and_check(ours, f"{query}_untied", untied)["summary"]
        if _count_rows(*repeated) != _count_rows(*answer["summary"]):
            raise SystemFailed(f"{OURS}: wrong result for {query}")
    return answer


def _count_rows(count: int, *values: Any) -> Counter[tuple[Any, ...]]:
    width = len(values) // max(1, count)
    return Counter(values[row * width : (row + 1) * width] for row in range(count))


def _warm_up(systems: Sequence[System], suite: str) -> None:
    for system in systems:
        for query in WARM_UP[suite]:
            system.do(query)


def _has_sail(options: Any) -> bool:
    return "sail" in options.peers and bool(peers.available(["sail"]))


def _list_chosen_queries(options: Any, suite: str) -> list[str]:
    numbers = range(1, QUERY_COUNTS[suite] + 1)
    return [f"{suite}{number}" for number in numbers if f"q{number}" in options.queries]


def prepare_suite(options: Any, suite: str, scale: float) -> Path:
    """Return the folder with a suite's tables and queries, generating them if necessary."""
    scale *= options.size
    folder: Path = options.inputs / (f"{scale:g}" if suite == "tpch" else f"{suite}-{scale:g}")
    make_once(folder, generate if suite == "tpch" else generate_tpcds, scale)
    copy_queries(suite, folder)
    return folder


def _start(name: str, folder: Path, options: Any) -> closing[System]:
    return closing(System(PACKAGE, name, folder, options.limit))
