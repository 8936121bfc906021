"""`Scheduler`: chooses the next task for a node that has a free slot.

Nothing is planned in advance. The node receives the best task available, in this order:

1. A task whose inputs or stored outputs are on that node, or on no particular node.
2. A task that has waited `locality_delay_s` for a node that holds its inputs (delay scheduling), or
   that has no such node alive.
3. If no task is ready, a *backup*: a speculative copy of an attempt that is much slower than usual
   for its stage and input size. Another copy follows after twice that time, because both workers
   may hang. A node runs two copies only if every node already runs one and they are extremely slow.
4. A task of a concurrent stage, which will have to wait for the previous stage's outputs.

If the job requests resources, a node receives tasks only from the stages that it fits. Only nodes
that fit a stage are considered as alternatives for its tasks (`placement.py`).

A failed task is retried on a different node, if one becomes free before a deadline. Retries use
exponential backoff. The delays are short after a node's failure, and long after a failure in user
code, which may be waiting for a server to recover. A task whose inputs are unreachable also backs
off, starting with the second time, or it would use up its retries within seconds. An attempt that
was lost with its node is retried immediately.

Tasks that have never run take precedence over retries, with an exception called the *probe*: until
another task succeeds, the first task that failed is retried as soon as its backoff allows. A large
job whose tasks all fail therefore ends as quickly as a small one. Retries of item batches also go
first, because their results are read in order.

A choice must not scan all tasks or attempts, because there may be 100,000 of them and hundreds of
nodes with free slots. Tasks that have never run are indexed by the nodes that hold their inputs
(`_Untried`). Tasks in backoff are kept in a heap. Attempts are checked oldest first, stopping at
the first that is too young for a backup. If many are running, one search serves all choices for a
while.

All times come from the leader's own clock and are not replicated, so a new leader starts without
them. That costs a little locality, but never correctness. This module is pure.
"""

from __future__ import annotations

import math
from bisect import insort
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import islice, takewhile

from peerdisco.messages import ErrorKind, Grouping, Input, Resources
from peerdisco.node.coordination.scheduling.placement import Placement
from peerdisco.node.coordination.scheduling.reuse import Reusable
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import Attempt, Idle, JobTask, TaskKey

ELSEWHERE_FACTOR = 8
MACHINES = (ErrorKind.NODE, ErrorKind.WORKER_LOST)
"""The kinds of failure that may be specific to one node."""
SEARCH_LASTS_S = 0.001
"""How long a search for overdue attempts is reused, per running attempt, to bound its cost."""
DURATIONS_MAX = 1000
"""The number of samples kept for a stage's median. Beyond it, every second sample is dropped."""


@dataclass(frozen=True, slots=True)
class SchedulerConfig:
    """Times in seconds.

    Attributes:
        locality_delay_s: How long a task may wait for a node that has its inputs.
        retry_elsewhere_s: How long a failed task waits for a different node. The wait grows
            eightfold with each further failure on a node, so that one node with a full disk cannot
            fail a job while the other nodes are busy.
        retry_elsewhere_max_s: Longest wait of a failed task for another node.
        user_pause_s: Pause before the first retry after the user's code failed; it triples with
            each retry.
        user_pause_max_s: Longest pause before a retry of a failure of the user's code.
        retry_pause_s: The delay before retrying a task after a system failure, or after its inputs
            were unreachable twice. The delay doubles with each retry.
        retry_pause_max_s: The maximum retry delay after a system failure.
        starved_pause_max_s: The maximum retry delay after a task's inputs were unreachable. The
            delay is short, because inputs may be reachable only briefly while nodes keep failing.
        made_again_pause_max_s: The maximum retry delay while another job recomputes a task's lost
            inputs, which may take hours.
        backup_after_s: How long a task must have run before a speculative copy is started.
        backup_factor: A speculative copy is started once a task has run this many times the stage's
            median duration. The threshold is scaled up for larger inputs.
        backup_lag_s: Extra time before a speculative copy of a task that reads the job's inputs.
            The time allows for the delay with which heartbeats report the task's progress.
        backup_blind_s: How long a task must have run before a speculative copy is started, if the
            current coordinator has not yet seen any task of the stage finish.
        hung_factor: When a task is already running on every node, an attempt counts as hung after
            this many times the median duration, but not before `backup_blind_s`. The same node may
            then start another attempt.
        copies_max: How many attempts of a task may run at a time, including the first one.
        scan_max: The maximum number of tasks or attempts that one scheduling decision examines.
    """

    locality_delay_s: float = 0.2
    retry_elsewhere_s: float = 5.0
    retry_elsewhere_max_s: float = 3600.0
    user_pause_s: float = 1.0
    user_pause_max_s: float = 300.0
    retry_pause_s: float = 0.1
    retry_pause_max_s: float = 8.0
    starved_pause_max_s: float = 1.0
    made_again_pause_max_s: float = 60.0
    backup_after_s: float = 2.0
    backup_factor: float = 2.0
    backup_lag_s: float = 2.5
    backup_blind_s: float = 30.0
    hung_factor: float = 100.0
    copies_max: int = 4
    scan_max: int = 128


