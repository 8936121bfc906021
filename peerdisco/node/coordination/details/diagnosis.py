"""Finds a job's bottleneck in its survey, and suggests a remedy in one sentence.

Each rule estimates how much wall time one possible cause has cost. A wrong diagnosis is worse than
none, so a cause is reported only if it cost a lot, and clearly more than any other.

This module is pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import attrgetter
from statistics import median
from typing import NamedTuple

from peerdisco.node.coordination.details.messages import JobSurvey, Span
from peerdisco.node.coordination.state.messages import AttemptState
from peerdisco.spec.sampling import STAGE_NAMES
from peerdisco.spec.timing import MICROSECONDS
from peerdisco.spec.written_output import COMMIT
from peerdisco_common.plural import plural
from peerdisco_common.rest.tasks import Cause
from peerdisco_common.units import span as duration

LOST_S_MIN = 3.0
LOST_SHARE_MIN = 1 / 3
"""The minimum cost of a reported cause, in seconds and as a fraction of the job's duration."""
NODE_SHARE_MIN = 0.15
"""The minimum fraction for a slow node. Even a useless node among four costs only a quarter."""
LEAD = 1.5
"""The top cause must have cost at least this many times as much as the second."""
LOADING_S_MIN = 0.5
"""An attempt that loads in less time than this has only the usual overhead."""
UNREPORTED_S = 30.0
"""For this long, a running attempt that has reported nothing may still be loading."""
KEY_SHARE_MIN = 0.05
SLOWER = 2.5
"""A task with a heavy key or on a slow node takes at least this many times as long as others."""
SAMPLES_MIN = 3
CPU_SHARE_MAX = 0.1
"""A task that uses the CPU for less than this fraction of its time counts as waiting.

A task on a machine that is merely busy still receives more than this.
"""


class Finding(NamedTuple):
    """A possible bottleneck, with the estimated wall time that it cost and a text for the user."""

    cause: Cause
    lost_s: float
    text: str


def diagnose(survey: JobSurvey, name_of: Callable[[str], str] = str) -> Finding | None:
    """Return the job's bottleneck, or None if there is no clear one."""
    # A survey from an earlier release lacks the submission time.
    if survey.submitted_at is None:
        return None
    took_s = survey.at - survey.submitted_at
    numbers = dict.fromkeys(span.stage for span in survey.spans)
    stages = [_Stage(survey, number) for number in numbers]
    found = [*_environment(survey, took_s), *_slots(survey, took_s), *_imports(stages, took_s)]
    for stage in stages:
        found += [*stage.heavy_key()] or [*stage.few_tasks(), *stage.slow_nodes(name_of)]
    costs = {cause: sum(one.lost_s for one in found if one.cause is cause) for cause in Cause}
    first, second, *_ = sorted(costs, key=costs.__getitem__, reverse=True)
    share = NODE_SHARE_MIN if first is Cause.SLOW_NODE else LOST_SHARE_MIN
    if costs[first] < max(LOST_S_MIN, share * took_s, LEAD * costs[second]):
        return None
    return max((one for one in found if one.cause is first), key=attrgetter("lost_s"))


def waiting(survey: JobSurvey) -> str:
    """Describe the stage that lost the most time waiting for something external.

    Returns "" if no stage lost a significant part of the job's time that way.
    """
    if survey.submitted_at is None:
        return ""
    numbers = dict.fromkeys(span.stage for span in survey.spans)
    lost_s, text = max((_Stage(survey, one).waiting() for one in numbers), default=(0.0, ""))
    took_s = survey.at - survey.submitted_at
    return text if lost_s >= max(LOST_S_MIN, LOST_SHARE_MIN * took_s) else ""


def _environment(survey: JobSurvey, took_s: float) -> Iterator[Finding]:
    began = min((span.since for span in survey.spans), default=survey.at)
    lost_s = _covered_s((since, min(until or began, began)) for _, since, until in survey.builds)
    text = (
        f"The job waited {duration(lost_s)} of its {duration(took_s)} for nodes to build its "
        "environment; they keep it, so the next job with the same packages starts at once."
    )
    yield Finding(Cause.ENVIRONMENT, lost_s, text)


