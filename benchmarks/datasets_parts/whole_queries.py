"""The parts of the benchmark that run the SQL of TPC-H and TPC-DS unchanged."""

from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median
from typing import Any, NamedTuple

from common_parts import peers
from common_parts.comparison import OURS, are_equal, run_and_check
from common_parts.system import System, SystemFailed
from datasets_parts.data import generate, generate_tpcds, generate_with_floats
from datasets_parts.suites import QUERY_COUNTS, copy_queries
from jobs_parts.data import make_once

PACKAGE = "datasets_parts"
SCALE = 5
EQUAL_SCALE = 1
GROWTH_SCALE = 50
GROWTH_QUERIES = ("tpch3", "tpch9", "tpch18")
WARM_UP = {"tpch": ("tpch6", "tpch12"), "tpcds": ("tpcds3", "tpcds7")}
"""Each system first runs these queries unmeasured, so that all its processes have started."""

type Figures = dict[str, Any]


class Setup(NamedTuple):
    """A way to run the queries: its system, and the suffix of the names of its workloads."""

    name: str
    system: str
    variant: str = ""


ONE_DAEMON = Setup("one", "one_daemon")
SETUPS = (
    ONE_DAEMON,
    Setup("three", OURS),
    Setup("stages", OURS, "_stages"),
    Setup("sail", "sail"),
    Setup("sail_local", "sail_local"),
)
RATIOS = {
    "x_duckdb": ("one", "duckdb"),
    "x_sail_local": ("one", "sail_local"),
    "three_x_duckdb": ("three", "duckdb"),
    "stages_x_duckdb": ("stages", "duckdb"),
    "x_sail": ("three", "sail"),
}
STATEMENT_KEYS = {"one": "", "three": "_three"}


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
    """Time all 22 TPC-H queries in SQL."""
    return _measure_suite(options, "tpch22", "tpch", SCALE, SETUPS)


def measure_tpcds(options: Any) -> Figures:
    """Time the 99 TPC-DS queries. The ratios to Sail leave out the queries that it cannot run."""
    return _measure_suite(options, "tpcds", "tpcds", SCALE, SETUPS)


def measure_small_scale(options: Any) -> Figures:
    """Time both suites at scale 1 on one daemon, where the fixed cost of a query matters more."""
    figures = _measure_suite(options, "tpch22_scale1", "tpch", EQUAL_SCALE, [ONE_DAEMON])
    return figures | _measure_suite(options, "tpcds_scale1", "tpcds", EQUAL_SCALE, [ONE_DAEMON])


def measure_floats(options: Any) -> Figures:
    """Time TPC-H with floats in place of decimals, whose sums rule out several threads."""
    return _measure_suite(options, "tpch22_floats", "tpch", SCALE, [ONE_DAEMON], has_floats=True)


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


def _measure_suite(
    options: Any,
    prefix: str,
    suite: str,
    scale: float,
    setups: Sequence[Setup],
    *,
    has_floats: bool = False,
) -> Figures:
    """Time a suite on DuckDB and in some setups, and return the geometric means of their ratios."""
    if not _has_sail(options):  # The queries are read from Sail's package.
        return {}
    folder = prepare_suite(options, suite, scale, has_floats=has_floats)
    setups = [setup for setup in setups if setup.name in options.setups]
    times, statements = _time_queries(options, suite, folder, setups, is_exact=not has_floats)
    figures: Figures = {f"{prefix}{infix}_statements": count for infix, count in statements.items()}
    for key, (first, second) in RATIOS.items():
        pairs = [(row[first], row[second]) for row in times if first in row and second in row]
        cpu_ratios = [ours.cpu / theirs.cpu for ours, theirs in pairs]
        wall_ratios = [ours.wall / theirs.wall for ours, theirs in pairs]
        if pairs:
            figures[f"{prefix}_{key}"] = round(geometric_mean(cpu_ratios), 2)
            figures[f"{prefix}_{key}_wall"] = round(geometric_mean(wall_ratios), 2)
        if pairs and (suite, key) == ("tpcds", "x_sail"):
            figures[f"{prefix}_worst_x_sail"] = round(max(cpu_ratios), 2)
            figures[f"{prefix}_compared"] = len(pairs)
    return figures


