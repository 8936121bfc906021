"""Compares a job's results in one process, on a healthy cluster, and under faults."""

import functools
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from peerdisco.client.simulating import without_clusters
from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco_sim.campaign.result import Result, summary
from peerdisco_sim.campaign.runner import Run, run_all
from peerdisco_sim.campaign.swarm import generate
from peerdisco_sim.run.schedule import Schedule, WorkloadSpec
from peerdisco_sim.userjob.load import Program
from peerdisco_sim.userjob.reference import run_alone
from peerdisco_sim.userjob.workload import NAME, UserJob

STORM_S = 30.0
QUIET_SEED = 0
QUIET_S = 1.0
CHECKERS = ("jobs",)
"""The checkers that run in addition to the comparison of results."""


@dataclass(frozen=True, slots=True)
class Trial:
    """The results of running a job alone, on a cluster without faults, and with faults.

    Attributes:
        records: How many records the run in one process produced.
        quiet: The run without faults.
        stormy: The runs with faults, by seed.
        warnings: The distinct warnings of the tasks in the run in one process.
    """

    records: int
    quiet: Result
    stormy: Sequence[Result]
    warnings: Sequence[str] = ()

    @property
    def failed(self) -> list[Result]:
        """The runs that had a violation."""
        return [result for result in (self.quiet, *self.stormy) if result.violations]

    @property
    def exact(self) -> bool:
        """Whether all runs produced the correct results without any violation."""
        return not self.failed

    def facts(self) -> dict[str, float]:
        """Return statistics that show what the failures cost.

        `jobs` is the number of finished jobs, and `faults` the number of injected faults. `job_s`
        and `job_s_max` are the mean and maximum job duration, and `quiet_s` is the mean without
        faults. `attempts` counts all attempts of the `tasks`. Of those, `lost` did not succeed, and
        `repeated` is the excess over the number of tasks. `resubmitted` counts the jobs that failed
        because of faults and were run again.
        """
        total = functools.partial(_total, self.stormy)
        jobs = max(1.0, total("jobs"))
        quiet = self.quiet.facts
        return {
            "jobs": total("jobs"),
            "faults": sum(sum(result.faults.values()) for result in self.stormy),
            "quiet_s": round(quiet.get("job_s", 0.0) / max(1.0, quiet.get("jobs", 0.0)), 3),
            "job_s": round(total("job_s") / jobs, 3),
            "job_s_max": round(
                max((r.facts.get("job_s_max", 0.0) for r in self.stormy), default=0.0), 3
            ),
            "tasks": total("tasks"),
            "attempts": total("attempts"),
            "lost": total("attempts") - total("finished"),
            "repeated": total("attempts") - total("tasks"),
            "resubmitted": total("resubmitted"),
        }

    def text(self) -> str:
        """Return a human-readable report with the verdict and the cost of the failures."""
        facts = self.facts()
        seeds = len(self.stormy)
        lines = [f"WARNING: {warning}" for warning in self.warnings]
        if self.exact:
            lines.append(
                f"Right every time: {facts['jobs']:.0f} jobs under {seeds} seeds of faults "
                f"({facts['faults']:.0f} faults) gave exactly the {self.records} records of a run "
                "in one process."
            )
        elif self.quiet.violations:
            verdict = "This job cannot be tested: it fails even without faults."
            return "\n".join([*lines, verdict, self.quiet.text()])
        else:
            lines.append(f"WRONG in {len(self.failed)} of {seeds + 1} runs.")
            lines += [result.text() for result in self.failed]
        lines.append(
            f"A job took {facts['job_s']:.1f} s on average, {facts['job_s_max']:.1f} s at worst "
            f"and {facts['quiet_s']:.1f} s without faults (virtual time)."
        )
        lines.append(
            f"{facts['attempts']:.0f} attempts for {facts['tasks']:.0f} tasks: "
            f"{facts['lost']:.0f} lost, {facts['repeated']:.0f} repeated."
        )
        if facts["resubmitted"]:
            lines.append(
                f"{facts['resubmitted']:.0f} jobs failed because of the faults and ran again."
            )
        return "\n".join(lines)

    def json(self) -> str:
        """Return the JSON summary that all `simulate` commands print, extended by `facts()`."""
        extra = {"exact": self.exact, "records": self.records, **self.facts()}
        return summary(
            [self.quiet, *self.stormy],
            **{"seeds": len(self.stormy), **extra},
            warnings=self.warnings,
        )


@without_clusters()
def try_job(
    program: Program,
    *,
    nodes: int,
    seeds: Iterable[int],
    replay: Callable[[int], str],
    duration_s: float = STORM_S,
    processes: int | None = None,
    show: Callable[[Result], None] = lambda _: None,
) -> Trial:
    """Run a job in this process, and then on simulated clusters.

    Raises JobError if the job already fails in this process.

    `replay` returns the command or call that repeats a seed. Each fault phase lasts `duration_s`
    virtual seconds. `processes` clusters run at a time, by default one per processor. `show` is
    called with each result.
    """
    warnings: dict[str, None] = {}
    expected = run_alone(program, warnings.setdefault)
    work = {NAME: functools.partial(UserJob, program, expected)}
    runs = [Run(_build_quiet_schedule(nodes), "no faults", replay(QUIET_SEED), work)]
    runs += [
        Run(_draw_faulty_schedule(seed, nodes, duration_s), f"seed {seed}", replay(seed), work)
        for seed in seeds
    ]
    results: dict[str, Result] = {}
    for result in run_all(runs, processes=processes or allowed_cores()):
        results[result.label] = result
        show(result)
    ordered = [results[run.label] for run in runs]
    return Trial(expected.total(), ordered[0], ordered[1:], tuple(warnings))


def _build_quiet_schedule(nodes: int) -> Schedule:
    """Make the schedule in which a cluster without faults runs the job twice."""
    return Schedule(
        seed=QUIET_SEED,
        nodes=nodes,
        duration_s=QUIET_S,
        workloads=(WorkloadSpec(NAME, {"rounds": 2}),),
        checkers=CHECKERS,
        heal=False,
    )


def _draw_faulty_schedule(seed: int, nodes: int, duration_s: float) -> Schedule:
    drawn = generate(seed, {NAME: None}, duration_s=duration_s, nodes=nodes)
    return Schedule(
        seed=seed,
        nodes=nodes,
        duration_s=duration_s,
        knobs=drawn.knobs,
        network=drawn.network,
        faults=drawn.faults,
        workloads=(WorkloadSpec(NAME),),
        checkers=CHECKERS,
    )


def _total(results: Iterable[Result], fact: str) -> float:
    return sum(result.facts.get(fact, 0.0) for result in results)
