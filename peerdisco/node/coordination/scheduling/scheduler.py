"""Chooses the next task for a node with a free slot. Pure.

Nothing is planned ahead: a node with a free slot gets the best task of that moment, in this order:

1. a task whose inputs, or stored outputs, lie on the node, or on no node;
2. a task that has waited for a local node for `locality_delay_s`, or has none alive;
3. when no task is ready, a backup of an attempt that is much slower than its stage, given the size
   of its inputs; another one after twice that time, since both workers may hang. A node gets a
   second copy only when all nodes run one and these take extremely long;
4. a task of a concurrent stage that will wait for tasks before it.

Of a job that asks for resources a node gets only tasks of the stages that it fits, and only the
nodes that fit a stage count as other nodes for its tasks (`placement.py`).

A task that failed on a node goes to another one, if one is free before a deadline. Failures are
retried with growing pauses: short ones after those of a node, long ones after those of the user's
code, which may wait for a server. So are tasks whose inputs are unreachable, from the second time
on: else they would use up their retries within seconds. An attempt that was lost with its node is
repeated at once.

Tasks that never ran go before retries, except one: while no task succeeds, the first that failed is
retried as soon as it may be. So a large job whose tasks all fail ends as soon as a small one.

A choice must not walk through all tasks or attempts: there may be 100,000 of them, and hundreds of
nodes with free slots. Tasks that never ran are indexed by the nodes that hold their inputs
(`_Untried`), those that pause after a failure by the end of the pause, and attempts are checked
from the oldest on, until the first that is too young for a backup. Where many run, all choices
share one such search for a while.

All times are those of the leader's own clock, so a new leader starts without any. That costs a
little locality, never correctness.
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
"""Failures that may not happen on another node."""
SEARCH_LASTS_S = 0.001
"""How long a search for overdue attempts is reused, per running attempt, to bound its cost."""
DURATIONS_MAX = 1000
"""Samples kept for a median of a stage; when there are more, every second one is dropped."""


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
    """The task that a node gets.

    Attributes:
        backup: Whether the attempt is a second copy of a running one.
        again_at: Without a task, the time at which there may be one.
    """

    task: TaskKey | None = None
    backup: bool = False
    again_at: float | None = None


@dataclass(frozen=True, slots=True)
class _Wait:
    """The wait of a task for its next attempt, after `tries` attempts have ended.

    No node may have the task before `until`; `local` has the nodes with its inputs.
    """

    since: float
    until: float
    tries: int
    local: frozenset[str]


@dataclass(slots=True)
class _Untried:
    """Tasks of a stage that never ran, by where their inputs are.

    It is filled step by step, so that no choice has to locate all inputs of a stage. Tasks that
    have been assigned meanwhile are removed when they are found.

    Attributes:
        seen: How many tasks of the stage are in the index.
        near: For each node the tasks whose inputs it holds.
        anywhere: Tasks whose inputs are on no living node in particular.
        waiting: The tasks that wait for a local node, and since when.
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
        """The median; 0 without any samples."""
        return self._samples[len(self._samples) // 2] if self._samples else 0.0


class Scheduler:
    """Chooses tasks of one job. `locate` names the nodes that hold an input, without any I/O."""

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
        """For each stage the tasks that pause after a failure, as a heap by the end of the pause;
        some have been assigned meanwhile."""
        self._started: dict[int, float] = {}
        """When each attempt had all its inputs, oldest first; some of them have ended."""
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
        """For a stage and a label: how many bytes of its outputs each node holds."""
        self._probe: TaskKey | None = None
        """The failed task whose retries go before all other tasks."""

    def started(self, attempt: int, now: float) -> None:
        """Start the clock of an attempt that has all its inputs, or that a new leader found."""
        self._started[attempt] = now

    def progressed(self, node: str, records: Mapping[int, int]) -> None:
        """Note how many records each running attempt of a node has read."""
        self._progress[node] = records

    def ended(
        self, attempt: int, stage: int | None, now: float, size: int | None = 0, records: int = 0
    ) -> None:
        """Note an attempt's end; `stage` is given for a success, which counts for the medians.

        `size` is the bytes that it read; None if it only restored outputs, which does not count.
        `records` is how many it read of the job's inputs.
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
        """Note a failure that may hit all tasks; the first such task is retried before others."""
        if self._probe is None or state.task(self._probe).done:
            self._probe = key
        if key == self._probe and state.ready(key):
            self._wait(state, key, now)  # start the pause now, not at the next request of a node

    def inputs_complete(self, state: JobState, stage: int, now: float) -> None:
        """Start the clocks of a stage's attempts, now that all their inputs are there."""
        for number, attempt in state.attempts.items():
            if attempt.stage == stage:
                self._started.setdefault(number, now)

    def knows_pace(self, stage: int) -> bool:
        """Whether tasks of a stage have succeeded since this leader was elected."""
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
        """Choose the next task for a node that has a free slot, or resources for `need`.

        Changes only the times of waiting tasks.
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
        """Find a retry that goes first: the probe, or a batch, as results are read in order."""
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
        """Whether a task waits for a retry that this node may have now."""
        task = state.task(key)
        if task.done or task.running or not state.ready(key):
            return False
        return self._due(state, key, self._wait(state, key, now), node, alive) <= now

    def _choose_untried(
        self, state: JobState, stage: int, node: str, alive: Collection[str], now: float
    ) -> Choice:
        """Choose a task of a stage that never ran, if this node may have one."""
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
        """Index more tasks, up to a limit, until one suits this node."""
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
        task = state.task(key)
        tries = sum(task.failures.values()) + task.losses + task.starved
        wait = self._waits.get(key)
        if wait is None or wait.tries != tries:
            # Segments move when their producers run again, so a retry locates its inputs again.
            until = now + self._pause_after(task, is_reader=state.reads_job_inputs(key))
            wait = self._waits[key] = _Wait(now, until, tries, self._local(state, key))
        return wait

    def _local(self, state: JobState, key: TaskKey) -> frozenset[str]:
        """Nodes that hold at least half as many bytes of a task's inputs as the best one."""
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
        """How many bytes of each label each node holds, computed once for all tasks that read them.

        There may be a million outputs, and the leader's Raft heartbeats wait meanwhile. A task that
        reads all labels has label 0, which is distributed much like the others.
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
        """The time from which this node may have the task."""
        task, due, alive = state.task(key), wait.until, self.placement.nodes(key[0], alive)
        if node not in wait.local and any(other in wait.local for other in alive):
            due = max(due, wait.since + self._config.locality_delay_s)
        if node in task.failed_on and any(other not in task.failed_on for other in alive):
            machines = sum(task.failures.get(kind, 0) for kind in MACHINES)
            longest = self._config.retry_elsewhere_s * ELSEWHERE_FACTOR ** max(0, machines - 1)
            due = max(due, wait.since + min(longest, self._config.retry_elsewhere_max_s))
        return due

    def _pause_after(self, task: JobTask, *, is_reader: bool) -> float:
        """How long a task has to wait after its last attempt, whatever the node."""
        config, of_user = self._config, task.failures.get(ErrorKind.USER, 0)
        others = sum(task.failures.values()) - of_user
        starved_max_s = config.made_again_pause_max_s if is_reader else config.starved_pause_max_s
        return max(
            _growing(config.user_pause_s, 3.0, of_user, config.user_pause_max_s),
            _growing(config.retry_pause_s, 2.0, others, config.retry_pause_max_s),
            _growing(config.retry_pause_s, 2.0, task.starved - 1, starved_max_s),
        )

    def _pause(self, stage: int, idle: Idle, number: int, until: float) -> bool:
        """Set a task aside until its pause ends; return whether unscanned tasks move up."""
        if number not in idle.again:
            return False
        del idle.again[number]
        idle.pausing[number] = None
        heappush(self._pausing.setdefault(stage, []), (until, number))
        return len(idle.again) >= self._config.scan_max

    def _end_pauses(self, stage: int, idle: Idle, now: float) -> None:
        """Let nodes have the tasks whose pause is over."""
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
        """Choose a second copy of the task whose newest attempt is most overdue, if one is.

        Where the task failed, it runs again only when it runs or failed on all other nodes too.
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
        """Choose a backup from the latest search for overdue attempts, without searching again."""

        def due(number: int, node: str = "") -> float:
            """When a backup is due on a node; without one, on a node that is new to the task."""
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
        """The earliest time at which an attempt may get a backup; None while none may."""
        first = next((one for one in self._started.items() if one[0] in state.attempts), None)
        due = math.inf if first is None else first[1] + self._backup_age_min(state)
        return due if due < math.inf else None

    def _backup_due(
        self, state: JobState, number: int, attempt: Attempt, node: str, alive: Collection[str]
    ) -> float:
        """The time from which a node may run a backup of an attempt; infinity for never."""
        task = state.task((attempt.stage, attempt.task))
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
            return math.inf  # outputs were lost meanwhile, and a copy would read only the rest
        key, lag_s = (attempt.stage, attempt.task), 0.0
        if not state.reads_job_inputs(key):
            scale = self._relative_size(state, key)
        elif usual := self._records.get(attempt.stage):
            # The size of a job's input is unknown, but it is at least what has been read of it.
            read = self._progress.get(attempt.node, {}).get(number, 0)
            scale, lag_s = max(1.0, read / usual.value), self._config.backup_lag_s
        else:
            scale = 1.0
        age = self._backup_age(attempt.stage, everywhere=node in holders, scale=scale, lag_s=lag_s)
        return self._started[number] + age * 2.0 ** (len(task.running) - 1)

    def _relative_size(self, state: JobState, key: TaskKey) -> float:
        """How many times as much as the median of its stage a task reads, and at least 1."""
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
        """The least age at which an attempt of any stage gets a backup."""
        stages = filter(state.has_backups, range(len(state.stages)))
        return min((self._backup_age(one, everywhere=False) for one in stages), default=math.inf)

    def _backup_age(
        self, stage: int, *, everywhere: bool, scale: float = 1.0, lag_s: float = 0.0
    ) -> float:
        """The age at which an attempt of a stage gets a backup.

        `everywhere` says that all nodes run one already. A second copy on the same node would slow
        down a task that is simply long, so that needs a stage of which others have succeeded.
        `scale` is the size of the attempt's inputs in medians of the stage, as it was `lag_s` ago.
        """
        if stage not in self._durations:
            return math.inf if everywhere else self._config.backup_blind_s
        expected = self._durations[stage].value * scale
        if everywhere:
            return max(self._config.backup_blind_s, self._config.hung_factor * expected)
        return max(self._config.backup_after_s, self._config.backup_factor * expected + lag_s)


def _growing(first: float, factor: float, count: int, longest: float) -> float:
    """The pause after `count` failures."""
    return min(first * factor ** min(count - 1, 16), longest) if count > 0 else 0.0