def _compute_medians(answers: Sequence[Figures]) -> Times:
    return Times(
        cpu=median(answer["cpu_s"] for answer in answers),
        wall=median(answer["seconds"] for answer in answers),
    )


def _time_queries(
    options: Any, suite: str, folder: Path, setups: Sequence[Setup], *, is_exact: bool
) -> tuple[list[dict[str, Times]], Counter[str]]:
    """Return the times of each query by setup, and how many queries ran as one statement.

    The setups take turns for each query. A query that Sail cannot run has no time for Sail.
    """
    times = []
    statements = Counter[str]()
    with ExitStack() as ending:
        names = dict.fromkeys(["duckdb", *(setup.system for setup in setups)])
        systems = {name: ending.enter_context(_start(name, folder, options)) for name in names}
        reference = systems["duckdb"]
        _warm_up([reference], suite)
        for setup in setups:
            _warm_up([systems[setup.system]], suite, setup.variant)
        for query in _list_chosen_queries(options, suite):
            answers = [reference.do(query) for _ in range(options.rounds)]
            row = {"duckdb": _compute_medians(answers)}
            # With floats, DuckDB's own threads can make query 15 lose its row.
            expected = answers[0]["summary"] if is_exact or answers[0]["summary"][0] else None
            for setup in setups:
                system = systems[setup.system]
                run = partial(_check, system, reference, query + setup.variant, expected)
                try:
                    row[setup.name] = _compute_medians([run() for _ in range(options.rounds)])
                except SystemFailed as error:
                    if not setup.system.startswith("sail"):
                        raise
                    print(f"{query:12}skipping {setup.name}: {str(error).splitlines()[-1]}")
                    _warm_up([system], suite)
                if setup.name in STATEMENT_KEYS:
                    (was_statement,) = system.do("was_statement")["summary"]
                    statements[STATEMENT_KEYS[setup.name]] += was_statement
            costs = ", ".join(f"{name} {cost}" for name, cost in row.items())
            print(f"{query:12}CPU s (wall s): {costs}", flush=True)
            times.append(row)
    return times, statements


def _check(ours: System, reference: System, work: str, expected: Sequence[Any] | None) -> Figures:
    """Run a query on a system, check its result, and return the answer with its times.

    Raises SystemFailed if the result differs from that of the reference system.
    """
    answer = ours.do(work)
    # Sail's values are not compared: it rounds decimals and orders nulls differently.
    if expected is None or ours.name.startswith("sail"):
        return answer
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


def _warm_up(systems: Sequence[System], suite: str, variant: str = "") -> None:
    for system in systems:
        for query in WARM_UP[suite]:
            system.do(query + variant)


def _has_sail(options: Any) -> bool:
    return "sail" in options.peers and bool(peers.available(["sail"]))


def _list_chosen_queries(options: Any, suite: str) -> list[str]:
    numbers = range(1, QUERY_COUNTS[suite] + 1)
    return [f"{suite}{number}" for number in numbers if f"q{number}" in options.queries]


def prepare_suite(options: Any, suite: str, scale: float, *, has_floats: bool = False) -> Path:
    """Return the folder with a suite's tables and queries, generating them if necessary."""
    scale *= options.size
    folder: Path = options.inputs / (f"{scale:g}" if suite == "tpch" else f"{suite}-{scale:g}")
    if has_floats:
        folder = folder.with_name(f"floats-{scale:g}")
        make_once(folder, generate_with_floats, scale)
    else:
        make_once(folder, generate if suite == "tpch" else generate_tpcds, scale)
    copy_queries(suite, folder)
    return folder


def _start(name: str, folder: Path, options: Any) -> closing[System]:
    return closing(System(PACKAGE, name, folder, options.limit))
