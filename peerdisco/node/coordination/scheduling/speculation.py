"""`Speculator`: duplicates attempts that are much slower than usual (speculative execution).

Settings, options and messages call a speculative attempt a *backup*, as the MapReduce paper does.

An attempt is *overdue* when it has run much longer than the median of its stage, scaled by the size
of its input. A task whose newest attempt is overdue receives a speculative attempt on another node.
A further one follows after twice that time, because both workers may hang. A node runs two attempts
of a task only if every node already runs one, and they are extremely slow.

Attempts are checked oldest first, stopping at the first that is too young. If many are running, one
search serves all choices for a while. This module is pure.
"""

import math
from bisect import insort
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from itertools import islice, takewhile

from peerdisco.messages import Resources
from peerdisco.node.coordination.scheduling.config import SchedulerConfig
from peerdisco.node.coordination.scheduling.decisions import Choice
from peerdisco.node.coordination.scheduling.locality import Locality
from peerdisco.node.coordination.scheduling.placement import Placement
from peerdisco.node.coordination.scheduling.retries import may_have_bad_row
from peerdisco.node.coordination.state.dependencies import is_task_ready
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_inputs import list_inputs
from peerdisco.node.coordination.state.tasks import Attempt, JobTask, TaskKey
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.resources import resources_of

SEARCH_LASTS_S = 0.001
"""How long a search for overdue attempts is reused, per running attempt, to bound its cost."""
SAMPLES_MAX = 1000
"""The number of samples kept for a stage's median. Beyond it, every second sample is dropped."""


def can_speculate(state: JobState, stage: int) -> bool:
    """Return True if slow attempts of a stage may be duplicated."""
    spec = state.submitted_spec
    if spec.stages[stage].calls:
        return False
    if spec.options.backups is not None:
        return spec.options.backups
    return state.items is None and not resources_of(spec, stage).gpus