def _slots(survey: JobSurvey, took_s: float) -> Iterator[Finding]:
    lost_s = min(survey.held_s, took_s)
    text = (
        f"Other jobs held the slots, which cost about {duration(lost_s)} of this job's "
        f"{duration(took_s)}: add nodes, limit the others with `max_cores`, or give them shorter "
        "tasks, since even a higher `priority` waits for running tasks to end."
    )
    yield Finding(Cause.NO_SLOTS, lost_s, text)


def _imports(stages: Sequence[_Stage], took_s: float) -> Iterator[Finding]:
    lost_s = sum(stage.loading_s() for stage in stages)
    text = (
        f"Imports and loading took about {duration(lost_s)} of the job's {duration(took_s)}: "
        "import only what the functions need, or give each job and each task more work."
    )
    yield Finding(Cause.IMPORTS, lost_s, text)


class _Stage:
    """Applies the diagnosis rules to one stage that has attempts."""

    def __init__(self, survey: JobSurvey, number: int) -> None:
        self._survey, self._number, self._stage = survey, number, survey.stages[number]
        self._all = [span for span in survey.spans if span.stage == number]
        self._spans = [span for span in self._all if not span.bad]
        self._busy_s = sum(self._end(span) - span.since for span in self._all)
        self._wall_s = _covered_s((span.since, self._end(span)) for span in self._all)

    def loading_s(self) -> float:
        """Estimate the wall time that unusually slow imports and loading have cost."""
        slow = (one for one in self._spans if _loading_s(one) >= LOADING_S_MIN * one.attempts)
        return self._as_wall_s(sum(map(_loading_s, slow)))

    def waiting(self) -> tuple[float, str]:
        """Return the wall time lost to waiting and a description, if most finished tasks waited.

        Running tasks are ignored, because the CPU time of their programs is not known yet.
        """
        done = [(one.attempts, one.timing) for one in self._spans if one.until and one.timing]
        attempts = waited = cpu = 0
        for count, timing in done:
            # Only the first stage fetches from outside. Later stages fetch from the job's own
            # tasks.
            spent = timing.functions + (0 if self._number else timing.fetching)
            attempts += count if 0 < timing.cpu < CPU_SHARE_MAX * spent else -count
            waited, cpu = waited + spent, cpu + timing.cpu
        if attempts <= 0 or cpu >= CPU_SHARE_MAX * waited or self._stage.name == COMMIT:
            return 0.0, ""
        text = (
            f"The tasks of stage {self._stage.name} mostly wait for something outside, such as a "
            f"server, a disk or a GPU: they used {duration(cpu / MICROSECONDS)} of CPU in "
            f"{duration(waited / MICROSECONDS)}. While they run, `peerdisco job stack` shows where."
        )
        return self._as_wall_s((waited - cpu) / MICROSECONDS), text

    def few_tasks(self) -> Iterator[Finding]:
        """Yield a finding if the stage has at most half as many tasks as could run at once."""
        stage = self._stage
        is_fixed = stage.name in (COMMIT, *STAGE_NAMES) or stage.heavy_share > 1 / 2
        if is_fixed or stage.is_growing or not 0 < 2 * stage.tasks <= stage.room:
            return
        *others, longest = sorted(self._spans or self._all, key=self._each_s)
        paces = [self._pace(one) for one in others if one.task != longest.task and one.until]
        if paces and self._pace(longest) >= SLOWER * max(paces):
            # The task may be stuck on one record, and more tasks would not help with that.
            return
        known = (one for one in self._spans if one.timing or self._work_s(one) >= UNREPORTED_S)
        lost_s = self._as_wall_s(sum(map(self._work_s, known))) * (1 - stage.tasks / stage.room)
        advice = "split its input into more files or chunks"
        if self._survey.has_items:
            advice = "split the work into more items"
        elif self._number:
            advice = "give it more `partitions`"
        text = (
            f"Stage {stage.name} has only {plural(stage.tasks, 'task')} where {stage.room:,} could "
            f"run at once, and took {duration(self._wall_s)}: {advice}."
        )
        yield Finding(Cause.FEW_TASKS, lost_s, text)

    def heavy_key(self) -> Iterator[Finding]:
        """Yield a finding if one frequent key made its task much slower than all the others."""
        stage = self._stage
        counting = [one for one in self._spans if one.state is not AttemptState.STOPPED]
        if stage.heavy_share < KEY_SHARE_MIN or not counting:
            return
        longest = max(counting, key=self._each_s)
        others = [one for one in counting if one.task != longest.task]
        # Check that the slowest task is the one with the key. The key's record count is only an
        # estimate, and a running task has not reported its records yet.
        having = [one for one in counting if 2 * one.records >= stage.heavy_records * one.attempts]
        is_its_task = having == ([longest] if longest.until else [])
        if not others or not is_its_task or longest.records > 2 * stage.heavy_records:
            return
        if self._each_s(longest) >= SLOWER * max(map(self._each_s, others)):
            text = (
                f"The key {stage.heavy_key} has about {stage.heavy_share:.0%} of the records, so "
                f"{stage.name} task {longest.task} alone took {duration(self._each_s(longest))}: "
                "aggregate them in the stage before, as a combiner does, or split the key."
            )
            alone_s = self._end(longest) - max(map(self._end, others))
            yield Finding(Cause.HEAVY_KEY, max(0.0, alone_s), text)

    def slow_nodes(self, name_of: Callable[[str], str]) -> Iterator[Finding]:
        """Yield the slowest node if most of its tasks are much slower than nearly all others."""
        done = [one for one in self._spans if one.state is AttemptState.DONE and one.timing]
        paces: dict[str, list[float]] = {}
        for span in done:
            paces.setdefault(span.node, []).append(self._pace(span))
        node = max(paces, key=lambda one: median(paces[one]), default="")
        own, rest = sorted(paces.pop(node, ())), sorted(p for some in paces.values() for p in some)
        here = [one for one in self._all if one.node == node]
        there = [one for one in done if one.node != node]
        ended = [one for one in done if one.node == node]
        # Tasks that all overlapped in time may simply be neighbours with difficult inputs.
        if len(rest) < SAMPLES_MIN or max(s.since for s in ended) < min(s.until for s in ended):
            return
        is_slower = own[len(own) // 4] >= SLOWER * rest[len(rest) * 9 // 10] and median(rest) > 0
        # Small tasks look slow per record, so also compare whole durations. That does not work for
        # a map's batches, which are cut to take equal times.
        is_longer = median(map(self._each_s, ended)) >= SLOWER * median(map(self._each_s, there))
        if is_slower and (is_longer or self._survey.has_items):
            factor = median(own) / median(rest)
            lost_s = self._as_wall_s(sum(map(self._work_s, here))) * (1 - 1 / factor)
            text = (
                f"Node {name_of(node)} needs {factor:.0f} times as long as the others for the same "
                f"work in stage {self._stage.name}: look at its load and its disk, or pause it."
            )
            yield Finding(Cause.SLOW_NODE, lost_s, text)

    def _as_wall_s(self, busy_s: float) -> float:
        """Convert time summed over parallel attempts into a part of the stage's wall time."""
        return self._wall_s * min(1.0, busy_s / self._busy_s) if self._busy_s > 0 else 0.0

    def _end(self, span: Span) -> float:
        return span.until or self._survey.at

    def _work_s(self, span: Span) -> float:
        """Return the total duration of a span's attempts, excluding their loading time."""
        # Prefer the measured time, because a merged span may contain gaps or parallel attempts.
        if span.timing and span.until:
            return span.timing.total / MICROSECONDS - _loading_s(span)
        return self._end(span) - span.since - _loading_s(span)

    def _each_s(self, span: Span) -> float:
        return self._work_s(span) / span.attempts

    def _pace(self, span: Span) -> float:
        """Return the seconds per record, or per attempt if attempts outnumber records."""
        return self._work_s(span) / max(span.attempts, span.records)


def _loading_s(span: Span) -> float:
    return span.timing.loading / MICROSECONDS if span.timing else 0.0


def _covered_s(intervals: Iterable[tuple[float, float]]) -> float:
    """Return the total length of the union of the intervals."""
    total = reached = 0.0
    for since, until in sorted(intervals):
        total += max(0.0, until - max(since, reached))
        reached = max(reached, until)
    return total
