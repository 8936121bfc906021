"""`LiveProgress`: a job's progress information, which is kept only in memory.

Heartbeats report the progress of running attempts, and how many slots other jobs occupy. This is
only for display, so it is not committed, and a new coordinator starts without it. This module is
pure.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from peerdisco.messages import Capacity
from peerdisco.node.coordination.details.messages import JobStatistics, Span, StageStatistics
from peerdisco.node.coordination.scheduling.eligibility import ALL_ELIGIBLE, NodeEligibility
from peerdisco.node.coordination.state.messages import Heartbeat, LiveAttempt
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import JobStatus
from peerdisco.node.coordination.state.tasks import Attempt
from peerdisco.spec.reports.counters import BUSY, sum_counters, sum_user_counters
from peerdisco.spec.reports.statement_reports import PERCENT, THREADS
from peerdisco.spec.resources import tasks_at_once

SLOW_STEP_S = 10
"""A Python step causes a warning when it has kept one task busy for this long."""


class LiveProgress:
    """Adds information from heartbeats to the status and the statistics of one job."""

    def __init__(self, get_capacities: Callable[[], Mapping[str, Capacity]]) -> None:
        self._get_capacities = get_capacities
        self._live_attempts: dict[str, tuple[LiveAttempt, ...]] = {}
        self._foreign_slots: dict[str, int] = {}
        """For each node that runs attempts of other jobs, the slots that they keep busy."""
        self._alive: Collection[str] = ()
        self._eligibility = ALL_ELIGIBLE
        self._lost_s = 0.0
        """The wall time that was lost to other jobs until `_measured_at`."""
        self._loss_rate = 0.0
        self._measured_at = 0.0

    def on_heartbeat(self, node: str, heartbeat: Heartbeat) -> None:
        self._live_attempts[node] = heartbeat.live
        self._foreign_slots.pop(node, None)
        if heartbeat.others:
            self._foreign_slots[node] = heartbeat.others

    def on_turn(
        self, state: JobState, alive: Sequence[str], eligibility: NodeEligibility, wall: float
    ) -> None:
        """Update how much time the job has lost because other jobs occupy the slots.

        This adds the time lost since the last scheduling step, and measures the current rate of
        loss.
        """
        self._lost_s = self._compute_lost_s(wall)
        self._measured_at = wall
        self._alive = alive
        self._eligibility = eligibility
        self._loss_rate = self._measure_loss_rate(state)

    def _measure_loss_rate(self, state: JobState) -> float:
        """Return the fraction of this job's usable slots that other jobs currently occupy."""
        unfinished = (number for number, stage in enumerate(state.stages) if not stage.is_done)
        stage = next(unfinished, None)
        if not self._foreign_slots or stage is None or state.spec is None or state.ended:
            return 0.0
        if state.spec.run is not None:  # A run needs no slot.
            return 0.0
        running = len(state.attempts)
        waiting = len(state.idle[stage].untried)
        # Batches are cut only just before they are needed, so count the remaining items instead.
        if state.items is not None:
            started = sum(state.item_range(attempt.task)[1] for attempt in state.attempts.values())
            waiting = state.items.total - state.totals(0).records_in - started
        if max_cores := state.spec.options.max_cores:
            waiting = min(waiting, max_cores - running)
        foreign = self._count_crowded_out(state, stage)
        blocked = min(waiting, foreign)
        return blocked / (blocked + running) if blocked > 0 else 0.0

    def add_to_status(self, status: JobStatus, state: JobState) -> JobStatus:
        """Return `status` with the counters of the running tasks added.

        Only each task's oldest running attempt is included, so that a task with a speculative
        attempt is not counted twice.
        """
        if state.sampling.is_active:
            return status
        counters_by_stage: dict[int, list[tuple[str, int]]] = {}
        for attempt, live in self._iterate_running(state):
            task = state.task(attempt.task_key)
            is_counted = task.is_reopened and state.has_final_totals
            if live.counters and task.running[0] == live.attempt and not is_counted:
                counters_by_stage.setdefault(attempt.stage, []).extend(live.counters)
        stages = list(status.stages)
        for number, counters in counters_by_stage.items():
            shown = sum_user_counters(counters) | {n: c for n, c in counters if n == PERCENT}
            totals = sum_counters([*stages[number].counters, *shown.items()])
            stages[number] = replace(stages[number], counters=tuple(totals.items()))
        return replace(status, stages=tuple(stages))

    def add_to_statistics(self, statistics: JobStatistics, state: JobState) -> JobStatistics:
        """Return `statistics` with information from heartbeats added.

        This adds the running attempts' timings, each stage's possible parallelism (`room`), and the
        time lost to other jobs.
        """
        timings = {
            (attempt.stage, attempt.task, attempt.node): live.timing
            for attempt, live in self._iterate_running(state)
        }

        def add_timing(span: Span) -> Span:
            timing = None if span.until else timings.get((span.stage, span.task, span.node))
            return replace(span, timing=timing) if timing else span

        stages = (
            self._add_to_stage(stage, number, state)
            for number, stage in enumerate(statistics.stages)
        )
        return replace(
            statistics,
            stages=tuple(stages),
            spans=tuple(map(add_timing, statistics.spans)),
            held_s=self._compute_lost_s(statistics.at),
        )

    def _add_to_stage(
        self, stage: StageStatistics, number: int, state: JobState
    ) -> StageStatistics:
        is_query = state.spec is not None and bool(state.spec.stages[0].plan)
        need = state.resources(number)
        task_slots = max(need.slots, self._count_threads(state) if not number else 0)
        return replace(
            stage,
            room=self._compute_room(state, number) * max(1, need.slots) // max(1, task_slots),
            is_of_query=is_query,
            task_slots=task_slots,
        )

    def _count_threads(self, state: JobState) -> int:
        """Return how many slots the task of a statement has received, or 0 for any other job."""
        if not state.stages or state.stage_specs[0].statement is None:
            return 0
        live = (dict(live.counters).get(THREADS, 0) for _, live in self._iterate_running(state))
        return max([state.stages[0].read_counter(state.totals(0).counts, THREADS), *live])

    def find_slow_steps(self, node: str, state: JobState) -> Iterator[str]:
        """Yield the Python steps that have long kept a task of a node busy, beside idle slots."""
        for live in self._live_attempts.get(node, ()):
            attempt = state.attempts.get(live.attempt)
            for name, seconds in live.counters:
                is_slow = name.startswith(BUSY) and seconds >= SLOW_STEP_S
                if is_slow and attempt and self._has_idle_slots(state, attempt.stage):
                    yield name.removeprefix(BUSY)

    def _has_idle_slots(self, state: JobState, stage: int) -> bool:
        if len(state.idle[stage]):
            return False
        foreign = self._count_crowded_out(state, stage)
        running = len(state.stages[stage].tasks) - state.stages[stage].done
        # A few slots are idle at the end of every stage.
        return 2 * running <= self._compute_room(state, stage) - foreign

    def _count_crowded_out(self, state: JobState, stage: int) -> int:
        """Return how many tasks of a stage would need the slots that other jobs keep busy."""
        slots = max(1, state.resources(stage).slots)
        return sum(
            -(-self._foreign_slots.get(node, 0) // slots) for node in self._list_nodes(stage)
        )

    def _compute_room(self, state: JobState, stage: int) -> int:
        """Return how many tasks of a stage could run at once."""
        capacities = self._get_capacities()
        need = state.resources(stage)
        nodes = [node for node in self._list_nodes(stage) if node in capacities]
        tasks = sum(tasks_at_once(need, capacities[node]) for node in nodes)
        return min(tasks, state.placed_spec.options.max_cores or tasks)

    def _compute_lost_s(self, wall: float) -> float:
        return self._lost_s + self._loss_rate * max(0.0, wall - self._measured_at)

    def _list_nodes(self, stage: int) -> Collection[str]:
        """Return the nodes that can run the tasks of a stage."""
        if self._eligibility.stages:
            return self._eligibility.stages[stage].nodes
        return [node for node in self._alive if node not in self._eligibility.excluded]

    def _iterate_running(self, state: JobState) -> Iterator[tuple[Attempt, LiveAttempt]]:
        """Yield each running attempt that has reported progress, together with that progress."""
        for reports in self._live_attempts.values():
            for live in reports:
                if live.attempt in state.attempts:
                    yield state.attempts[live.attempt], live
