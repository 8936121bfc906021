"""Shrinks a failing schedule to the parts that are needed to reproduce the failure.

Faults are removed first, by delta debugging. Workloads, duration, nodes, settings and network
conditions follow. A smaller schedule is accepted only if it violates the same rule, because a
different failure may be a different bug. Each candidate runs in its own process, so that no run
affects the next, and several candidates run in parallel.
"""

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from peerdisco_sim.campaign.result import Result
from peerdisco_sim.campaign.runner import Run, run_all
from peerdisco_sim.run.schedule import Fault, Schedule, Value, WorkloadSpec
from peerdisco_sim.workloads import WORKLOADS
from peerdisco_sim.workloads.work import Work

RUNS_MAX = 300
AFTER_S = 5.0
"""The seconds for which a shortened fault phase continues after its last fault."""

type Judge = Callable[[Sequence[Schedule]], int | None]
"""Runs schedules, and returns the index of the first to violate the same rule, or None."""


@dataclass(slots=True)
class ShrinkResult:
    """The smallest schedule that still fails, its result, and the number of runs it took."""

    schedule: Schedule
    result: Result
    runs: int


class NotFailing(ValueError):
    """The schedule does not fail, so there is nothing to shrink."""


class Shrinker:
    """Reduces a failing fault schedule to a smaller one that still fails.

    It uses at most `runs_max` runs, and passes progress messages to `say`.
    """

    def __init__(
        self,
        *,
        processes: int,
        runs_max: int = RUNS_MAX,
        say: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._processes = processes
        self._runs_max = runs_max
        self._say = say
        self._runs = 0
        self._rule = ""
        self._last: Result | None = None

    def shrink(self, schedule: Schedule) -> ShrinkResult:
        """Return the smallest schedule found that violates the same rule.

        Raises NotFailing if the original schedule violates no rule.
        """
        (result,) = self._run([schedule])
        if not result.violations:
            raise NotFailing(
                f"nothing to shrink: the run with {schedule.nodes} nodes and "
                f"{len(schedule.faults)} faults has no violation"
            )
        self._rule = result.violations[0].name
        self._last = result
        self._say(f"rule: {self._rule}")
        schedule = self._drop_later_faults(schedule, result.violations[0].at)
        before = None
        while schedule != before and self._runs < self._runs_max:
            before = schedule
            for step in (
                _shrink_faults,
                _shrink_workloads,
                _shrink_duration,
                _shrink_nodes,
                _shrink_settings,
                _restore_defaults,
            ):
                schedule = step(schedule, self._first_failing)
                self._say(_describe_size(schedule, self._runs))
        return ShrinkResult(schedule, self._last, self._runs)

    def _drop_later_faults(self, schedule: Schedule, at: float) -> Schedule:
        """Drop the faults after time `at`, if the schedule still fails without them."""
        faults = tuple(fault for fault in schedule.faults if fault.at <= at)
        shorter = msgspec.structs.replace(schedule, faults=faults)
        if len(faults) == len(schedule.faults) or self._first_failing([shorter]) is None:
            return schedule
        self._say(_describe_size(shorter, self._runs))
        return shorter

    def _first_failing(self, candidates: Sequence[Schedule]) -> int | None:
        """Return the index of the first candidate that violates the same rule.

        Returns None if there is no such candidate, or if the budget of runs is used up.
        """
        step = self._processes
        for start in range(0, len(candidates), step):
            if self._runs >= self._runs_max:
                return None
            for offset, result in enumerate(self._run(candidates[start : start + step])):
                if result.violations and result.violations[0].name == self._rule:
                    self._last = result
                    return start + offset
        return None

    def _run(self, schedules: Sequence[Schedule]) -> list[Result]:
        self._runs += len(schedules)
        runs = [Run(schedule, str(index), "shrink") for index, schedule in enumerate(schedules)]
        results = run_all(runs, processes=self._processes)
        return sorted(results, key=lambda result: int(result.label))


def _shrink_faults(schedule: Schedule, judge: Judge) -> Schedule:
    def with_faults(faults: Sequence[Fault]) -> Schedule:
        return msgspec.structs.replace(schedule, faults=tuple(faults))

    return with_faults(minimize(schedule.faults, with_faults, judge))


def _shrink_workloads(schedule: Schedule, judge: Judge) -> Schedule:
    def with_work(workloads: Sequence[WorkloadSpec]) -> Schedule:
        return msgspec.structs.replace(schedule, workloads=tuple(workloads))

    schedule = with_work(minimize(schedule.workloads, with_work, judge))
    for index, spec in enumerate(schedule.workloads):
        for name, value in _params(spec).items():
            while type(value) is int and value > 1:
                value //= 2
                params = {**spec.params, name: value}
                candidate = _replace_workload(schedule, index, WorkloadSpec(spec.kind, params))
                if judge([candidate]) is None:
                    break
                schedule = candidate
                spec = candidate.workloads[index]
    return schedule


def _params(spec: WorkloadSpec) -> Mapping[str, Value]:
    """Return all parameters of a workload, including the defaults that its schedule omits."""
    make = WORKLOADS.get(spec.kind)
    workload = make(spec.params) if make is not None else None
    return workload.params if isinstance(workload, Work) else spec.params


def _replace_workload(schedule: Schedule, index: int, spec: WorkloadSpec) -> Schedule:
    workloads = list(schedule.workloads)
    workloads[index] = spec
    return msgspec.structs.replace(schedule, workloads=tuple(workloads))


def _shrink_duration(schedule: Schedule, judge: Judge) -> Schedule:
    """Try to end the fault phase shortly after the last fault."""
    last = max((fault.at for fault in schedule.faults), default=0.0)
    lengths = [length for length in (last + AFTER_S,) if length < schedule.duration_s]
    candidates = [msgspec.structs.replace(schedule, duration_s=length) for length in lengths]
    return _choose_failing(candidates, schedule, judge)


def _shrink_nodes(schedule: Schedule, judge: Judge) -> Schedule:
    candidates = [
        msgspec.structs.replace(schedule, nodes=nodes) for nodes in range(1, schedule.nodes)
    ]
    return _choose_failing(candidates, schedule, judge)


def _shrink_settings(schedule: Schedule, judge: Judge) -> Schedule:
    def with_settings(names: Sequence[str]) -> Schedule:
        return msgspec.structs.replace(
            schedule, knobs={name: schedule.knobs[name] for name in names}
        )

    return with_settings(minimize(tuple(schedule.knobs), with_settings, judge))


def _restore_defaults(schedule: Schedule, judge: Judge) -> Schedule:
    """Try the default network, uniform nodes, and the default parameters of each fault."""
    if schedule.network:
        schedule = _choose_failing([msgspec.structs.replace(schedule, network={})], schedule, judge)
    if schedule.places:
        schedule = _choose_failing([msgspec.structs.replace(schedule, places=())], schedule, judge)
    for index, fault in enumerate(schedule.faults):
        if fault.params:
            faults = list(schedule.faults)
            faults[index] = msgspec.structs.replace(fault, params={})
            plain = msgspec.structs.replace(schedule, faults=tuple(faults))
            schedule = _choose_failing([plain], schedule, judge)
    return schedule


def _choose_failing(candidates: Sequence[Schedule], current: Schedule, judge: Judge) -> Schedule:
    """Return the first candidate that still fails, or `current` if none does."""
    failing = judge(candidates)
    return current if failing is None else candidates[failing]


def minimize[T](
    items: Sequence[T], build: Callable[[Sequence[T]], Schedule], judge: Judge
) -> list[T]:
    """Return a minimal subset of `items` that still fails, using delta debugging (Zeller's ddmin).

    `build` turns a subset into a schedule, and `judge` runs the candidates.
    """
    kept = list(items)
    if kept and judge([build([])]) is not None:
        return []
    pieces = 2
    while len(kept) >= 2:
        candidates = list(_without_a_piece(kept, pieces))
        failing = judge([build(candidate) for candidate in candidates])
        if failing is not None:
            kept = candidates[failing]
            pieces = max(pieces - 1, 2)
        elif pieces >= len(kept):
            break
        else:
            pieces = min(2 * pieces, len(kept))
    return kept


def _without_a_piece[T](items: list[T], pieces: int) -> Iterator[list[T]]:
    bounds = [len(items) * index // pieces for index in range(pieces + 1)]
    for start, end in itertools.pairwise(bounds):
        yield items[:start] + items[end:]


def _describe_size(schedule: Schedule, runs: int) -> str:
    return (
        f"{len(schedule.faults)} faults, {len(schedule.workloads)} workloads, "
        f"{schedule.nodes} nodes, {len(schedule.knobs)} settings after {runs} runs"
    )
