"""Finds a job's bottleneck in its statistics, and suggests a remedy in one sentence.

Each rule estimates how much wall time one possible cause has cost. A wrong diagnosis is worse than
none, so a cause is reported only if it cost a lot, and clearly more than any other.

This module is pure.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import reduce
from operator import attrgetter
from statistics import median
from typing import NamedTuple

from peerdisco.node.coordination.details.messages import JobStatistics, Span
from peerdisco.node.coordination.state.status_messages import AttemptState
from peerdisco.spec.reports.timing import MICROSECONDS, Timing
from peerdisco.spec.shuffle.sampling import STAGE_NAMES
from peerdisco.spec.writing.written_output import COMMIT
from peerdisco_common.grouping import group_pairs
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
QUERY_ADVICE = "look for the slowest step in the query's plan"


class Finding(NamedTuple):
    """A possible bottleneck, with the estimated wall time that it cost and a text for the user."""

    cause: Cause
    lost_s: float
    text: str


def diagnose(statistics: JobStatistics, name_of: Callable[[str], str] = str) -> Finding | None:
    """Return the job's bottleneck, or None if there is no clear one."""
    # The statistics from an earlier release lack the submission time.
    if statistics.submitted_at is None:
        return None
    took_s = statistics.at - statistics.submitted_at
    stages = _list_stages(statistics)
    findings = [
        _check_environment(statistics, took_s),
        _check_slots(statistics, took_s),
        _check_imports(stages, took_s),
    ]
    for stage in stages:
        heavy_key = stage.check_heavy_key()
        if heavy_key is not None:
            findings.append(heavy_key)
        else:
            slow_node = stage.check_slow_node(name_of)
            idle_slots = stage.check_few_tasks() or (None if slow_node else stage.check_long_task())
            findings += filter(None, (idle_slots, slow_node))
    costs = {
        cause: sum(finding.lost_s for finding in findings if finding.cause is cause)
        for cause in Cause
    }
    top, second, *_ = sorted(costs, key=costs.__getitem__, reverse=True)
    fraction_min = NODE_SHARE_MIN if top is Cause.SLOW_NODE else LOST_SHARE_MIN
    if costs[top] < max(LOST_S_MIN, fraction_min * took_s, LEAD * costs[second]):
        return None
    return max((finding for finding in findings if finding.cause is top), key=attrgetter("lost_s"))


def describe_longest_wait(statistics: JobStatistics) -> str:
    """Describe how long each GPU stage has waited for its input, if the job has such stages.

    Otherwise, describe the stage that lost the most time waiting for something external, or return
    "" if no stage lost a significant part of the job's time that way.
    """
    if statistics.submitted_at is None:
        return ""
    stages = _list_stages(statistics)
    if gpu_waits := [text for stage in stages if (text := stage.describe_gpu_wait())]:
        return " ".join(gpu_waits)
    lost_s, text = max((stage.measure_waiting() for stage in stages), default=(0.0, ""))
    took_s = statistics.at - statistics.submitted_at
    return text if lost_s >= max(LOST_S_MIN, LOST_SHARE_MIN * took_s) else ""


def _list_stages(statistics: JobStatistics) -> list[_StageAnalysis]:
    numbers = dict.fromkeys(span.stage for span in statistics.spans)
    return [_StageAnalysis(statistics, number) for number in numbers]


def _check_environment(statistics: JobStatistics, took_s: float) -> Finding:
    # A build only delays the job until its first attempt starts.
    first_start = min((span.since for span in statistics.spans), default=statistics.at)
    lost_s = measure_union(
        (since, min(until or first_start, first_start)) for _, since, until in statistics.builds
    )
    text = (
        f"The job waited {duration(lost_s)} of its {duration(took_s)} for nodes to build its "
        "environment; they keep it, so the next job with the same packages starts at once."
    )
    return Finding(Cause.ENVIRONMENT, lost_s, text)


def _check_slots(statistics: JobStatistics, took_s: float) -> Finding:
    lost_s = min(statistics.held_s, took_s)
    text = (
        f"Other jobs held the slots, which cost about {duration(lost_s)} of this job's "
        f"{duration(took_s)}: add nodes, limit the others with `max_cores`, or give them shorter "
        "tasks, since even a higher `priority` waits for running tasks to end."
    )
    return Finding(Cause.NO_SLOTS, lost_s, text)


def _check_imports(stages: Sequence[_StageAnalysis], took_s: float) -> Finding:
    lost_s = sum(stage.measure_slow_loading() for stage in stages)
    text = (
        f"Imports and loading took about {duration(lost_s)} of the job's {duration(took_s)}: "
        "import only what the functions need, or give each job and each task more work."
    )
    return Finding(Cause.IMPORTS, lost_s, text)


