"""Generates fault schedules that crash a node at each step of its disk activity.

They check that the node can always restart. See rule N3 in `simulations/RULES.md`.

A busy node performs a few hundred steps (write, sync, rename, directory sync, commit). `sweep`
yields a schedule for every n-th step. The node is killed or loses power at that step, and again
during the recovery that follows. All checkers observe each run.
"""

from collections.abc import Iterator

from peerdisco_sim.run.schedule import Fault, Schedule, WorkloadSpec

VICTIM = "n2"
BEGIN_S = 0.5
RECOVERY_S = 3.5
DURATION_S = 6.0
BACK_S = 0.4
RECOVERY_STEPS = (1, 3, 8)
"""The steps of the recovery at which the second crash occurs, in rotation."""

WORK = (
    WorkloadSpec("tags", {"clients": 2, "lists": 1, "mixed": 1, "pause_s": 0.15}),
    WorkloadSpec("blobs", {"clients": 2, "pause_s": 0.3}),
    WorkloadSpec("wordcount", {"jobs_max": 3, "pause_s": 0.3}),
)


def crash_point(seed: int, step: int, *, power: bool) -> Schedule:
    """Build a schedule that crashes a node at its disk operation number `step`.

    The node crashes a second time while it recovers.
    """
    recovery = RECOVERY_STEPS[step % len(RECOVERY_STEPS)]
    crash = {"power": power, "back_s": BACK_S}
    return Schedule(
        seed=seed,
        nodes=3,
        duration_s=DURATION_S,
        workloads=WORK,
        faults=(
            Fault(BEGIN_S, "crash_at_step", VICTIM, {**crash, "steps": step}),
            Fault(RECOVERY_S, "kill", VICTIM, {"back_s": BACK_S}),
            Fault(RECOVERY_S + BACK_S, "crash_at_step", VICTIM, {**crash, "steps": recovery}),
        ),
        why=f"crash at step {step} of the disk of {VICTIM}",
    )


def sweep(seed: int, *, first: int = 1, last: int = 400, every: int = 1) -> Iterator[Schedule]:
    """Yield one crash schedule for each disk operation from `first` to `last`.

    `every` is the distance between the chosen operations. The crashes alternate between power cuts
    and kills.
    """
    for number, step in enumerate(range(first, last + 1, every)):
        yield crash_point(seed, step, power=number % 2 == 0)