@dataclass(frozen=True, slots=True)
class Choice:
    """The result of choosing a task for a node.

    Attributes:
        task: The chosen task, or None if the node can have no task now.
        backup: Whether the new attempt is a speculative copy of a running attempt.
        again_at: If no task was chosen, the time at which one may become available.
    """

    task: TaskKey | None = None
    backup: bool = False
    again_at: float | None = None


@dataclass(frozen=True, slots=True)
class _Wait:
    """Describes a task's wait for its next attempt, after `tries` attempts have ended.

    No node may run the task before `until`. `local` contains the nodes that hold its inputs.
    """

    since: float
    until: float
    tries: int
    local: frozenset[str]


@dataclass(slots=True)
class _Untried:
    """An index of a stage's tasks that have never run, by the location of their inputs.

    The index is filled incrementally, so that no single choice has to locate all of a stage's
    inputs. Tasks that have since been assigned are removed lazily.

    Attributes:
        seen: How many of the stage's tasks have been examined.
        near: For each node, the tasks whose inputs it holds.
        anywhere: The tasks whose inputs are not on any particular live node.
        waiting: The tasks that are waiting for a local node, each with the start of its wait.
    """

    seen: int = 0
    near: dict[str, deque[int]] = field(default_factory=dict)
    anywhere: deque[int] = field(default_factory=deque)
    waiting: deque[tuple[int, float]] = field(default_factory=deque)