class _StageAnalysis:
    """Looks for bottlenecks in one stage of a job. The stage must have attempts."""

    def __init__(self, statistics: JobStatistics, number: int) -> None:
        self._statistics = statistics
        self._number = number
        self._stage = statistics.stages[number]
        self._spans = [span for span in statistics.spans if span.stage == number]
        self._good_spans = [span for span in self._spans if not span.bad]
        self._busy_s = sum(self._get_end(span) - span.since for span in self._spans)
        self._wall_s = measure_union((span.since, self._get_end(span)) for span in self._spans)

    def measure_slow_loading(self) -> float:
        """Estimate the wall time that unusually slow imports and loading have cost."""
        slow = (
            span for span in self._good_spans if _loading_s(span) >= LOADING_S_MIN * span.attempts
        )
        return self._to_wall_time(sum(map(_loading_s, slow)))

    def describe_gpu_wait(self) -> str:
        """Say how long the stage's processes have held a GPU without a batch to work on."""
        spent = reduce(Timing.plus, (span.timing for span in self._spans), Timing())
        if not spent.gpu_idle:
            return ""
        return (
            f"On the GPU, stage {self._stage.name} waited "
            f"{duration((spent.gpu_idle + spent.fetching) / MICROSECONDS)} for its input, and ran "
            f"its functions for {duration(spent.functions / MICROSECONDS)}."
        )

    def measure_waiting(self) -> tuple[float, str]:
        """Estimate the time that a stage has lost by waiting instead of computing.

        Returns the seconds and a description, but only if most finished tasks waited. Running tasks
        are ignored, because their CPU time is not known yet. Discarded attempts are ignored, as in
        the stage's totals, which users see beside the description.
        """
        waiting_attempts = 0
        other_attempts = 0
        elapsed_us = 0
        cpu_us = 0
        for span in self._good_spans:
            if span.state is not AttemptState.DONE or not span.timing:
                continue
            # Only the first stage fetches from outside. Later stages fetch from the job's own
            # tasks.
            span_us = span.timing.functions + (span.timing.fetching if self._number == 0 else 0)
            if 0 < span.timing.cpu < CPU_SHARE_MAX * span_us:
                waiting_attempts += span.attempts
            else:
                other_attempts += span.attempts
            elapsed_us += span_us
            cpu_us += span.timing.cpu
        is_waiting = waiting_attempts > other_attempts and cpu_us < CPU_SHARE_MAX * elapsed_us
        if not is_waiting or self._stage.name == COMMIT:
            return 0.0, ""
        text = (
            f"The tasks of stage {self._stage.name} mostly wait for something outside, such as a "
            f"server, a disk or a GPU: they used {duration(cpu_us / MICROSECONDS)} of CPU in "
            f"{duration(elapsed_us / MICROSECONDS)}. While they run, `peerdisco job stack` shows "
            "where they wait."
        )
        return self._to_wall_time((elapsed_us - cpu_us) / MICROSECONDS), text

    def check_few_tasks(self) -> Finding | None:
        """Report a bottleneck if the stage has at most half as many tasks as could run at once."""
        stage = self._stage
        is_indivisible = stage.name in (COMMIT, *STAGE_NAMES) or stage.heavy_share > 1 / 2
        if is_indivisible or stage.is_growing or not 0 < 2 * stage.tasks <= stage.room:
            return None
        *others, longest = sorted(self._good_spans or self._spans, key=self._per_attempt_s)
        paces = [
            self._per_record_s(span) for span in others if span.task != longest.task and span.until
        ]
        if paces and self._per_record_s(longest) >= SLOWER * max(paces):
            # The task may be stuck on one record, and more tasks would not help with that.
            return None
        loaded = (
            span for span in self._good_spans if span.timing or self._work_s(span) >= UNREPORTED_S
        )
        lost_s = self._to_wall_time(sum(map(self._work_s, loaded))) * (1 - stage.tasks / stage.room)
        advice = "split its input into more files or chunks"
        if self._statistics.has_items:
            advice = "split the work into more items"
        elif stage.is_of_query:
            advice = QUERY_ADVICE
        elif self._number:
            advice = "give it more `partitions`"
        # Quote the same duration as the report of slot usage. Earlier releases did not record it.
        took_s = stage.elapsed_s or self._wall_s
        text = (
            f"Stage {stage.name} has only {plural(stage.tasks, 'task')} where {stage.room:,} could "
            f"run at once, and took {duration(took_s)}: {advice}."
        )
        return Finding(Cause.FEW_TASKS, lost_s, text)

    def check_long_task(self) -> Finding | None:
        """Report a bottleneck if one task of a query kept running while other slots were idle.

        This happens when the task ends long after all other tasks of its stage.
        """
        stage = self._stage
        if not (stage.is_of_query and stage.room > 1 and self._good_spans):
            return None
        last = max(self._good_spans, key=self._get_end)
        others = [span for span in self._spans if span.task != last.task]
        if not others or last.attempts > 1 or stage.name == COMMIT:
            return None
        alone_s = self._get_end(last) - max(last.since, *map(self._get_end, others))
        alone_s = min(alone_s, self._work_s(last))
        text = (
            f"Task {last.task} of stage {stage.name} ran alone for {duration(max(0.0, alone_s))} "
            f"where {stage.room:,} could run at once: {QUERY_ADVICE}."
        )
        return Finding(Cause.FEW_TASKS, max(0.0, alone_s) * (1 - 1 / stage.room), text)

    def check_heavy_key(self) -> Finding | None:
        """Report a bottleneck if one frequent key made its task much slower than all the others."""
        stage = self._stage
        spans = [span for span in self._good_spans if span.state is not AttemptState.STOPPED]
        if stage.heavy_share < KEY_SHARE_MIN or not spans:
            return None
        longest = max(spans, key=self._per_attempt_s)
        others = [span for span in spans if span.task != longest.task]
        # Check that the slowest task is the one with the key. The key's record count is only an
        # estimate, and a running task has not reported its records yet.
        large = [span for span in spans if 2 * span.records >= stage.heavy_records * span.attempts]
        has_the_key = large == ([longest] if longest.until else [])
        if not others or not has_the_key or longest.records > 2 * stage.heavy_records:
            return None
        longest_s = self._per_attempt_s(longest)
        if longest_s < SLOWER * max(map(self._per_attempt_s, others)):
            return None
        advice = "aggregate them in the stage before, as a combiner does, or split the key"
        if stage.is_of_query:
            advice = "filter out that key if you do not need it, or add a column to the key"
        text = (
            f"The key {stage.heavy_key} has about {stage.heavy_share:.0%} of the records, so "
            f"{stage.name} task {longest.task} alone took {duration(longest_s)}: {advice}."
        )
        alone_s = self._get_end(longest) - max(map(self._get_end, others))
        return Finding(Cause.HEAVY_KEY, max(0.0, alone_s), text)

    def check_slow_node(self, name_of: Callable[[str], str]) -> Finding | None:
        """Report a bottleneck if most tasks on one node are much slower than nearly all others."""
        done = [
            span for span in self._good_spans if span.state is AttemptState.DONE and span.timing
        ]
        paces = group_pairs((span.node, self._per_record_s(span)) for span in done)
        suspect = max(paces, key=lambda node: median(paces[node]), default="")
        suspect_spans = [span for span in done if span.node == suspect]
        other_spans = [span for span in done if span.node != suspect]
        if len(other_spans) < SAMPLES_MIN:
            return None
        # Tasks that all overlapped in time may simply be neighbours with difficult inputs.
        if max(span.since for span in suspect_spans) < min(span.until for span in suspect_spans):
            return None
        suspect_paces = sorted(paces[suspect])
        other_paces = sorted(map(self._per_record_s, other_spans))
        suspect_p25 = suspect_paces[len(suspect_paces) // 4]
        others_p90 = other_paces[len(other_paces) * 9 // 10]
        if suspect_p25 < SLOWER * others_p90 or median(other_paces) <= 0:
            return None
        # Small tasks look slow per record, so also compare whole durations. That does not work for
        # a map's batches, which are cut to take equal times.
        suspect_s = median(map(self._per_attempt_s, suspect_spans))
        others_s = median(map(self._per_attempt_s, other_spans))
        if suspect_s < SLOWER * others_s and not self._statistics.has_items:
            return None
        factor = median(suspect_paces) / median(other_paces)
        work_s = sum(self._work_s(span) for span in self._spans if span.node == suspect)
        text = (
            f"Node {name_of(suspect)} needs {factor:.0f} times as long as the others for the same "
            f"work in stage {self._stage.name}: look at its load and its disk, or pause it."
        )
        return Finding(Cause.SLOW_NODE, self._to_wall_time(work_s) * (1 - 1 / factor), text)

    def _to_wall_time(self, busy_s: float) -> float:
        """Estimate how much of the stage's wall time corresponds to `busy_s`.

        `busy_s` is a duration that is summed over attempts which ran in parallel.
        """
        return self._wall_s * min(1.0, busy_s / self._busy_s) if self._busy_s > 0 else 0.0

    def _get_end(self, span: Span) -> float:
        return span.until or self._statistics.at

    def _work_s(self, span: Span) -> float:
        """Return the total duration of the attempts in a timeline bar, without loading time."""
        # Prefer the measured time, because a merged span may contain gaps or parallel attempts.
        if span.timing and span.until:
            return span.timing.total / MICROSECONDS - _loading_s(span)
        return self._get_end(span) - span.since - _loading_s(span)

    def _per_attempt_s(self, span: Span) -> float:
        return self._work_s(span) / span.attempts

    def _per_record_s(self, span: Span) -> float:
        """Return the average seconds per record of the attempts in a timeline bar.

        If there are more attempts than records, the average is per attempt.
        """
        return self._work_s(span) / max(span.attempts, span.records)


def _loading_s(span: Span) -> float:
    return span.timing.loading / MICROSECONDS if span.timing else 0.0


def measure_union(intervals: Iterable[tuple[float, float]]) -> float:
    """Return the total length of the union of the intervals."""
    total = 0.0
    reached = 0.0
    for since, until in sorted(intervals):
        total += max(0.0, until - max(since, reached))
        reached = max(reached, until)
    return total
