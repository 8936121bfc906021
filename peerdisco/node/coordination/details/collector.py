"""`StatisticsCollector`: computes a job's timeline, its stages' quantiles, and its outlier tasks.

A job may have 100,000 tasks, so the collector remembers what it has seen and examines only the
tasks that have changed. It works in short steps, between which its caller can yield to the event
loop. A collection can safely be abandoned between any two steps. This module is pure.
"""

from bisect import insort
from collections.abc import Generator, Iterator, Sequence
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from peerdisco.node.coordination.details.diagnosis import measure_union
from peerdisco.node.coordination.details.lanes import MERGE_LANES_ABOVE, Lanes, merge_across_lanes
from peerdisco.node.coordination.details.messages import (
    JobStatistics,
    SlowTask,
    Span,
    Spread,
    StageStatistics,
)
from peerdisco.node.coordination.details.tasks import describe_ended, describe_running
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import AttemptState, TaskAttempt
from peerdisco.node.coordination.state.tasks import Attempt, JobTask
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.messages.task_messages import WHOLE
from peerdisco.spec.reports.timing import MICROSECONDS

STEP_TASKS = 500
"""How many tasks are examined in one step, which takes a few milliseconds."""
TASKS_MAX = 200_000
"""In a job with more tasks, only failed, lost, repeated and speculative attempts have spans."""
SLOWEST_MAX = 100
FAILED_MAX = 10_000
SLOW_SHOWN_MAX = 5

SKEW_FACTOR = 3.0
"""An outlier's duration or input size is at least this multiple of its stage's median."""
SLOW_S = 2.0
LARGE_BYTES = 1_000_000
"""The least margin, in seconds or bytes, by which an outlier exceeds its stage's median."""
KNOWN_MIN = 3
"""A stage has no outliers until this many of its tasks have succeeded."""
QUANTILES = (0.0, 0.25, 0.5, 0.75, 0.95, 1.0)
MEDIAN = QUANTILES.index(0.5)

UNSUCCESSFUL = (AttemptState.FAILED, AttemptState.LOST)


class _Success(NamedTuple):
    """The measurements of one successful attempt."""

    took_s: float
    task: int
    node: str
    bytes_in: int
    loading_s: float


class StatisticsCollector:
    """Collects the statistics of one job incrementally."""

    def __init__(self) -> None:
        self._discarded_tasks = 0
        self._reset()

    def _reset(self) -> None:
        self._stages: list[_StageCollector] = []
        self._lanes = Lanes()
        self._unplaced_spans: list[Span] = []

    def collect(self, state: JobState, now: float) -> Generator[None, None, JobStatistics]:
        """Process the changes in `state`, yielding between steps, and return the statistics.

        `now` is wall-clock time.
        """
        yield from self._count_ended_attempts(state)
        yield from self._place_spans(state, now)
        stages = tuple(collector.summarize(state, now) for collector in self._stages)
        spans = [*self._lanes, *_iterate_running_spans(state, len(stages))]
        if len(spans) > MERGE_LANES_ABOVE:
            merged = []
            for node_spans in merge_across_lanes(spans):
                merged += node_spans
                yield
            spans = merged
        return JobStatistics(
            at=state.ended_at or now,
            stages=stages,
            spans=tuple(spans),
            coordinators=tuple(state.coordinators),
            slow=_select_slowest([task for stage in stages for task in stage.slow]),
            builds=tuple((node, *times) for node, times in state.history.builds.items()),
            has_items=state.items is not None,
            submitted_at=state.submitted_at,
        )

    def _count_ended_attempts(self, state: JobState) -> Iterator[None]:
        # Copy the list, because the state may change between two steps.
        stages = list(state.stages)
        known = [(collector.name, collector.opened_at) for collector in self._stages]
        current = [
            (state.stage_name(number), stage.opened_at) for number, stage in enumerate(stages)
        ]
        # If the stages were replaced, as happens after sampling, what was seen is obsolete.
        # A loss likewise changes attempts that are already in the timeline.
        discarded_tasks = sum(loss.tasks for loss in state.history.losses)
        if known != current[: len(known)] or discarded_tasks != self._discarded_tasks:
            self._reset()
        self._discarded_tasks = discarded_tasks
        for number in range(len(self._stages), len(stages)):
            self._stages.append(_StageCollector(number, *current[number]))
        keeps_all_spans = sum(len(stage.tasks) for stage in stages) <= TASKS_MAX
        for collector, stage in zip(self._stages, stages, strict=True):
            for spans in collector.catch_up(stage.tasks):
                self._unplaced_spans += (
                    span
                    for span in spans
                    if keeps_all_spans or span.bad or span.retry or span.backup or span.reruns
                )
                yield

    def _place_spans(self, state: JobState, now: float) -> Iterator[None]:
        """Add the newly ended attempts to the rows of the timeline, earliest end first."""
        self._unplaced_spans.sort(key=attrgetter("until"), reverse=True)
        while self._unplaced_spans:
            earliest = self._unplaced_spans[-STEP_TASKS:]
            del self._unplaced_spans[-STEP_TASKS:]
            self._lanes.add(reversed(earliest), (state.ended_at or now) - state.submitted_at)
            yield


