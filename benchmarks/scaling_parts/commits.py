"""Compares this checkout with another commit, on two clusters that take turns."""

import runpy
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import geometric_mean
from typing import Any, NamedTuple

from common_parts.comparison import OURS, are_equal
from common_parts.ratios import in_turn
from common_parts.system import System
from scaling_parts.idle import PAUSE_S, measure_memory
from scaling_parts.model import Trace, compute_elapsed
from scaling_parts.running import PACKAGE, Runs, Workloads, describe

SOURCES = (".", "common", "gossip", "dht_storage", "election", "webui")
AFTER_PAUSE = "tpch21"
LARGE_PLANS = ("tpcds4", "tpcds14", "tpcds64")


class Pair(NamedTuple):
    """The traces of one workload, on this checkout and on the other commit."""

    ours: Trace
    before: Trace


def check_out(commit: str, parent: Path) -> list[Path]:
    """Extract and build a commit in a folder below `parent`, and return its import paths."""
    archive = subprocess.check_output(["git", "archive", commit], cwd=Path(__file__).parents[2])
    folder = parent / "before"
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    native = folder / "peerdisco/native"
    build = runpy.run_path(str(native / "build.py"))
    if failure := build["compile_loops"](native, native / build["LIBRARY"]):
        print(f"{commit} runs without its compiled module: {failure}", flush=True)
    return [folder / source for source in SOURCES]


def compare_commits(
    workloads: Workloads, expected: Runs, earlier: Sequence[Path], rounds: int
) -> tuple[Runs, Runs, dict[str, Any]]:
    """Return the first round of this checkout and of the other commit, and their ratios."""
    works = list(workloads.requests)
    with _start_both(workloads, earlier) as systems:
        run = partial(_run_on_both, systems, workloads, expected)
        for system in systems.values():
            system.works()
        figures = _measure_memory("new", systems)
        warm_ups = [run(work, 0, ", first") for work in workloads.warm_up]
        passes = [
            {work: run(work, number + turn) for turn, work in enumerate(works)}
            for number in range(rounds)
        ]
        time.sleep(PAUSE_S)
        figures |= _measure_memory("idle", systems)
        paused = run(AFTER_PAUSE if AFTER_PAUSE in works else works[-1], 0, ", paused")
    # Later rounds find the client's caches filled, so only the first shows the cost of planning.
    first = passes[0]
    if planned := [first[work] for work in LARGE_PLANS if work in first]:
        figures["planning_x_before"] = _divide(planned, lambda trace: trace.client_s)
    figures |= _compare("", [pair for pairs in passes for pair in pairs.values()])
    figures |= _compare("first_", warm_ups[:1]) | _compare("paused_", [paused])
    our_runs = Runs(traces={work: pair.ours for work, pair in first.items()})
    return our_runs, Runs(traces={work: pair.before for work, pair in first.items()}), figures


@contextmanager
def _start_both(workloads: Workloads, earlier: Sequence[Path]) -> Iterator[dict[str, System]]:
    with (
        closing(System(PACKAGE, OURS, workloads.folder, workloads.limit_s)) as ours,
        closing(System(PACKAGE, OURS, workloads.folder, workloads.limit_s, earlier)) as before,
    ):
        yield {"ours": ours, "before": before}


def _run_on_both(
    systems: dict[str, System],
    workloads: Workloads,
    expected: Runs,
    work: str,
    turn: int,
    remark: str = "",
) -> Pair:
    traces = {}
    for name in in_turn(list(systems), turn):
        answer = systems[name].do(workloads.requests[work])
        if not are_equal(expected.answers[work]["summary"], answer["summary"]):
            raise SystemExit(f"{work} has returned a wrong result on {name}")
        traces[name] = Trace.from_json(*systems[name].do("trace")["summary"])
        print(f"{work + remark:22}{name:10}{describe(traces[name])}", flush=True)
    return Pair(**traces)


def _compare(prefix: str, pairs: Sequence[Pair]) -> dict[str, float]:
    if not pairs:
        return {}
    return {
        f"{prefix}elapsed_48_x_before": _divide(pairs, lambda trace: compute_elapsed(trace, 10)),
        f"{prefix}cpu_48_x_before": _divide(pairs, lambda trace: trace.cpu_s),
    }


def _divide(pairs: Sequence[Pair], measure: Callable[[Trace], float]) -> float:
    return round(geometric_mean(measure(pair.ours) / measure(pair.before) for pair in pairs), 2)


def _measure_memory(state: str, systems: dict[str, System]) -> dict[str, Any]:
    """Return the megabytes of each cluster's daemons and workers."""
    sizes = {name: round(measure_memory(system) / 1e6) for name, system in systems.items()}
    return {f"{state}_cluster_mb": sizes}
