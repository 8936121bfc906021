"""Defines the result of a simulated run, and summarizes the results of many runs.

A result is small enough to send between processes.
"""

import collections
import json
import resource
from collections.abc import Iterable, Sequence

import msgspec

from peerdisco_sim.campaign.execute import RunOutcome
from peerdisco_sim.checkers.marks import MARKS
from peerdisco_sim.run.faults import FAULTS
from peerdisco_sim.run.schedule import Schedule
from peerdisco_sim.run.settings import RANGES
from peerdisco_sim.version import code_version

DETAIL_CHARACTERS_MAX = 20_000
LOST, LOST_SHARE = "machine.lost", 1 / 3
"""The counter of destroyed machines, and the minimum fraction of runs that must reach it."""
HISTORIES_MIN, UNDECIDED_SHARE = 200, 0.01
"""A campaign with at least this many histories fails if this fraction of them is undecided."""


class Violation(msgspec.Struct, frozen=True):
    """The serializable form of a `failures.Failure`."""

    at: float
    name: str
    detail: str
    node: str = ""

    def line(self) -> str:
        where = f" on {self.node}" if self.node else ""
        last = self.detail.strip().splitlines()[-1:] or [""]
        return f"t={self.at:.3f}: {self.name}{where}: {last[0]}"


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """A serializable summary of an `execute.RunOutcome`, with the time and memory that it took.

    Attributes:
        label: The display name: `seed 17` or the name of a file.
        replay: The command that reproduces the run.
    """

    label: str
    replay: str
    seed: int = 0
    nodes: int = 0
    virtual_s: float = 0.0
    recovery_s: float = 0.0
    steps: int = 0
    digest: str = ""
    cpu_s: float = 0.0
    wall_s: float = 0.0
    memory_mib: float = 0.0
    operations: int = 0
    histories: int = 0
    undecided: int = 0
    faults: dict[str, int] = {}
    missed: dict[str, int] = {}
    knobs: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    violations: tuple[Violation, ...] = ()
    facts: dict[str, float] = {}
    marks: dict[str, int] = {}

    def text(self) -> str:
        """Format the result as one line, plus any violations and the command to replay them."""
        missed = sum(self.missed.values())
        faults = f"{sum(self.faults.values())} faults" + (f" ({missed} missed)" if missed else "")
        head = (
            f"{self.label}: {self.nodes} nodes, {self.virtual_s:.0f} s, "
            f"{faults}, {self.operations} operations "
            f"({', '.join(self.workloads)}), {self.cpu_s:.1f} CPU s, digest {self.digest[:12]}"
        )
        if not self.violations:
            return f"{head}: passed"
        lines = [f"{violation.line()}\n{violation.detail}" for violation in self.violations]
        return "\n".join([f"{head}: FAILED", *lines, f"replay: {self.replay}  # {code_version()}"])


def result_of(outcome: RunOutcome, label: str, replay: str, wall_s: float) -> Result:
    """Reduce an outcome to the `Result` that is sent to the parent process."""
    schedule = outcome.schedule
    return Result(
        label=label,
        replay=replay,
        seed=schedule.seed,
        nodes=schedule.nodes,
        virtual_s=round(outcome.virtual_s, 6),
        recovery_s=round(outcome.recovery_s, 3),
        steps=outcome.steps,
        digest=outcome.digest,
        cpu_s=round(outcome.cpu_s, 4),
        wall_s=round(wall_s, 4),
        memory_mib=resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024,
        operations=outcome.operations,
        histories=outcome.histories,
        undecided=outcome.undecided,
        faults=outcome.fired,
        missed=outcome.missed,
        knobs=tuple(schedule.knobs),
        workloads=tuple(spec.kind for spec in schedule.workloads),
        violations=tuple(
            Violation(
                failure.at, failure.name, failure.detail[-DETAIL_CHARACTERS_MAX:], failure.node
            )
            for failure in outcome.failures
        ),
        facts=outcome.facts,
        marks=outcome.marks,
    )


def make_aborted_result(
    schedule: Schedule, label: str, replay: str, name: str, detail: str
) -> Result:
    """Build the result of a run that crashed or was killed, with a single violation."""
    return Result(
        label=label,
        replay=replay,
        seed=schedule.seed,
        nodes=schedule.nodes,
        violations=(Violation(0.0, name, detail),),
    )


def list_unused(results: Sequence[Result]) -> list[str]:
    """Return a message for each kind of fault and each setting that no run used."""
    kinds = {kind for result in results for kind in result.faults}
    knobs = {name for result in results for name in result.knobs}
    missing = [f"the fault {kind} never happened" for kind in FAULTS if kind not in kinds]
    return missing + [
        f"the setting {name} was never varied" for name in RANGES if name not in knobs
    ]


def list_unreached(results: Iterable[Result]) -> list[str]:
    """Return a message for each rare code path in `MARKS` that no run has reached."""
    marks = {name for result in results for name, count in result.marks.items() if count}
    return [f"never reached: {words}" for name, words in MARKS.items() if name not in marks]


def check_machine_losses(results: Sequence[Result]) -> list[str]:
    """Return a message if too few runs destroyed a machine to test the fault tolerance."""
    runs_with_loss = sum(bool(result.marks.get(LOST)) for result in results)
    if runs_with_loss >= LOST_SHARE * len(results):
        return []
    return [f"only {runs_with_loss} of {len(results)} runs destroyed a machine to test the status"]


def check_undecided(results: Sequence[Result]) -> list[str]:
    """Return a message if too many linearizability checks gave up without a verdict."""
    histories = sum(result.histories for result in results)
    count = sum(result.undecided for result in results)
    if histories < HISTORIES_MIN or count < UNDECIDED_SHARE * histories:
        return []
    return [f"{count} of {histories} histories were not decided"]


def summary(results: Sequence[Result], **more: object) -> str:
    """Return a JSON object with the totals of all results, extended by the fields in `more`."""
    kinds: collections.Counter[str] = collections.Counter()
    knobs: collections.Counter[str] = collections.Counter()
    for result in results:
        kinds.update(result.faults)
        knobs.update(result.knobs)
    virtual_s = sum(result.virtual_s for result in results)
    cpu_s = sum(result.cpu_s for result in results)
    return json.dumps(
        {
            "seeds": len(results),
            "cluster_hours": round(virtual_s / 3600, 4),
            "faults": sum(kinds.values()),
            "missed": sum(sum(result.missed.values()) for result in results),
            "ops": sum(result.operations for result in results),
            "violations": sum(len(result.violations) for result in results),
            "histories": sum(result.histories for result in results),
            "undecided": sum(result.undecided for result in results),
            "cpu_s": round(cpu_s, 3),
            "fault_kinds": dict(sorted(kinds.items())),
            "knobs": dict(sorted(knobs.items())),
            "cluster_s_per_cpu_s": round(virtual_s / cpu_s, 2) if cpu_s else 0.0,
            "memory_mib_max": round(max((r.memory_mib for r in results), default=0.0), 1),
            "failed": [result.replay for result in results if result.violations],
            **more,
        }
    )