class _StageCollector:
    """The statistics of a stage's attempts so far. Reused tasks are not measured."""

    def __init__(self, number: int, name: str, opened_at: float) -> None:
        self.name = name
        self.opened_at = opened_at
        self._number = number
        self._seen_tasks: list[list[JobTask]] = []
        """The tasks as they were last seen, in one list per step."""
        self._measures: tuple[list[float], ...] = ([], [], [], [])
        """For each measure of `Spread`, the value of each successful attempt."""
        self._spread: Spread | None = None
        self._slowest: list[_Success] = []
        self._largest: list[_Success] = []
        self._failed: list[int] = []
        self._busy_s = 0.0
        self._periods: dict[bool, tuple[float, float]] = {}
        """When the first attempt began and the last one ended, by `is_rerun`."""

    def catch_up(self, tasks: Sequence[JobTask]) -> Iterator[list[Span]]:
        """Add the attempts that have ended since the last call to the stage's statistics.

        This generator handles a limited number of tasks at a time. For each such group, it yields
        the attempts' bars for the job's timeline chart.
        """
        for step, start in enumerate(range(0, len(tasks), STEP_TASKS)):
            if step == len(self._seen_tasks):
                self._seen_tasks.append([])
            seen = self._seen_tasks[step]
            current = list(tasks[start : start + STEP_TASKS])
            # This comparison is fast, because an unchanged task is the same object.
            if seen == current:
                continue
            spans: list[Span] = []
            successes: list[_Success] = []
            for index, task in enumerate(current):
                seen_attempts = seen[index].past if index < len(seen) else ()
                if task.past is not seen_attempts:
                    self._count_task(start + index, task, seen_attempts, spans, successes)
            self._seen_tasks[step] = current
            self._slowest = sorted(self._slowest + successes, reverse=True)[:SLOWEST_MAX]
            by_size = sorted(self._largest + successes, key=attrgetter("bytes_in"), reverse=True)
            self._largest = by_size[:SLOW_SHOWN_MAX]
            yield spans
        if self._spread is None and self._measures[0]:
            for values in self._measures:
                values.sort()
                yield []
            self._spread = Spread(len(self._measures[0]), *map(_pick_quantiles, self._measures))

    def _count_task(
        self,
        number: int,
        task: JobTask,
        seen: Sequence[TaskAttempt],
        spans: list[Span],
        successes: list[_Success],
    ) -> None:
        """Count those attempts of a task that are not in `seen`.

        Their timeline bars are appended to `spans`, and the measurements of successful attempts to
        `successes`.
        """
        has_failed = False
        for attempt, shown in zip(task.past, describe_ended(task), strict=True):
            if attempt not in seen:
                self._count_time(attempt)
                spans.append(
                    _make_span(self._number, number, shown, task.records_in, is_retry=has_failed)
                )
                if attempt.state is AttemptState.DONE and not task.made_by:
                    successes.append(self._measure(number, task, attempt))
            has_failed = has_failed or attempt.state in UNSUCCESSFUL
        is_first_failure = has_failed and not any(attempt.state in UNSUCCESSFUL for attempt in seen)
        if is_first_failure and len(self._failed) < FAILED_MAX:
            insort(self._failed, number)

    def _count_time(self, attempt: TaskAttempt) -> None:
        took_s = max(0.0, attempt.until - attempt.since)
        # The node's own measurement leaves out the time in which the attempt waited for its slot.
        self._busy_s += (
            min(took_s, attempt.timing.total / MICROSECONDS) if attempt.timing else took_s
        )
        _extend_period(self._periods, attempt.is_rerun, attempt.since, attempt.until)

    def _measure_elapsed(self, running: Sequence[Attempt], now: float) -> float:
        """Return how long the stage has run, without the pause before its tasks ran again."""
        periods = dict(self._periods)
        for attempt in running:
            _extend_period(periods, attempt.is_rerun, attempt.at, now)
        return measure_union(periods.values())

    def _measure(self, number: int, task: JobTask, attempt: TaskAttempt) -> _Success:
        """Add a successful attempt to the stage's statistics, and return its measurements."""
        took_s = attempt.until - attempt.since
        measures = (took_s, task.bytes_in, task.records_in, task.bytes_out)
        for values, value in zip(self._measures, measures, strict=True):
            values.append(value)
        self._spread = None
        loading_s = attempt.timing.loading / MICROSECONDS if attempt.timing else 0.0
        return _Success(took_s, number, attempt.node, task.bytes_in, loading_s)

    def summarize(self, state: JobState, now: float) -> StageStatistics:
        spread = self._spread
        median_s = spread.took_s[MEDIAN] if spread else 0.0
        median_bytes = spread.bytes_in[MEDIAN] if spread else 0
        has_enough_samples = spread is not None and spread.tasks >= KNOWN_MIN
        # A map's batches differ in size on purpose.
        can_compare_sizes = has_enough_samples and state.items is None
        heavy_key, heavy_records, heavy_share = _find_heavy_key(state, self._number)
        running = [attempt for attempt in state.attempts.values() if attempt.stage == self._number]
        return StageStatistics(
            name=self.name,
            opened_at=self.opened_at,
            tasks=sum(map(len, self._seen_tasks)),
            median_s=median_s,
            median_bytes=int(median_bytes),
            slowest=tuple(dict.fromkeys(success.task for success in self._slowest)),
            failed=tuple(dict.fromkeys(self._failed)),
            spread=spread,
            slow=self._find_slow_tasks(state, now, median_s) if has_enough_samples else (),
            large=self._find_large_tasks(median_bytes) if can_compare_sizes else (),
            is_growing=self._number < len(state.stages) and state.stages[self._number].is_growing,
            heavy_key=heavy_key,
            heavy_records=heavy_records,
            heavy_share=heavy_share,
            busy_s=self._busy_s + sum(max(0.0, now - attempt.at) for attempt in running),
            elapsed_s=self._measure_elapsed(running, now),
        )

    def _find_slow_tasks(
        self, state: JobState, now: float, median_s: float
    ) -> tuple[SlowTask, ...]:
        limit_s = max(SKEW_FACTOR * median_s, median_s + SLOW_S)
        # The first task of a process loads for all later ones, and is no outlier for that.
        finished = [
            self._describe_outlier(success)
            for success in self._slowest
            if success.took_s - success.loading_s > limit_s
        ]
        return _select_slowest(finished + _find_slow_running(state, self._number, now, limit_s))

    def _find_large_tasks(self, median_bytes: float) -> tuple[SlowTask, ...]:
        limit_bytes = max(SKEW_FACTOR * median_bytes, median_bytes + LARGE_BYTES)
        large = (success for success in self._largest if success.bytes_in > limit_bytes)
        return tuple(map(self._describe_outlier, large))

    def _describe_outlier(self, success: _Success) -> SlowTask:
        return SlowTask(
            stage=self._number,
            task=success.task,
            node=success.node,
            took_s=success.took_s,
            bytes_in=success.bytes_in,
        )


