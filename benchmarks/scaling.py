"""Models how much faster six machines with eight cores each are than one core.

    make bench NAME=scaling                                  all parts but `large`, over an hour
    make bench NAME=scaling ARGS="--only queries --peers="   the part for tuning, 15 minutes
    make bench NAME=scaling ARGS="--only queries --works tpch9"
    make bench NAME=scaling ARGS="--only large"              needs 60 GB of disk and 24 GB of memory
    make bench NAME=scaling ARGS="--only jobs,queries --before main"   compare with a commit

Real jobs run on six daemons with eight slots each, which share this machine's cores. The benchmark
records what each part costs, and `scaling_parts/model.py` computes the elapsed time if every slot
had a core. These times are modelled, not measured. Jobs read tags. Queries read `file://` URLs, or
plain paths with `--form path`. The first query warms up each system. With plain paths, every query
does, so that uploads do not count. Run the benchmark as root, so that it can give the daemons
priority over the 48 workers.

The last line of output is a JSON object. Ratios are geometric means, and PART is `jobs`, `queries`
(twelve queries at scale 5), `small` (the six TPC-H queries among them) or `large` (those six at
scale 100). `--only large` runs the last two parts.

    PART_path_speedup      One core's time over the critical path of the client and the tasks.
    PART_speedup_10gbit    One core's time over the full model's, also with `_1gbit`.
    PART_speedup_48        For jobs, the full model at 10 Gbit/s. For queries, the critical path.
    PART_cpu_x_one_core    Our CPU time over one core's.
    PART_loop_ms_per_task  The CPU time of the busiest event loop, for each task.
    PART_x_spark           Our modelled time over Spark's. `elapsed_x_spark` is the worse part.
    PART_fractions         The mean fraction of the modelled time that each cause takes.
    speedup_large          The full model's speed-up for the six queries, at scales 5 and 100.
    PART_model_x_real      The range of the modelled time for this machine, over the real time.
    sleep_model_x_real     The same range for sleeping tasks, which do run on all slots at once.
    path_x_url             The CPU time of a repeated query on a plain path, over `file://`.

The parts `shuffles`, `texts` and `idle` describe their figures in `scaling_parts/`.

With `--before`, the jobs and the twelve queries also run on that commit, which takes turns with
this checkout. These figures are this checkout's over that commit's. For the jobs, they start with
`jobs_`.

    elapsed_48_x_before    The full model's time at 10 Gbit/s.
    cpu_48_x_before        The measured CPU time.
    first_*, paused_*      The same for a new cluster's first query, and after 70 idle seconds.
    planning_x_before      The client's CPU time for TPC-DS 4, 14 and 64.
    idle_cluster_mb        The memory after those 70 seconds, and `new_cluster_mb` before any query.
"""

import json
import os
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from statistics import geometric_mean, mean
from typing import Any

from common_parts import peers
from common_parts.comparison import OURS
from common_parts.options import add_list_option, build_comparison_parser
from common_parts.reference import print_machine, reference_s
from datasets_parts.whole_queries import prepare_suite
from jobs_parts.data import make_once
from scaling_parts import data
from scaling_parts.commits import check_out, compare_commits
from scaling_parts.idle import measure_idle
from scaling_parts.model import SLOTS, Trace, compute_critical_path, compute_elapsed, split_elapsed
from scaling_parts.paths import measure_paths
from scaling_parts.running import Runs, Workloads
from scaling_parts.shuffles import measure_shuffles
from scaling_parts.texts import measure_texts

JOBS = ("wordcount", "sort", "join")
TPCH = tuple(f"tpch{number}" for number in (1, 3, 9, 13, 18, 21))
TPCDS = tuple(f"tpcds{number}" for number in (4, 14, 28, 51, 64, 67))
WORKS = {"jobs": JOBS, "queries": TPCH + TPCDS, "small": TPCH, "large": TPCH}
SCALES = {"queries": 5, "small": 5, "large": 100}
COMPARED = ("jobs", "queries")
"""The parts that also run on Spark and on an earlier commit."""
SLEEPS = {"one wave": (2.0, SLOTS, 1), "three waves": (1.0, 3 * SLOTS), "uneven": (1.0, 60, 3, 20)}
"""How long each task sleeps, followed by the number of tasks in each stage."""
WORK_S_MAX = 1800

type Figures = dict[str, Any]


def main() -> None:
    """Measure and print the results."""
    parts = [*COMPARED, "large", "shuffles", "texts", "idle", "sleep", "paths"]
    parser = build_comparison_parser(__doc__, parts, ["spark"], WORK_S_MAX)
    parser.set_defaults(only=",".join(part for part in parts if part != "large"))
    add_list_option(parser, "--works", JOBS + TPCH + TPCDS, "the workloads to run")
    parser.add_argument("--form", choices=("url", "path"), default="url", help="of queries' inputs")
    parser.add_argument("--before", help="a commit to compare this checkout with")
    parser.add_argument("--rounds", type=int, default=2, help="of that comparison (%(default)s)")
    parser.add_argument("--inputs", type=Path, help="a folder that caches the generated inputs")
    options = parser.parse_args()
    reference_before = print_machine()
    figures: Figures = {}
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        options.inputs = options.inputs or Path(directory)
        earlier = check_out(options.before, Path(directory)) if options.before else []
        for part in filter(options.only.__contains__, COMPARED):
            figures |= _measure(part, options, earlier)
        if "large" in options.only:
            figures |= _measure_both_sizes(options)
        if "shuffles" in options.only:
            figures |= measure_shuffles()
        if "texts" in options.only:
            figures |= measure_texts(options)
        if "idle" in options.only and (queries := _prepare("queries", options)).requests:
            figures |= measure_idle(queries)
        if "sleep" in options.only:
            figures["sleep_model_x_real"] = _check_with_sleeping_tasks(options)
        if "paths" in options.only:
            folder = prepare_suite(options, "tpch", SCALES["queries"])
            figures |= measure_paths(folder / "lineitem.parquet")
    ratios = (value for key, value in figures.items() if key.endswith("_x_spark"))
    figures["elapsed_x_spark"] = max(ratios, default=None)
    figures["reference_s"] = [reference_before, reference_s()]
    print(json.dumps(figures))