class _Median:
    """An approximate median in bounded memory."""

    def __init__(self) -> None:
        self._samples: list[float] = []

    def add(self, sample: float) -> None:
        insort(self._samples, sample)
        if len(self._samples) > DURATIONS_MAX:
            del self._samples[::2]

    @property
    def value(self) -> float:
        """The median, or 0 if there are no samples."""
        return self._samples[len(self._samples) // 2] if self._samples else 0.0


class Scheduler:
    """Chooses tasks for one job. `locate` returns the nodes that hold an input, without I/O."""

    def __init__(
        self,
        config: SchedulerConfig,
        locate: Callable[[Input], Sequence[str]],
        placement: Placement | None = None,
        reusable: Reusable | None = None,
    ) -> None:
        self.placement = placement or Placement()
        self._config = config
        self._locate = locate
        self._reusable = reusable
        self._untried: dict[int, _Untried] = {}
        self._waits: dict[TaskKey, _Wait] = {}
        self._pausing: dict[int, list[tuple[float, int]]] = {}
        """For each stage, a heap of the tasks in backoff, ordered by when the backoff ends. It may
        contain tasks that have since been assigned.
        """
        self._started: dict[int, float] = {}
        """When each attempt had all its inputs, oldest first. Ended attempts may linger here."""
        self._overdue: deque[int] = deque()
        """The attempts that were due for a backup at the latest search, the most overdue first."""
        self._search_at = -math.inf
        self._durations: dict[int, _Median] = {}
        """The durations of each stage's successful attempts."""
        self._sizes: dict[int, _Median] = {}
        """How many bytes each stage's successful attempts have read."""
        self._records: dict[int, _Median] = {}
        """How many records each stage's successful attempts have read of the job's inputs."""
        self._progress: dict[str, Mapping[int, int]] = {}
        """For each node, how many records its running attempts have read so far."""
        self._held: dict[int, dict[int, dict[str, int]]] = {}
        """For each stage and label, how many bytes of output each node holds."""
        self._probe: TaskKey | None = None
        """The failed task whose retries go before all other tasks."""

    def started(self, attempt: int, now: float) -> None:
        """Start timing an attempt that has all its inputs, or that a new leader has inherited."""
        self._started[attempt] = now

    def progressed(self, node: str, records: Mapping[int, int]) -> None:
        """Note how many records each running attempt of a node has read."""
        self._progress[node] = records

    def ended(
        self, attempt: int, stage: int | None, now: float, size: int | None = 0, records: int = 0
    ) -> None:
        """Record the end of an attempt, and update the stage's medians if it succeeded.

        Pass `stage` only for a success. `size` is the number of bytes read, or None if the attempt
        only restored stored outputs and must not affect the medians. `records` is the number of
        records that it read from the job's inputs.
        """
        began = self._started.pop(attempt, None)
        if began is not None and stage is not None and size is not None:
            self._durations.setdefault(stage, _Median()).add(now - began)
            self._sizes.setdefault(stage, _Median()).add(size)
            if records:
                self._records.setdefault(stage, _Median()).add(records)
        if stage is not None:
            self._held.pop(stage, None)
            self._probe = None

    def failed(self, state: JobState, key: TaskKey, now: float) -> None:
        """Record a failure that may affect every task. The first such task becomes the probe."""
        if self._probe is None or state.task(self._probe).done:
            self._probe = key
        if key == self._probe and state.ready(key):
            self._wait(state, key, now)  # start the pause now, not at the next request of a node

    def inputs_complete(self, state: JobState, stage: int, now: float) -> None:
        """Start timing a stage's running attempts, now that all their inputs are available."""
        for number, attempt in state.attempts.items():
            if attempt.stage == stage:
                self._started.setdefault(number, now)

    def knows_pace(self, stage: int) -> bool:
        """Return True if this scheduler has measured a successful attempt of the stage."""
        return stage in self._durations

    def choose(
        self,
        state: JobState,
        node: str,
        *,
        alive: Collection[str],
        now: float,
        need: Resources | None = None,
    ) -> Choice:
        """Choose the next task for a node that has a free slot, or free resources for `need`.

        This does not assign the task. It only updates indexes and waiting times, so it can also be
        called to find out whether a node would receive work.
        """
        reusable = self._reusable
        if state.is_at_limit or (reusable and (reusable.is_awaited or reusable.is_queued)):
            return Choice()
        admits = self.placement.admits
        if (first := self._due_first(state, node, alive, now)) and admits(first[0], node, need):
            return Choice(first)
        again: list[float] = []
        nothing_ready = True
        for stage in state.by_urgency():
            if not admits(stage, node, need):
                continue
            idle = state.idle[stage]
            self._end_pauses(stage, idle, now)
            if state.gains_inputs(stage):
                if not state.may_begin_early(stage):
                    continue
                # A task of this stage would only wait for inputs, so prefer a backup.
                backup = self.backup(state, node, alive, now, need)
                if backup.task is not None:
                    return backup
            waiting = iter(() if state.waits_for_all(stage) else idle)
            if idle and (state.has_all_inputs(stage) or state.may_begin_early(stage)):
                nothing_ready = False
                choice = self._choose_untried(state, stage, node, alive, now)
                if choice.task is not None:
                    return choice
                if choice.again_at is not None:
                    again.append(choice.again_at)
                waiting = iter(idle.again)
            fallback: TaskKey | None = None
            for number in tuple(islice(waiting, self._config.scan_max)):
                key = (stage, number)
                if not state.ready(key):
                    continue
                nothing_ready = False
                wait = self._wait(state, key, now)
                if wait.until > now:
                    if self._pause(stage, idle, number, wait.until):
                        again.append(now)
                    continue
                due = self._due(state, key, wait, node, alive)
                if due > now:
                    again.append(due)
                elif node in wait.local or not wait.local:
                    return Choice(key)
                elif fallback is None:
                    fallback = key
            if fallback is not None:
                return Choice(fallback)
            if pausing := self._pausing.get(stage):
                again.append(pausing[0][0])
        if nothing_ready and not state.ended:
            return self.backup(state, node, alive, now, need)
        return Choice(again_at=min(again, default=None))

    def _due_first(
        self, state: JobState, node: str, alive: Collection[str], now: float
    ) -> TaskKey | None:
        """Return a retry that takes precedence over new tasks: the probe, or a batch of items."""
        if self._probe is not None and self._is_due(state, self._probe, node, alive, now):
            return self._probe
        if state.items is None or not state.idle:
            return None
        self._end_pauses(0, state.idle[0], now)
        keys = ((0, number) for number in islice(state.idle[0].again, self._config.scan_max))
        return next((key for key in keys if self._is_due(state, key, node, alive, now)), None)

    def _is_due(
        self, state: JobState, key: TaskKey, node: str, alive: Collection[str], now: float
    ) -> bool:
        """Return True if the task is waiting for a retry that may start on this node now."""
        task = state.task(key)
        if task.done or task.running or not state.ready(key):
            return False
        return self._due(state, key, self._wait(state, key, now), node, alive) <= now

    def _choose_untried(
        self, state: JobState, stage: int, node: str, alive: Collection[str], now: float
    ) -> Choice:
        """Choose a task of the stage that has never run, preferring tasks local to `node`."""
        untried = state.idle[stage].untried
        index = self._untried.setdefault(stage, _Untried())
        for tasks in (index.near.get(node), index.anywhere):
            while tasks:
                if tasks[0] in untried:
                    return Choice((stage, tasks[0]))
                tasks.popleft()
        if (found := self._look_further(state, stage, node, alive, now)) is not None:
            return Choice((stage, found))
        while index.waiting:
            number, since = index.waiting[0]
            if number in untried:
                due = since + self._config.locality_delay_s
                return Choice((stage, number)) if due <= now else Choice(again_at=due)
            index.waiting.popleft()
        return Choice()

    def _look_further(
        self, state: JobState, stage: int, node: str, alive: Collection[str], now: float
    ) -> int | None:
        """Index up to `scan_max` more tasks, and return the first that suits this node, or None."""
        untried, index = state.idle[stage].untried, self._untried[stage]
        tasks, alive = len(state.stages[stage].tasks), self.placement.nodes(stage, alive)
        for number in range(index.seen, min(index.seen + self._config.scan_max, tasks)):
            index.seen = number + 1
            if number not in untried:
                continue
            local = [one for one in self._local(state, (stage, number)) if one in alive]
            for one in local:
                index.near.setdefault(one, deque()).append(number)
            if local:
                index.waiting.append((number, now))
            else:
                index.anywhere.append(number)
            if not local or node in local:
                return number
        return None

    def _wait(self, state: JobState, key: TaskKey, now: float) -> _Wait:
        """Return the task's current wait, starting a new one if another attempt has ended."""
        task = state.task(key)
        tries = sum(task.failures.values()) + task.losses + task.starved
        wait = self._waits.get(key)
        if wait is None or wait.tries != tries:
            # Segments move when their producers run again, so a retry locates its inputs again.
            until = now + self._pause_after(task, is_reader=state.reads_job_inputs(key))
            wait = self._waits[key] = _Wait(now, until, tries, self._local(state, key))
        return wait

    def _local(self, state: JobState, key: TaskKey) -> frozenset[str]:
        """Return the nodes that hold at least half as much of a task's input as the best node."""
        stage, task = key[0], state.task(key)
        if self._reusable is not None and (nodes := self._reusable.nodes(key)) is not None:
            return frozenset(nodes)
        if state.reads_job_inputs(key):
            weights: dict[str, int] = {}
            for item in state.inputs_of(key):
                for node in self._locate(item):
                    weights[node] = weights.get(node, 0) + max(1, item.size)
        elif task.node:  # its inputs were grouped by node
            return frozenset((state.task((stage - 1, task.sources[0][0])).holder,))
        elif not state.has_all_inputs(stage) or state.reads_bundles(stage):
            return frozenset()  # the inputs are on all nodes, or most are still to come
        else:
            weights = self._holders(state, stage - 1).get(task.label, {})
        best = max(weights.values(), default=0)
        return frozenset(node for node, weight in weights.items() if 2 * weight >= best)

    def _holders(self, state: JobState, stage: int) -> dict[int, dict[str, int]]:
        """Return how many bytes of a stage's outputs each node holds, for each label.

        The result is cached, because there may be a million outputs and scanning them delays the
        leader's Raft heartbeats. A task that reads all labels uses label 0, whose distribution is
        much like that of the others.
        """
        held = self._held.get(stage)
        if held is None:
            held = self._held[stage] = {}
            for task in state.stages[stage].tasks:
                for output in task.outputs:
                    weights = held.setdefault(output.label, {})
                    weights[task.holder] = weights.get(task.holder, 0) + (output.size or 1)
        return held

    def _due(
        self, state: JobState, key: TaskKey, wait: _Wait, node: str, alive: Collection[str]
    ) -> float:
        """Return the earliest time at which this node may run the task."""
        task, due, alive = state.task(key), wait.until, self.placement.nodes(key[0], alive)
        if node not in wait.local and any(other in wait.local for other in alive):
            due = max(due, wait.since + self._config.locality_delay_s)
        if node in task.failed_on and any(other not in task.failed_on for other in alive):
            # Wait longer for another node after each failure of a machine. Otherwise a broken node,
            # which is always free, could use up the task's retries while the healthy nodes are
            # busy.
            machines = sum(task.failures.get(kind, 0) for kind in MACHINES)
            longest = self._config.retry_elsewhere_s * ELSEWHERE_FACTOR ** max(0, machines - 1)
            due = max(due, wait.since + min(longest, self._config.retry_elsewhere_max_s))
        return due

    def _pause_after(self, task: JobTask, *, is_reader: bool) -> float:
        """Return the task's backoff after its last attempt, which applies on every node."""
        config, of_user = self._config, task.failures.get(ErrorKind.USER, 0)
        others = sum(task.failures.values()) - of_user
        starved_max_s = config.made_again_pause_max_s if is_reader else config.starved_pause_max_s
        return max(
            _growing(config.user_pause_s, 3.0, of_user, config.user_pause_max_s),
            _growing(config.retry_pause_s, 2.0, others, config.retry_pause_max_s),
            _growing(config.retry_pause_s, 2.0, task.starved - 1, starved_max_s),
        )

    def _pause(self, stage: int, idle: Idle, number: int, until: float) -> bool:
        """Set a task aside until its backoff ends, so that later scans skip it.

        Returns True if this brings a task that was beyond `scan_max` into the scanned range.
        """
        if number not in idle.again:
            return False
        del idle.again[number]
        idle.pausing[number] = None
        heappush(self._pausing.setdefault(stage, []), (until, number))
        return len(idle.again) >= self._config.scan_max

    def _end_pauses(self, stage: int, idle: Idle, now: float) -> None:
        """Make the tasks whose backoff has ended available again."""
        pausing = self._pausing.get(stage)
        while pausing and pausing[0][0] <= now:
            _, number = heappop(pausing)
            if number in idle.pausing:
                del idle.pausing[number]
                idle.again[number] = None

    def backup(
        self,
        state: JobState,
        node: str,
        alive: Collection[str],
        now: float,
        need: Resources | None = None,
    ) -> Choice:
        """Choose a speculative copy of the task whose newest attempt is most overdue, if any.

        A node on which the task has failed is chosen only if every other node has also failed the
        task or is already running it.
        """
        if not state.attempts or (min_age := self._backup_age_min(state)) == math.inf:
            return Choice()
        if len(self._started) > self._config.scan_max:
            return self._backup_among_many(state, node, alive, now, need)
        oldest: TaskKey | None = None
        oldest_due, again = now, []
        ended = []
        for number, began in self._started.items():
            attempt = state.attempts.get(number)
            if attempt is None:
                ended.append(number)
                continue
            if began + min_age > now or (oldest is not None and began + min_age >= oldest_due):
                again.append(began + min_age)  # none that follows is due earlier
                break
            if not self.placement.admits(attempt.stage, node, need):
                continue
            fitting = self.placement.nodes(attempt.stage, alive)
            due = self._backup_due(state, number, attempt, node, fitting)
            if now < due < math.inf:
                again.append(due)
            elif due <= now and (oldest is None or due < oldest_due):
                oldest, oldest_due = (attempt.stage, attempt.task), due
        for number in ended:
            del self._started[number]
        if oldest is not None:
            return Choice(oldest, backup=True)
        return Choice(again_at=min(again, default=None))

    def _backup_among_many(
        self, state: JobState, node: str, alive: Collection[str], now: float, need: Resources | None
    ) -> Choice:
        """Choose a backup from a cached list of overdue attempts, refreshing it when it expires."""

        def due(number: int, node: str = "") -> float:
            """Return when a backup is due on `node`, or by default on a node new to the task."""
            if (attempt := state.attempts.get(number)) is None or number not in self._started:
                return math.inf
            fitting = self.placement.nodes(attempt.stage, alive) if node else ()
            return self._backup_due(state, number, attempt, node, fitting)

        if now >= self._search_at:
            self._started = {one: at for one, at in self._started.items() if one in state.attempts}
            begun_by = now - self._backup_age_min(state)
            old = takewhile(lambda number: self._started[number] <= begun_by, self._started)
            found = sorted((due(number), number) for number in old)
            self._overdue = deque(number for at, number in found if at <= now)
            self._search_at = now + SEARCH_LASTS_S * len(self._started)
        while self._overdue and due(self._overdue[0]) > now:
            self._overdue.popleft()
        for number in islice(self._overdue, self._config.scan_max):
            if due(number, node) <= now:
                attempt = state.attempts[number]
                if self.placement.admits(attempt.stage, node, need):
                    return Choice((attempt.stage, attempt.task), backup=True)
        return Choice(again_at=self._search_at)

    def backups_at(self, state: JobState) -> float | None:
        """Return the earliest time at which any attempt may need a backup, or None."""
        first = next((one for one in self._started.items() if one[0] in state.attempts), None)
        due = math.inf if first is None else first[1] + self._backup_age_min(state)
        return due if due < math.inf else None

    def _backup_due(
        self, state: JobState, number: int, attempt: Attempt, node: str, alive: Collection[str]
    ) -> float:
        """Return when this node may start a backup of an attempt, or infinity if it may not."""
        task = state.task((attempt.stage, attempt.task))
        # Only a task's newest attempt counts, so that each copy has time before the next starts.
        if number != task.running[-1] or len(task.running) >= self._config.copies_max:
            return math.inf
        if not state.has_backups(attempt.stage):
            return math.inf
        holders = [state.attempts[one].node for one in task.running]
        if node in holders and any(other not in holders for other in alive):
            return math.inf
        if node in task.failed_on and any(
            other not in task.failed_on and other not in holders for other in alive
        ):
            return math.inf
        if not state.ready((attempt.stage, attempt.task)):
            # Some inputs have been lost since the attempt began. A copy would read only the
            # remainder.
            return math.inf
        key, lag_s = (attempt.stage, attempt.task), 0.0
        if not state.reads_job_inputs(key):
            scale = self._relative_size(state, key)
        elif usual := self._records.get(attempt.stage):
            # The size of a job's input is unknown, so use the records read so far as a lower bound.
            read = self._progress.get(attempt.node, {}).get(number, 0)
            scale, lag_s = max(1.0, read / usual.value), self._config.backup_lag_s
        else:
            scale = 1.0
        age = self._backup_age(attempt.stage, everywhere=node in holders, scale=scale, lag_s=lag_s)
        return self._started[number] + age * 2.0 ** (len(task.running) - 1)

    def _relative_size(self, state: JobState, key: TaskKey) -> float:
        """Return a task's input size as a multiple of its stage's median, but at least 1."""
        stage, task = key[0], state.task(key)
        median = self._sizes[stage].value if stage in self._sizes else 0.0
        if not median:
            return 1.0
        assert state.spec is not None
        if state.reads_bundles(stage):
            size = state.stages[stage - 1].sums.between(*task.label_range)[0]
        elif state.spec.stages[stage].grouping is Grouping.GROUP_LABEL:
            size = sum(self._holders(state, stage - 1).get(task.label, {}).values())
        else:
            size = sum(one.size for one in state.inputs_of(key))
        return max(1.0, size / median)

    def _backup_age_min(self, state: JobState) -> float:
        """Return the lowest age at which an attempt of any stage can receive a backup."""
        stages = filter(state.has_backups, range(len(state.stages)))
        return min((self._backup_age(one, everywhere=False) for one in stages), default=math.inf)

    def _backup_age(
        self, stage: int, *, everywhere: bool, scale: float = 1.0, lag_s: float = 0.0
    ) -> float:
        """Return how long an attempt of the stage must have run before it receives a backup.

        `everywhere` means that every node already runs a copy. A second copy on the same node would
        slow down a task that is merely long, so it is allowed only once other tasks of the stage
        have succeeded. `scale` is the attempt's input size as a multiple of the stage's median,
        measured up to `lag_s` ago.
        """
        if stage not in self._durations:
            return math.inf if everywhere else self._config.backup_blind_s
        expected = self._durations[stage].value * scale
        if everywhere:
            return max(self._config.backup_blind_s, self._config.hung_factor * expected)
        return max(self._config.backup_after_s, self._config.backup_factor * expected + lag_s)


def _growing(first: float, factor: float, count: int, longest: float) -> float:
    """Return the exponential backoff after `count` failures, capped at `longest`."""
    return min(first * factor ** min(count - 1, 16), longest) if count > 0 else 0.0
