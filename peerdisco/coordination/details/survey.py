"""A survey of all attempts of a job: the data of a timeline, and the slow tasks. Pure.

There may be 100,000 tasks. So it is made in steps, between which its caller yields, and has a
limited size: when a node ran too many attempts to show, consecutive ones are merged into one span.
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Sequence
from typing import NamedTuple

from peerdisco.coordination.details.messages import SlowTask, Span, StageSurvey, Survey
from peerdisco.coordination.details.tasks import running_attempt
from peerdisco.coordination.state.messages import AttemptState, TaskAttempt
from peerdisco.coordination.state.state import JobState
from peerdisco.coordination.state.tasks import Stage

STEP_TASKS = 1000
"""Tasks looked at in one step: a few milliseconds."""
SPANS_MAX = 3000
"""Spans of all nodes together, as long as no node has more than a few lanes of them."""
TASKS_MAX = 200_000
"""In a job with more tasks, only failed attempts, their retries and backups have spans."""
SLOWEST_MAX = 100
FAILED_MAX = 10_000
SLOW_SHOWN_MAX = 5

SLOW_FACTOR = 3.0
"""A slow task takes at least this multiple of its stage's median duration."""
SLOW_S = 2.0
"""A slow task also exceeds the median by at least this many seconds."""
KNOWN_MIN = 3
"""Minimum number of successful tasks in a stage before any counts as slow."""

BAD = (AttemptState.FAILED, AttemptState.LOST)
SEVERITY = (
    AttemptState.DONE,
    AttemptState.STOPPED,
    AttemptState.RUNNING,
    AttemptState.LOST,
    AttemptState.FAILED,
)
"""The states of attempts, the most severe last."""


class _Success(NamedTuple):
    """The attempt whose outputs count."""

    took_s: float
    task: int
    node: str
    bytes_in: int


class _StageSummary(NamedTuple):
    """The survey of a stage."""

    survey: StageSurvey
    slow: list[SlowTask]


def survey(state: JobState, now: float) -> Generator[None, None, Survey]:
    """Visit all tasks; returns the survey. `now` is wall time."""
    spans: dict[str, list[Span]] = {}
    stages: list[_StageSummary] = []
    opened = list(state.stages)  # it may change between two steps
    is_whole = sum(len(stage.tasks) for stage in opened) <= TASKS_MAX
    for number, stage in enumerate(opened):
        scan = _scan_stage(number, stage, spans, is_whole=is_whole)
        stages.append(_summarize_stage(state, number, now, *(yield from scan)))
    for number, attempt in state.attempts.items():
        if attempt.stage >= len(opened):
            continue
        key = attempt.stage, attempt.task
        is_retry = any(one.state in BAD for one in state.task(key).past)
        span = _span(*key, running_attempt(number, attempt), is_retry=is_retry)
        spans.setdefault(attempt.node, []).append(span)
    slow = [one for stage in stages for one in stage.slow]
    return Survey(
        at=now,
        stages=tuple(stage.survey for stage in stages),
        spans=(yield from _merged(spans, (state.ended_at or now) - state.submitted_at, now)),
        coordinators=tuple(state.coordinators),
        slow=tuple(heapq.nlargest(SLOW_SHOWN_MAX, slow, key=lambda one: one.took_s)),
    )


def _scan_stage(
    number: int, stage: Stage, spans: dict[str, list[Span]], *, is_whole: bool
) -> Generator[None, None, tuple[Stage, list[_Success], list[int]]]:
    """The successes of a stage and its tasks with failures; spans go to those of their nodes."""
    successes: list[_Success] = []
    failed: list[int] = []
    for task_number, task in enumerate(list(stage.tasks)):
        if task_number % STEP_TASKS == STEP_TASKS - 1:
            yield
        is_bad = False
        for attempt in task.past:
            span = _span(number, task_number, attempt, is_retry=is_bad)
            if is_whole or span.bad or span.retry or span.backup:
                spans.setdefault(attempt.node, []).append(span)
            is_bad = is_bad or attempt.state in BAD
            if attempt.state is AttemptState.DONE and not task.made_by:  # it tells nothing of work
                took_s = attempt.until - attempt.since
                successes.append(_Success(took_s, task_number, attempt.node, task.bytes_in))
        if is_bad:
            failed.append(task_number)
    yield
    return stage, successes, failed


def _summarize_stage(
    state: JobState,
    number: int,
    now: float,
    stage: Stage,
    successes: list[_Success],
    failed: list[int],
) -> _StageSummary:
    assert state.spec is not None
    median_s = _median([one.took_s for one in successes])
    slowest = heapq.nlargest(SLOWEST_MAX, successes)
    found = StageSurvey(
        state.spec.stages[number].name,
        stage.opened_at,
        len(stage.tasks),
        median_s,
        int(_median([one.bytes_in for one in successes])),
        tuple(dict.fromkeys(one.task for one in slowest)),
        tuple(failed[:FAILED_MAX]),
    )
    if len(successes) < KNOWN_MIN:
        return _StageSummary(found, [])
    limit = max(SLOW_FACTOR * median_s, median_s + SLOW_S)
    slow = [
        SlowTask(number, one.task, one.node, one.took_s, bytes_in=one.bytes_in)
        for one in slowest
        if one.took_s > limit
    ]
    return _StageSummary(found, slow + _slow_now(state, number, now, limit))


def _slow_now(state: JobState, stage: int, now: float, limit: float) -> list[SlowTask]:
    """Long-running tasks of a stage."""
    slow: dict[int, SlowTask] = {}
    for attempt in state.attempts.values():  # oldest first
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


def _span(stage: int, task: int, attempt: TaskAttempt, *, is_retry: bool) -> Span:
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
    )


def _median(values: Sequence[float]) -> float:
    return sorted(values)[len(values) // 2] if values else 0.0


def _merged(
    spans: dict[str, list[Span]], length: float, now: float
) -> Generator[None, None, tuple[Span, ...]]:
    """The spans of all nodes, merged to a number that can be shown."""
    lanes: list[list[Span]] = []
    for node in sorted(spans):
        lanes += _lanes(spans[node], now)
        yield
    if sum(map(len, lanes)) <= SPANS_MAX:
        return tuple(span for lane in lanes for span in lane)
    # Of two spans that follow each other in a lane, at least one is as long as this, or there is a
    # gap between them: so no lane has more than its share.
    shortest = 2 * length * len(lanes) / SPANS_MAX
    merged: list[Span] = []
    for lane in lanes:
        last: Span | None = None
        for span in lane:
            if last is None:
                last = span
            elif (span.until or now) - last.since <= shortest:
                last = _joined(last, span)
            else:
                merged.append(last)
                last = span
        if last is not None:
            merged.append(last)
        yield
    return tuple(merged)


def _lanes(spans: list[Span], now: float) -> list[list[Span]]:
    """The spans of a node, such that those in a lane follow each other."""
    lanes: list[list[Span]] = []
    free: list[tuple[float, int]] = []
    for span in sorted(spans, key=lambda span: span.since):
        if free and free[0][0] <= span.since:
            _, lane = heapq.heappop(free)
        else:
            lane = len(lanes)
            lanes.append([])
        lanes[lane].append(span)
        heapq.heappush(free, (span.until or now, lane))
    return lanes


def _joined(first: Span, second: Span) -> Span:
    return Span(
        first.node,
        first.since,
        second.until,
        first.stage,
        first.task,
        max(first.state, second.state, key=SEVERITY.index),
        first.attempts + second.attempts,
        first.bad + second.bad,
        first.reason or second.reason,
        first.backup or second.backup,
        first.retry or second.retry,
    )