def _extend_period(
    periods: dict[bool, tuple[float, float]], is_rerun: bool, since: float, until: float
) -> None:
    first, last = periods.get(is_rerun, (since, until))
    periods[is_rerun] = min(first, since), max(last, until)


def _find_heavy_key(state: JobState, stage: int) -> tuple[str, int, float]:
    """Return a stage's most frequent input key, with the number and fraction of its records."""
    keys = state.history.heavy_keys.get(stage - 1)
    if not keys or stage >= len(state.stages) or state.grouping(stage) is Grouping.SPLIT:
        return "", 0, 0.0
    if any(task.share != WHOLE for task in state.stages[stage].tasks):
        return "", 0, 0.0
    key, records = keys[0]
    return key, records, records / max(1, records, state.totals(stage - 1).records_out)


def _pick_quantiles(ordered: Sequence[float]) -> tuple[float, ...]:
    last = len(ordered) - 1
    return tuple(float(ordered[min(int(share * len(ordered)), last)]) for share in QUANTILES)


def _select_slowest(tasks: list[SlowTask]) -> tuple[SlowTask, ...]:
    return tuple(sorted(tasks, key=attrgetter("took_s"), reverse=True)[:SLOW_SHOWN_MAX])


def _iterate_running_spans(state: JobState, stages: int) -> Iterator[Span]:
    """Yield a timeline bar (`Span`) for each running attempt of the first `stages` stages."""
    for number, attempt in state.attempts.items():
        if attempt.stage < stages:
            past = state.task(attempt.task_key).past
            is_retry = any(earlier.state in UNSUCCESSFUL for earlier in past)
            record = describe_running(number, attempt)
            yield _make_span(attempt.stage, attempt.task, record, is_retry=is_retry)


def _find_slow_running(state: JobState, stage: int, now: float, limit_s: float) -> list[SlowTask]:
    """Return the stage's tasks that have been running for more than `limit_s` seconds."""
    slow: dict[int, SlowTask] = {}
    # Attempts are ordered oldest first, so a task's later attempts are speculative.
    for attempt in state.attempts.values():
        if attempt.stage != stage:
            continue
        took_s = now - attempt.at
        if attempt.task in slow:
            slow[attempt.task] = replace(slow[attempt.task], backup=attempt.node)
        elif took_s > limit_s:
            slow[attempt.task] = SlowTask(
                stage=stage, task=attempt.task, node=attempt.node, took_s=took_s, runs=True
            )
    return list(slow.values())


def _make_span(
    stage: int, task: int, attempt: TaskAttempt, records: int = 0, *, is_retry: bool
) -> Span:
    is_unsuccessful = attempt.state in UNSUCCESSFUL
    return Span(
        node=attempt.node,
        since=attempt.since,
        until=attempt.until,
        stage=stage,
        task=task,
        state=attempt.state,
        bad=int(is_unsuccessful),
        reason=attempt.reason if is_unsuccessful else "",
        backup=attempt.backup,
        retry=is_retry and not attempt.backup,
        timing=attempt.timing,
        records=records if attempt.state is AttemptState.DONE else 0,
        reruns=int(attempt.is_rerun),
    )
