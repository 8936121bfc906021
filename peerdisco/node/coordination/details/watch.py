"""`Watch`: the progress information that a coordinator keeps outside the replicated log.

Heartbeats report the progress of running attempts, and how many slots other jobs occupy. This is
only for display, so it is not committed, and a new coordinator starts without it. This module is
pure.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

from msgspec.structs import replace

from peerdisco.messages import Capacity
from peerdisco.node.coordination.details.messages import JobSurvey, Span
from peerdisco.node.coordination.scheduling.fitness import ALL_FIT, Fitness
from peerdisco.node.coordination.state.messages import Heartbeat, JobStatus, LiveAttempt
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import Attempt
from peerdisco.spec.counters import summed, visible
from peerdisco.spec.resources import resources_of, tasks_at_once


class Watch:
    """Adds information from heartbeats to the status and the survey of one job."""

    def __init__(self, capacities: Callable[[], Mapping[str, Capacity]]) -> None:
        self._capacities = capacities
        self._live: dict[str, tuple[LiveAttempt, ...]] = {}
        self._others: dict[str, int] = {}
        self._alive: Collection[str] = ()
        self._fitness = ALL_FIT
        self._held_s = self._held_share = self._counted_at = 0.0

    def heard(self, node: str, heartbeat: Heartbeat) -> None:
        self._live[node] = heartbeat.live
        self._others.pop(node, None)
        if heartbeat.others:
            self._others[node] = heartbeat.others

    def turn(self, state: JobState, alive: Sequence[str], fitness: Fitness, wall: float) -> None:
        """Add up the time lost to other jobs so far, and measure the current rate of loss.

        The rate is the fraction of the slots that this job could use now but other jobs occupy.
        """
        self._held_s, self._counted_at, self._held_share = self._held_until(wall), wall, 0.0
        self._alive, self._fitness = alive, fitness
        stage = next((n for n, one in enumerate(state.stages) if not one.is_done), None)
        if not self._others or stage is None or state.spec is None or state.ended:
            return
        if state.spec.run is not None:  # A run needs no slot.
            return
        running, waiting = len(state.attempts), len(state.idle[stage].untried)
        # Batches are cut only just before they are needed, so count the remaining items instead.
        if state.items is not None:
            begun = sum(state.item_range(one.task)[1] for one in state.attempts.values())
            waiting = state.items.total - state.totals(0).records_in - begun
        if most := state.spec.options.max_cores:
            waiting = min(waiting, most - running)
        others = sum(self._others.get(node, 0) for node in self._nodes(stage))
        if (held := min(waiting, others)) > 0:
            self._held_share = held / (held + running)

    def status(self, status: JobStatus, state: JobState) -> JobStatus:
        """Return `status` with the counters of the running tasks added.

        Only each task's oldest running attempt is included, so that backups are not counted twice.
        """
        counters: dict[int, list[tuple[str, int]]] = {}
        for attempt, live in () if state.sampling.is_active else self._running(state):
            task = state.task((attempt.stage, attempt.task))
            if live.counters and task.running[0] == live.attempt and not task.is_reopened:
                counters.setdefault(attempt.stage, []).extend(live.counters)
        stages = list(status.stages)
        for number, more in counters.items():
            sums = summed([*stages[number].counters, *visible(more).items()])
            stages[number] = replace(stages[number], counters=tuple(sums.items()))
        return replace(status, stages=tuple(stages))

    def survey(self, survey: JobSurvey, state: JobState) -> JobSurvey:
        """Return `survey` with live timings, each stage's `room` and the time lost to others."""
        timings = {(of.stage, of.task, of.node): one.timing for of, one in self._running(state)}
        capacities = self._capacities()

        def timed(span: Span) -> Span:
            timing = None if span.until else timings.get((span.stage, span.task, span.node))
            return replace(span, timing=timing) if timing else span

        def room(stage: int) -> int:
            spec = state.placed_spec
            has = (capacities[node] for node in self._nodes(stage) if node in capacities)
            need = resources_of(spec, stage)
            tasks = sum(tasks_at_once(need, one) for one in has)
            return min(tasks, spec.options.max_cores or tasks)

        return replace(
            survey,
            stages=tuple(replace(one, room=room(n)) for n, one in enumerate(survey.stages)),
            spans=tuple(map(timed, survey.spans)),
            held_s=self._held_until(survey.at),
        )

    def _held_until(self, wall: float) -> float:
        return self._held_s + self._held_share * max(0.0, wall - self._counted_at)

    def _nodes(self, stage: int) -> Collection[str]:
        if self._fitness.stages:
            return self._fitness.stages[stage].nodes
        return [node for node in self._alive if node not in self._fitness.unfit]

    def _running(self, state: JobState) -> list[tuple[Attempt, LiveAttempt]]:
        every = (one for of_node in self._live.values() for one in of_node)
        return [(of, one) for one in every if (of := state.attempts.get(one.attempt))]
