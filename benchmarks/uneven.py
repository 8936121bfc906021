"""Runs twelve queries over sales whose keys are even, follow Zipf's law, or are half alike.

    make bench NAME=uneven                                    everything, about an hour
    make bench NAME=uneven ARGS="--only left,sort --peers="

The cluster and the model are those of `scaling.py`, and the inputs are `file://` URLs. DuckDB
checks every result. Spark runs with adaptive execution.

The last line of output is a JSON object:

    failed_queries    The queries that fail, or whose results differ from DuckDB's.
    skew_x_even       The modelled time on 48 cores over that of the even form, for the worst of the
                      joins, the distinct counts and the sort. `whole_x_even` covers the others.
    read_x_written    The shuffle's bytes that were read over those written, for the worst query.
    cpu_x_spark       The CPU time of all processes over Spark's, as a geometric mean.
    elapsed_x_spark   The same for the modelled time.
"""

import json
import tempfile
from collections.abc import Iterable
from itertools import product
from pathlib import Path
from statistics import geometric_mean

from common_parts import peers
from common_parts.comparison import OURS
from common_parts.options import add_list_option, build_comparison_parser
from common_parts.reference import print_machine, reference_s
from jobs_parts.data import make_once
from scaling_parts.model import Trace, compute_elapsed
from scaling_parts.running import Runs, Workloads
from uneven_parts import shop

WORK_S_MAX = 600


def main() -> None:
    """Measure and print the results."""
    parser = build_comparison_parser(__doc__, shop.QUERIES, ["spark"], WORK_S_MAX)
    add_list_option(parser, "--forms", shop.FORMS, "the forms of the sales")
    parser.add_argument("--inputs", type=Path, help="a folder that caches the generated inputs")
    options = parser.parse_args()
    reference_before = print_machine()
    requests = {
        f"{name} {form}": f"{'long_query' if name == 'sort' else 'query'} {form}/{name}.sql url"
        for form, name in product(options.forms, options.only)
    }
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = (options.inputs or Path(directory)) / f"shop-{options.size:g}"
        make_once(folder, shop.make, options.size)
        workloads = Workloads(folder, requests, options.limit, warm_up=list(requests)[:1])
        expected = workloads.run_on_one_core()
        ours = workloads.run(OURS, expected)
        spark = workloads.run("spark", expected) if peers.available(options.peers) else Runs()
    figures = {
        "failed_queries": len(requests) - len(ours.traces),
        "skew_x_even": _compare_with_even(ours, shop.DIVISIBLE),
        "whole_x_even": _compare_with_even(ours, shop.QUERIES.keys() - shop.DIVISIBLE.keys()),
        "read_x_written": max(map(_compare_bytes, ours.traces.values()), default=None),
        "spark_skew_x_even": _compare_with_even(spark, shop.DIVISIBLE),
    }
    if both := ours.traces.keys() & spark.traces.keys():
        cpu = (ours.answers[work]["cpu_s"] / spark.answers[work]["cpu_s"] for work in both)
        elapsed = (_elapse(ours, work) / _elapse(spark, work) for work in both)
        figures["cpu_x_spark"] = round(geometric_mean(cpu), 2)
        figures["elapsed_x_spark"] = round(geometric_mean(elapsed), 2)
    print(json.dumps(figures | {"reference_s": [reference_before, reference_s()]}))


def _elapse(runs: Runs, work: str) -> float:
    return compute_elapsed(runs.traces[work], gigabits=10)


def _compare_with_even(runs: Runs, names: Iterable[str]) -> float | None:
    pairs = ((f"{name} {form}", f"{name} even") for name, form in product(names, ("zipf", "hot")))
    ratios = (
        round(_elapse(runs, skewed) / _elapse(runs, even), 2)
        for skewed, even in pairs
        if skewed in runs.traces and even in runs.traces
    )
    return max(ratios, default=None)


def _compare_bytes(trace: Trace) -> float:
    read = sum(sum(stage.read_bytes) for stage in trace.stages)
    return round(read / max(1, sum(stage.written_bytes for stage in trace.stages)), 2)


if __name__ == "__main__":
    main()