class _Median:
    """An approximate median in bounded memory."""

    def __init__(self) -> None:
        self._samples: list[float] = []

    def add(self, sample: float) -> None:
        insort(self._samples, sample)
        if len(self._samples) > SAMPLES_MAX:
            del self._samples[::2]

    @property
    def value(self) -> float:
        """The median, or 0 if there are no samples."""
        return self._samples[len(self._samples) // 2] if self._samples else 0.0


class Speculator:
    """Times the attempts of one job, and chooses the tasks that receive a speculative attempt."""

    def __init__(self, config: SchedulerConfig, placement: Placement, locality: Locality) -> None:
        self._config = config
        self._placement = placement
        self._locality = locality
        self._started_at: dict[int, float] = {}
        """When each attempt had all its inputs, oldest first. Ended attempts may linger here."""
        self._overdue: deque[int] = deque()
        """The attempts that were overdue at the latest search, the most overdue first."""
        self._next_search_at = -math.inf
        self._durations: dict[int, _Median] = {}
        """The durations of each stage's successful attempts."""
        self._bytes_read: dict[int, _Median] = {}
        """How many bytes each stage's successful attempts have read."""
        self._records_read: dict[int, _Median] = {}
        """How many records each stage's successful attempts have read of the job's inputs."""
        self._progress: dict[str, Mapping[int, int]] = {}
        """For each node, how many records its running attempts have read so far."""

    # Measuring.

    def start_timing(self, attempt: int, now: float) -> None:
        """Start measuring how long an attempt runs, in order to detect whether it is slow."""
        self._started_at[attempt] = now

    def start_timing_stage(self, state: JobState, stage: int, now: float) -> None:
        """Start timing a stage's running attempts, now that all their inputs are available."""
        for number, attempt in state.attempts.items():
            if attempt.stage == stage:
                self._started_at.setdefault(number, now)

    def stop_timing(self, attempt: int) -> None:
        """Forget an attempt that has ended without success."""
        self._started_at.pop(attempt, None)

    def on_progress(self, node: str, records_read: Mapping[int, int]) -> None:
        """Record how many records each running attempt of a node has read."""
        self._progress[node] = records_read

    def on_success(
        self, attempt: int, stage: int, now: float, bytes_read: int | None, records_read: int
    ) -> None:
        """Add a successful attempt to the medians of its stage.

        `bytes_read` is None if the attempt only restored stored outputs, and must not affect the
        medians. `records_read` counts only the records that it read from the job's inputs.
        """
        started_at = self._started_at.pop(attempt, None)
        if started_at is None or bytes_read is None:
            return
        self._durations.setdefault(stage, _Median()).add(now - started_at)
        self._bytes_read.setdefault(stage, _Median()).add(bytes_read)
        if records_read:
            self._records_read.setdefault(stage, _Median()).add(records_read)

    def has_measured(self, stage: int) -> bool:
        """Return True if the duration of a successful attempt of the stage is known."""
        return stage in self._durations

    # Choosing.

    def compute_earliest_due(self, state: JobState) -> float | None:
        """Return the earliest time at which any attempt may be overdue, or None for never."""
        for number, started_at in self._started_at.items():
            if number in state.attempts:
                due = started_at + self._compute_lowest_threshold(state)
                return due if due < math.inf else None
        return None

    def choose(
        self,
        state: JobState,
        node: str,
        eligible_nodes: Collection[str],
        now: float,
        need: Resources | None = None,
    ) -> Choice:
        """Choose a slow task for `node` to run speculatively.

        Among the tasks that the node may duplicate, this picks the one whose newest attempt is most
        overdue.
        """
        if not state.attempts:
            return Choice()
        threshold_s = self._compute_lowest_threshold(state)
        if threshold_s == math.inf:
            return Choice()
        if len(self._started_at) > self._config.scan_max:
            return self._choose_among_many(state, node, eligible_nodes, now, need)
        best: TaskKey | None = None
        best_due = now
        due_times = []
        ended = []
        for number, started_at in self._started_at.items():
            attempt = state.attempts.get(number)
            if attempt is None:
                ended.append(number)
                continue
            earliest_due = started_at + threshold_s
            if earliest_due > now or (best is not None and earliest_due >= best_due):
                due_times.append(earliest_due)  # No later attempt can be due before this.
                break
            if not self._placement.admits(attempt.stage, node, need):
                continue
            due = self._compute_due(state, number, node, eligible_nodes)
            if now < due < math.inf:
                due_times.append(due)
            elif due <= now and (best is None or due < best_due):
                best = attempt.task_key
                best_due = due
        for number in ended:
            del self._started_at[number]
        if best is not None:
            return Choice(best, is_speculative=True)
        return Choice(again_at=min(due_times, default=None))

    def _choose_among_many(
        self,
        state: JobState,
        node: str,
        eligible_nodes: Collection[str],
        now: float,
        need: Resources | None,
    ) -> Choice:
        """Choose a task to duplicate from a cached list of overdue attempts.

        The list is rebuilt when it expires.
        """
        if now >= self._next_search_at:
            self._search_overdue(state, now)
        while self._overdue and self._compute_due(state, self._overdue[0]) > now:
            self._overdue.popleft()
        for number in islice(self._overdue, self._config.scan_max):
            if self._compute_due(state, number, node, eligible_nodes) <= now:
                attempt = state.attempts[number]
                if self._placement.admits(attempt.stage, node, need):
                    return Choice(attempt.task_key, is_speculative=True)
        return Choice(again_at=self._next_search_at)

    def _search_overdue(self, state: JobState, now: float) -> None:
        self._started_at = {
            number: at for number, at in self._started_at.items() if number in state.attempts
        }
        latest_start = now - self._compute_lowest_threshold(state)
        old = takewhile(lambda number: self._started_at[number] <= latest_start, self._started_at)
        by_due = sorted((self._compute_due(state, number), number) for number in old)
        self._overdue = deque(number for due, number in by_due if due <= now)
        self._next_search_at = now + SEARCH_LASTS_S * len(self._started_at)

    def _compute_due(
        self, state: JobState, number: int, node: str = "", eligible_nodes: Collection[str] = ()
    ) -> float:
        """Return when `node` may duplicate the attempt `number`, or infinity if it may not.

        Without `node`, the result applies to a node that has never run the task.
        """
        attempt = state.attempts.get(number)
        if attempt is None or number not in self._started_at:
            return math.inf
        task = state.task(attempt.task_key)
        # Only a task's newest attempt counts, so that each copy has time before the next starts.
        if number != task.running[-1] or len(task.running) >= self._config.copies_max:
            return math.inf
        # A copy on a node that cannot prove the row bad would only use up the task's retries.
        if not can_speculate(state, attempt.stage) or may_have_bad_row(state, task):
            return math.inf
        running_on = [state.attempts[other].node for other in task.running]
        stage_nodes = self._placement.get_nodes(attempt.stage, eligible_nodes)
        if _has_better_node(task, node, running_on, stage_nodes):
            return math.inf
        # Some inputs may have been lost since the attempt began. A copy would read only the rest.
        if not is_task_ready(state, attempt.task_key):
            return math.inf
        scale, lag_s = self._estimate_relative_size(state, number, attempt)
        threshold_s = self._compute_threshold(
            attempt.stage, is_on_all_nodes=node in running_on, scale=scale, lag_s=lag_s
        )
        return self._started_at[number] + threshold_s * 2.0 ** (len(task.running) - 1)

    def _estimate_relative_size(
        self, state: JobState, number: int, attempt: Attempt
    ) -> tuple[float, float]:
        """Return an attempt's input size as a multiple of its stage's median, but at least 1.

        The second value is the number of seconds by which that measurement may lag behind.
        """
        stage = attempt.stage
        if state.reads_job_inputs(attempt.task_key):
            if stage not in self._records_read:
                return 1.0, 0.0
            # The size of a job's input is unknown, so use the records read so far as a lower bound.
            records = self._progress.get(attempt.node, {}).get(number, 0)
            return max(1.0, records / self._records_read[stage].value), self._config.backup_lag_s
        median = self._bytes_read[stage].value if stage in self._bytes_read else 0.0
        if not median:
            return 1.0, 0.0
        return max(1.0, self._measure_input(state, attempt.task_key) / median), 0.0

    def _measure_input(self, state: JobState, key: TaskKey) -> int:
        """Return how many bytes of the previous stage's outputs a task reads."""
        stage = key[0]
        task = state.task(key)
        if state.reads_bundles(stage):
            size, _ = state.stages[stage - 1].sums.between(*task.label_range)
            return size // task.share[1]
        if state.grouping(stage) is Grouping.GROUP_LABEL:
            return sum(self._locality.get_bytes_by_node(state, stage - 1, task.label).values())
        return sum(task_input.size for task_input in list_inputs(state, key))

    def _compute_lowest_threshold(self, state: JobState) -> float:
        """Return the shortest running time after which any of the job's attempts counts as slow."""
        thresholds = (
            self._compute_threshold(stage, is_on_all_nodes=False)
            for stage in range(len(state.stages))
            if can_speculate(state, stage)
        )
        return min(thresholds, default=math.inf)

    def _compute_threshold(
        self, stage: int, *, is_on_all_nodes: bool, scale: float = 1.0, lag_s: float = 0.0
    ) -> float:
        """Return how many seconds an attempt of the stage may run before it counts as slow.

        `is_on_all_nodes` is True if every node already runs the task. A duplicate would then
        compete with the original, so one is allowed only after other tasks of the stage have
        succeeded.

        `scale` is the attempt's input size relative to the stage's median. `lag_s` is how old that
        measurement may be.
        """
        config = self._config
        if stage not in self._durations:
            return math.inf if is_on_all_nodes else config.backup_blind_s
        expected_s = self._durations[stage].value * scale
        if is_on_all_nodes:
            return max(config.backup_blind_s, config.hung_factor * expected_s)
        return max(config.backup_after_s, config.backup_factor * expected_s + lag_s)


def _has_better_node(
    task: JobTask, node: str, running_on: Sequence[str], stage_nodes: Collection[str]
) -> bool:
    """Return True if a speculative attempt should go to another node than `node`.

    A node is a poor choice if it already runs the task or has failed it. The result is True if
    `node` is a poor choice and some other node is not.
    """
    unused_nodes = (other for other in stage_nodes if other not in running_on)
    if node in running_on:
        return next(unused_nodes, None) is not None
    return node in task.failed_on and any(other not in task.failed_on for other in unused_nodes)
