"""Runs workloads on one system after another, checks their results, and collects their traces."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from common_parts.comparison import OURS, are_equal
from common_parts.system import System, SystemFailed
from scaling_parts.model import Trace, compute_critical_path, compute_elapsed

PACKAGE = "scaling_parts"


@dataclass
class Runs:
    """The measurements of one system, by workload. A workload that has failed is missing.

    Attributes:
        answers: The CPU time of all processes, the elapsed time and the result's summary.
    """

    answers: dict[str, dict[str, Any]] = field(default_factory=dict)
    traces: dict[str, Trace] = field(default_factory=dict)


@dataclass(frozen=True)
class Workloads:
    """Workloads whose inputs are in the same folder.

    Attributes:
        requests: The request that `common_parts.session` receives, by the workload's name.
        warm_up: The names of the workloads that run once before they are measured.
    """

    folder: Path
    requests: Mapping[str, str]
    limit_s: float
    warm_up: Sequence[str] = ()

    def run_on_one_core(self) -> Runs:
        """Run the workloads in a plain loop or on DuckDB, whose results are taken as correct."""
        runs = Runs()
        with closing(System(PACKAGE, "single", self.folder, self.limit_s)) as system:
            for work, request in self.requests.items():
                runs.answers[work] = system.do(request)
                print(f"{work:22}one core  CPU {runs.answers[work]['cpu_s']:6.1f}", flush=True)
        return runs

    def run(self, name: str, expected: Runs | None) -> Runs:
        """Run each workload once on a cluster."""
        runs = Runs()
        with closing(System(PACKAGE, name, self.folder, self.limit_s)) as system:
            for work, request in self.requests.items():
                try:
                    if work in self.warm_up:
                        system.do(request)
                    answer = system.do(request)
                    trace = Trace.from_json(*system.do("trace")["summary"])
                except SystemFailed as error:
                    print(f"{work:22}failed on {error}", flush=True)
                    continue
                if expected and not are_equal(expected.answers[work]["summary"], answer["summary"]):
                    print(f"{work:22}has another result on {name}", flush=True)
                    if name == OURS:  # Spark rounds decimals and orders nulls differently.
                        continue
                runs.answers[work] = answer
                runs.traces[work] = trace
                print(f"{work:22}{name:10}{describe(trace)}", flush=True)
        return runs


def describe(trace: Trace) -> str:
    """Summarize a trace in one line."""
    return (
        f"CPU {trace.cpu_s:6.1f} (tasks {trace.task_s:.1f}, client {trace.client_s:.2f}, "
        f"loops {sum(trace.loop_s):.1f}), real {trace.real_s:.1f}, "
        f"path {compute_critical_path(trace):.2f}, modelled {compute_elapsed(trace, 10):.2f}, "
        f"stages {trace.shape}"
    )