def _prepare(part: str, options: Any) -> Workloads:
    works = [work for work in WORKS[part] if work in options.works]
    if part == "jobs":
        folder = options.inputs / f"scaling-{options.size:g}"
        make_once(folder, data.make, options.size)
        return Workloads(folder, {work: work for work in works}, options.limit)
    requests = {}
    for work in works:
        folder = prepare_suite(options, "tpch" if work in TPCH else "tpcds", SCALES[part])
        requests[work] = f"query {folder.name}/{work}.sql {options.form}"
    warm_up = works if options.form == "path" else works[:1]
    return Workloads(options.inputs, requests, options.limit, warm_up)


def _measure(part: str, options: Any, earlier: Sequence[Path]) -> Figures:
    workloads = _prepare(part, options)
    if not workloads.requests:
        return {}
    single = workloads.run_on_one_core()
    before = None
    ratios: Figures = {}
    if earlier:
        ours, before, ratios = compare_commits(workloads, single, earlier, options.rounds)
    else:
        ours = workloads.run(OURS, single)
    if len(ours.traces) < len(single.answers):
        raise SystemExit("a workload failed, or returned a wrong result")
    figures = _compare_with_one_core(ours, single)
    figures["speedup_48"] = figures["speedup_10gbit" if part == "jobs" else "path_speedup"]
    if before:
        figures["before"] = _compare_with_one_core(before, single)
    if part in COMPARED and peers.available(options.peers):
        spark = workloads.run("spark", single)
        figures["x_spark"] = _average(
            compute_elapsed(ours.traces[work], 10) / compute_elapsed(trace, 10)
            for work, trace in spark.traces.items()
        )
    prefix = "" if part == "queries" else f"{part}_"
    named = {f"{part}_{key}": value for key, value in figures.items()}
    return named | {prefix + key: value for key, value in ratios.items()}


def _measure_both_sizes(options: Any) -> Figures:
    """Run the same queries on a small and a large input, to show how the speed-up grows."""
    figures: Figures = {}
    speedups = {}
    for part in ("small", "large"):
        figures |= _measure(part, options, ())
        speedups[f"{SCALES[part] * options.size:g}"] = figures.get(f"{part}_speedup_10gbit")
    return figures | {"speedup_large": speedups}


def _compare_with_one_core(runs: Runs, single: Runs) -> Figures:
    def compute_speedup(measure: Callable[[Trace], float]) -> float:
        return geometric_mean(
            single.answers[work]["cpu_s"] / measure(trace) for work, trace in runs.traces.items()
        )

    cores = len(os.sched_getaffinity(0))
    traces = runs.traces.values()
    ratios = [compute_elapsed(trace, cores=cores) / trace.real_s for trace in traces]
    return {
        "path_speedup": round(compute_speedup(compute_critical_path), 2),
        "speedup_10gbit": round(compute_speedup(lambda trace: compute_elapsed(trace, 10)), 2),
        "speedup_1gbit": round(compute_speedup(lambda trace: compute_elapsed(trace, 1)), 2),
        "cpu_x_one_core": round(1 / compute_speedup(lambda trace: trace.cpu_s), 2),
        "loop_ms_per_task": _average(1000 * trace.loop_s_per_task for trace in traces),
        "wide_wait_ms": _average(1000 * trace.wide_wait_s for trace in traces),
        "model_x_real": [round(min(ratios), 2), round(max(ratios), 2)],
        "fractions": _average_fractions(traces),
    }


def _average_fractions(traces: Iterable[Trace]) -> dict[str, float]:
    fractions = defaultdict(list)
    for trace in traces:
        elapsed_s = compute_elapsed(trace, 10)
        for cause, seconds in split_elapsed(trace, 10).items():
            fractions[cause].append(seconds / elapsed_s)
    return {cause: round(mean(values), 2) for cause, values in fractions.items()}


def _check_with_sleeping_tasks(options: Any) -> list[float]:
    requests = {work: " ".join(map(str, ["sleep", *shape])) for work, shape in SLEEPS.items()}
    runs = Workloads(options.inputs, requests, options.limit).run(OURS, None)
    ratios = []
    for work, (sleep_s, *_) in SLEEPS.items():
        trace = runs.traces[work]
        for stage in trace.stages:
            stage.task_s = [cpu_s + sleep_s for cpu_s in stage.task_s]
        ratios.append(compute_elapsed(trace) / trace.real_s)
    return [round(min(ratios), 2), round(max(ratios), 2)]


def _average(ratios: Iterable[float]) -> float:
    return round(geometric_mean(ratios), 2)


if __name__ == "__main__":
    main()
