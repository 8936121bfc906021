"""`Surveyor`: computes a job's timeline, the quantiles of its stages, and its outlier tasks.

A job may have 100,000 tasks, so a surveyor remembers what it has seen and examines only the tasks
that have changed. It works in short steps, between which its caller can yield to the event loop. A
survey can safely be abandoned between any two steps. This module is pure.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Generator, Iterator, Sequence
from operator import attrgetter
from typing import NamedTuple

from peerdisco.messages import WHOLE, Grouping
from peerdisco.node.coordination.details.lanes import FOLDED_FROM, Lanes, folded
from peerdisco.node.coordination.details.messages import (
    JobSurvey,
    SlowTask,
    Span,
    Spread,
    StageSurvey,
)
from peerdisco.node.coordination.details.tasks import running_attempt
from peerdisco.node.coordination.state.messages import AttemptState, TaskAttempt
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import JobTask
from peerdisco.spec.timing import MICROSECONDS

STEP_TASKS = 500
"""How many tasks are examined in one step, which takes a few milliseconds."""
TASKS_MAX = 200_000
"""If a job has more tasks than this, only failed attempts, retries and backups keep spans."""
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

BAD = (AttemptState.FAILED, AttemptState.LOST)


class _Success(NamedTuple):
    """The measurements of one successful attempt."""

    took_s: float
    task: int
    node: str
    bytes_in: int
    loading_s: float


class Surveyor:
    """Surveys one job incrementally."""

    def __init__(self) -> None:
        self._forget()

    def _forget(self) -> None:
        self._stages: list[_SeenStage] = []
        self._lanes = Lanes()
        self._unplaced: list[Span] = []

    def survey(self, state: JobState, now: float) -> Generator[None, None, JobSurvey]:
        """Process the changes in `state`, yielding between steps, and return the survey.

        `now` is wall-clock time.
        """
        # Copy the list, because the state may change between two steps.
        opened = list(state.stages)
        names = [state.stage_name(number) for number in range(len(opened))]
        known = [(seen.name, seen.opened_at) for seen in self._stages]
        present = [(name, stage.opened_at) for name, stage in zip(names, opened, strict=True)]
        # If the stages were replaced, as happens after sampling, what was seen is obsolete.
        if known != present[: len(known)]:
            self._forget()
        for number in range(len(self._stages), len(opened)):
            self._stages.append(_SeenStage(number, *present[number]))
        is_whole = sum(len(stage.tasks) for stage in opened) <= TASKS_MAX
        for seen, stage in zip(self._stages, opened, strict=True):
            for spans in seen.catch_up(stage.tasks):
                self._unplaced += (s for s in spans if is_whole or s.bad or s.retry or s.backup)
                yield
        self._unplaced.sort(key=attrgetter("until"), reverse=True)
        while step := self._unplaced[-STEP_TASKS:]:
            del self._unplaced[-STEP_TASKS:]
            self._lanes.add(reversed(step), (state.ended_at or now) - state.submitted_at)
            yield
        stages = tuple(seen.summary(state, now) for seen in self._stages)
        slow = [one for stage in stages for one in stage.slow]
        shown = [*self._lanes, *_running(state, len(stages))]
        if len(shown) > FOLDED_FROM:
            every, shown = shown, []
            for of_node in folded(every):
                shown += of_node
                yield
        return JobSurvey(
            at=now,
            stages=stages,
            spans=tuple(shown),
            coordinators=tuple(state.coordinators),
            slow=_longest(slow),
            builds=tuple((node, *times) for node, times in state.history.builds.items()),
            has_items=state.items is not None,
            submitted_at=state.submitted_at,
        )


class _SeenStage:
    """The statistics of a stage's attempts so far. Reused tasks are left out of its measures."""

    def __init__(self, number: int, name: str, opened_at: float) -> None:
        self.name, self.opened_at = name, opened_at
        self._number = number
        self._tasks: list[list[JobTask]] = []
        """The tasks as they were last seen, in one list per step."""
        self._measures: tuple[list[float], ...] = ([], [], [], [])
        """For each measure of `Spread`, the value of each successful attempt."""
        self._spread: Spread | None = None
        self._slowest: list[_Success] = []
        self._largest: list[_Success] = []
        self._failed: list[int] = []

    def catch_up(self, tasks: Sequence[JobTask]) -> Iterator[list[Span]]:
        """Count the attempts that have ended since the last call, and yield each step's spans."""
        for step, start in enumerate(range(0, len(tasks), STEP_TASKS)):
            if step == len(self._tasks):
                self._tasks.append([])
            before, present = self._tasks[step], list(tasks[start : start + STEP_TASKS])
            # This comparison is fast, because an unchanged task is the same object.
            if before == present:
                continue
            spans: list[Span] = []
            successes: list[_Success] = []
            for place, task in enumerate(present):
                seen = before[place].past if place < len(before) else ()
                if task.past is not seen:
                    self._count(start + place, task, seen, spans, successes)
            self._tasks[step] = present
            self._slowest = sorted(self._slowest + successes, reverse=True)[:SLOWEST_MAX]
            by_size = sorted(self._largest + successes, key=attrgetter("bytes_in"), reverse=True)
            self._largest = by_size[:SLOW_SHOWN_MAX]
            yield spans
        if self._spread is None and self._measures[0]:
            for values in self._measures:
                values.sort()
                yield []
            self._spread = Spread(len(self._measures[0]), *map(_quantiles, self._measures))

    def _count(
        self,
        number: int,
        task: JobTask,
        seen: Sequence[TaskAttempt],
        spans: list[Span],
        successes: list[_Success],
    ) -> None:
        """Count a task's attempts that are not in `seen`, appending to `spans` and `successes`."""
        is_bad = False
        for attempt in task.past:
            if attempt not in seen:
                spans.append(_span(self._number, number, attempt, task.records_in, is_retry=is_bad))
                if attempt.state is AttemptState.DONE and not task.made_by:
                    took_s = attempt.until - attempt.since
                    loading_s = attempt.timing.loading / MICROSECONDS if attempt.timing else 0.0
                    successes.append(
                        _Success(took_s, number, attempt.node, task.bytes_in, loading_s)
                    )
                    measures = took_s, task.bytes_in, task.records_in, task.bytes_out
                    for values, value in zip(self._measures, measures, strict=True):
                        values.append(value)
                    self._spread = None
            is_bad = is_bad or attempt.state in BAD
        is_listed = any(one.state in BAD for one in seen) if is_bad else True
        if not is_listed and len(self._failed) < FAILED_MAX:
            insort(self._failed, number)

    def summary(self, state: JobState, now: float) -> StageSurvey:
        spread = self._spread
        median_s, median_bytes = (spread.took_s[2], spread.bytes_in[2]) if spread else (0.0, 0)
        slow: list[SlowTask] = []
        large: list[SlowTask] = []
        if spread and spread.tasks >= KNOWN_MIN:
            limit_s = max(SKEW_FACTOR * median_s, median_s + SLOW_S)
            # The first task of a process loads for all later ones, and is no outlier for that.
            slow = [
                self._named(one) for one in self._slowest if one.took_s - one.loading_s > limit_s
            ]
            slow += _slow_now(state, self._number, now, limit_s)
            limit_bytes = max(SKEW_FACTOR * median_bytes, median_bytes + LARGE_BYTES)
            if state.items is None:  # a map's batches differ in size on purpose
                large = [self._named(one) for one in self._largest if one.bytes_in > limit_bytes]
        return StageSurvey(
            self.name,
            self.opened_at,
            sum(map(len, self._tasks)),
            median_s,
            int(median_bytes),
            tuple(dict.fromkeys(one.task for one in self._slowest)),
            tuple(dict.fromkeys(self._failed)),
            spread,
            _longest(slow),
            tuple(large),
            any(one.is_growing for one in state.stages[self._number : self._number + 1]),
            0,
            *_heavy_key(state, self._number),
        )

    def _named(self, one: _Success) -> SlowTask:
        return SlowTask(self._number, one.task, one.node, one.took_s, bytes_in=one.bytes_in)


