"""Shrinking, with a judge that knows what it takes."""

import msgspec
import pytest

from peerdisco_sim.campaign.result import Result, Violation
from peerdisco_sim.campaign.shrink import Shrinker, minimize
from peerdisco_sim.run.schedule import Fault, Schedule, WorkloadSpec

pytestmark = pytest.mark.quick

FAULTS = tuple(Fault(float(at), "kill", f"n{at % 5}") for at in range(40))


class Judge:
    """Fails a schedule that still has all of these faults."""

    def __init__(self, needed):
        self._needed = [FAULTS[index] for index in needed]
        self.runs = 0

    def __call__(self, candidates):
        for index, candidate in enumerate(candidates):
            self.runs += 1
            if all(fault in candidate.faults for fault in self._needed):
                return index
        return None


def build(faults):
    return msgspec.structs.replace(Schedule(), faults=tuple(faults))


def test_minimize_keeps_only_the_needed_items():
    for needed in ([], [0], [39], [3, 31], [5, 6, 22], list(range(0, 40, 10))):
        judge = Judge(needed)
        left = minimize(FAULTS, build, judge)
        assert [FAULTS[index] for index in needed] == left
        assert judge.runs < 400


def test_minimize_keeps_everything_if_all_is_needed():
    assert [FAULTS[0]] == minimize(FAULTS[:1], build, Judge([0]))
    assert [] == minimize((), build, Judge([]))


class Overworked(Shrinker):
    """Runs nothing: a schedule fails if each user has at least three jobs."""

    def _run(self, schedules):
        return [
            Result(
                label="",
                replay="",
                violations=(Violation(1.0, "a rule", ""),)
                if any(int(spec.params.get("jobs_max", 15)) >= 3 for spec in each.workloads)
                else (),
            )
            for each in schedules
        ]


def test_default_workload_parameters_are_shrunk_too():
    drawn = Schedule(workloads=(WorkloadSpec("small_jobs"),))
    (work,) = Overworked(processes=1).shrink(drawn).schedule.workloads
    assert {"users": 1, "jobs_max": 3} == work.params
