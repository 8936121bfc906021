"""Runs the volume benchmark's workloads on each system, and records their resource usage.

All systems share one folder per part. They read the files in `input`, and write to `output`.
"""

import shutil
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any

from common_parts.system import System, SystemFailed
from common_parts.usage import Usage

type Figures = dict[str, Any]
type Check = Callable[[list[Any]], bool]
"""A function that takes a workload's return value, and returns True if its result is correct."""

FAR_BEYOND = 1.5
"""Another system is stopped once it has used this multiple of the best system's CPU seconds."""


class Stopped(SystemFailed):
    """Raised to stop a competing system that has used too much CPU time to be the best."""


@dataclass(frozen=True)
class Run:
    """The options and the working folder for one part of the volume benchmark.

    Attributes:
        works: Collects the figures of each workload, by its label and its system.
    """

    folder: Path
    parts: Sequence[str]
    peers: Sequence[str]
    size: float
    limit_s: float
    works: dict[str, dict[str, Figures]]

    @property
    def input(self) -> Path:
        return self.folder / "input"

    @property
    def output(self) -> Path:
        return self.folder / "output"

    def scaled(self, count: int) -> int:
        """Scale a number of records by this run's `--size`, to a minimum of 1."""
        return max(1, round(count * self.size))

    def new_input(self, number: int, suffix: str) -> Path:
        """Return the path for a new input file, creating the input folder if necessary."""
        self.input.mkdir(exist_ok=True)
        return self.input / f"{number:03}{suffix}"

    def system(self, name: str = "peerdisco") -> closing[System]:
        """Return a context manager for a new cluster, whose data is deleted when it closes."""
        return closing(System("volume_parts", name, self.folder, self.limit_s))

    def measure(
        self,
        label: str,
        system: System,
        work: str,
        check: Check | None = None,
        cpu_s_max: float = inf,
    ) -> Figures:
        """Run a workload, check and delete its output, and return its resource usage.

        Raises SystemFailed if it fails, has a wrong result, or uses more than `cpu_s_max`.
        """
        self.output.mkdir()
        usage = Usage(system.pid(), self.folder)

        def watch() -> None:
            usage.sample()
            if usage.cpu_s().total() > cpu_s_max:
                raise Stopped

        try:
            answer = system.do(work, watch)
            usage.sample()
            if check is not None:
                _verify(check, answer["summary"], f"{system.name}: the result of {label}")
            written = sum(path.stat().st_size for path in self.output.rglob("*"))
        finally:
            shutil.rmtree(self.output)
        by_role = usage.cpu_s()
        figures = {
            # Both measurements may be too low. The first misses processes that were never reaped,
            # and the second misses each process's time after its last sample.
            "cpu_s": round(max(answer["cpu_s"], by_role.total()), 2),
            "seconds": round(answer["seconds"], 2),
            "disk_mb": round(usage.disk_mb),
            "output_mb": round(written / 1e6, 1),
        }
        if system.name in self.peers:
            figures["process_mb"] = round(max(usage.peak_mb.values()))
        else:
            figures |= {f"{role}_cpu_s": round(by_role[role], 2) for role in ("client", "daemon")}
            loops = usage.loop_cpu_s()
            figures["loop_cpu_s"] = round(sum(loops), 2)
            figures["busiest_loop_cpu_s"] = round(max(loops, default=0), 2)
            figures |= {f"{role}_mb": round(peak) for role, peak in usage.peak_mb.items()}
        self._record(label, system.name, figures)
        return figures

    def best_cpu_s(self, label: str, peers: Sequence[str], work: str, check: Check) -> float | None:
        """Run a workload on competing systems, and return the CPU seconds of the cheapest.

        The result is None if no system could run the workload.
        """
        best = inf
        for name in (name for name in self.peers if name in peers):
            cpu_s_max = round(FAR_BEYOND * best, 2)
            with self.system(name) as system:
                try:
                    best = min(best, self.measure(label, system, work, check, cpu_s_max)["cpu_s"])
                except Stopped:
                    self._record(label, name, {"cpu_s_more_than": cpu_s_max})
                except SystemFailed as error:
                    print(f"{label:12}skipping {error}", flush=True)
        return best if best < inf else None

    def _record(self, label: str, system: str, figures: Figures) -> None:
        self.works.setdefault(label, {})[system] = figures
        print(f"{label:11} {system:10}{format_figures(figures)}", flush=True)


def _verify(check: Check, returned: list[Any], subject: str) -> None:
    try:
        is_right = check(returned)
    except (KeyError, OSError, ValueError) as error:
        raise SystemFailed(f"{subject} cannot be read: {error!r}") from error
    if not is_right:
        raise SystemFailed(f"{subject} is wrong")


def format_figures(figures: Figures) -> str:
    """Format figures as one line of comma-separated names and values."""
    return ", ".join(f"{key} {value}" for key, value in figures.items())


def divide(value: float, base: float | None, digits: int = 2) -> float | None:
    """Return `value / base`, rounded, or None if `base` is zero or was not measured."""
    return round(value / base, digits) if base else None