def _heavy_key(state: JobState, stage: int) -> tuple[str, int, float]:
    """Return the most frequent key that a stage reads, its record count and its fraction."""
    keys = state.history.heavy_keys.get(stage - 1)
    if not keys or stage >= len(state.stages) or state.grouping(stage) is Grouping.SPLIT:
        return "", 0, 0.0
    if state.steps[stage].divides and any(one.share != WHOLE for one in state.stages[stage].tasks):
        return "", 0, 0.0
    key, records = keys[0]
    return key, records, records / max(1, records, state.totals(stage - 1).records_out)


def _quantiles(ordered: Sequence[float]) -> tuple[float, ...]:
    last = len(ordered) - 1
    return tuple(float(ordered[min(int(share * len(ordered)), last)]) for share in QUANTILES)


def _longest(tasks: list[SlowTask]) -> tuple[SlowTask, ...]:
    return tuple(sorted(tasks, key=attrgetter("took_s"), reverse=True)[:SLOW_SHOWN_MAX])


def _running(state: JobState, stages: int) -> Iterator[Span]:
    """Yield a span for each running attempt of the first `stages` stages."""
    for number, attempt in state.attempts.items():
        if attempt.stage < stages:
            key = attempt.stage, attempt.task
            is_retry = any(one.state in BAD for one in state.task(key).past)
            yield _span(*key, running_attempt(number, attempt), is_retry=is_retry)


def _slow_now(state: JobState, stage: int, now: float, limit: float) -> list[SlowTask]:
    """Return the stage's tasks that have been running for more than `limit` seconds."""
    slow: dict[int, SlowTask] = {}
    # Attempts are ordered oldest first, so a task's later attempt is its backup.
    for attempt in state.attempts.values():
        if attempt.stage != stage:
            continue
        first = slow.get(attempt.task)
        if first is not None:
            slow[attempt.task] = SlowTask(
                stage, first.task, first.node, first.took_s, runs=True, backup=attempt.node
            )
        elif now - attempt.at > limit:
            took_s = now - attempt.at
            slow[attempt.task] = SlowTask(stage, attempt.task, attempt.node, took_s, runs=True)
    return list(slow.values())


def _span(stage: int, task: int, attempt: TaskAttempt, records: int = 0, *, is_retry: bool) -> Span:
    is_bad = attempt.state in BAD
    return Span(
        attempt.node,
        attempt.since,
        attempt.until,
        stage,
        task,
        attempt.state,
        bad=int(is_bad),
        reason=attempt.reason if is_bad else "",
        backup=attempt.backup,
        retry=is_retry and not attempt.backup,
        timing=attempt.timing,
        records=records if attempt.state is AttemptState.DONE else 0,
    )
