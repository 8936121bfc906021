"""`Scheduler`: chooses the next task for a node that has a free slot.

Nothing is planned in advance. The node receives the best task available, in this order:

1. A task whose inputs or stored outputs are on that node, or on no particular node (`locality.py`).
2. A task that has waited `locality_delay_s` for a node that holds its inputs (delay scheduling), or
   that has no such node alive.
3. If no task is ready, a speculative attempt of a task that would be lost with a suspected node
   (`standbys.py`), or that is much slower than usual (`speculation.py`).
4. A task of a concurrent stage, which will have to wait for the previous stage's outputs.

Tasks that have never run take precedence over retries, with two exceptions (`retries.py`).
A stage whose outputs an overlapping stage is waiting for also runs its retries first, and
`pacing.py` may hold such stages back.

If the job requests resources, a node receives tasks only from the stages that it fits. Only nodes
that fit a stage are considered as alternatives for its tasks (`placement.py`).

A choice must not scan all tasks or attempts, because there may be 100,000 of them and hundreds of
nodes with free slots. Tasks that have never run are therefore indexed by the nodes that hold their
inputs (`_UntriedIndex`), and one choice examines at most `scan_max` other tasks of a stage.

All times come from the leader's own clock and are not replicated, so a new leader starts without
them. That costs a little locality, but never correctness. This module is pure.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice

import msgspec

from peerdisco.messages import Input, Resources
from peerdisco.node.coordination.scheduling.config import SchedulerConfig
from peerdisco.node.coordination.scheduling.decisions import Choice
from peerdisco.node.coordination.scheduling.locality import Locality
from peerdisco.node.coordination.scheduling.pacing import Pacing
from peerdisco.node.coordination.scheduling.placement import Placement
from peerdisco.node.coordination.scheduling.retries import RetryTimers
from peerdisco.node.coordination.scheduling.reuse import Reusable
from peerdisco.node.coordination.scheduling.speculation import Speculator
from peerdisco.node.coordination.scheduling.standbys import Standbys
from peerdisco.node.coordination.state.dependencies import (
    can_gain_inputs,
    can_start_early,
    is_stage_blocked,
    is_task_ready,
    order_stages_by_urgency,
)
from peerdisco.node.coordination.state.disks import Room
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.calls.call_limits import PAUSED_TASKS_FACTOR


class _UntriedIndex(msgspec.Struct):
    """An index of a stage's tasks that have never run, by the location of their inputs.

    The index is filled incrementally, so that no single choice has to locate all of a stage's
    inputs. Tasks that have since been assigned are removed lazily.

    Attributes:
        examined: How many of the stage's tasks have been examined.
        by_node: For each node, the tasks whose inputs it holds.
        anywhere: The tasks whose inputs are not on any particular live node.
        waiting: The tasks that are waiting for a local node, each with the start of its wait.
    """

    examined: int = 0
    by_node: dict[str, deque[int]] = msgspec.field(default_factory=dict)
    anywhere: deque[int] = msgspec.field(default_factory=deque)
    waiting: deque[tuple[int, float]] = msgspec.field(default_factory=deque)


class _Search(msgspec.Struct):
    """The arguments and intermediate results of one call of `Scheduler.choose`.

    Attributes:
        due_times: The times at which tasks that were passed over become available to the node.
        has_ready_task: True if some task could start, although perhaps not on this node or not yet.
    """

    state: JobState
    node: str
    eligible_nodes: Collection[str]
    now: float
    due_times: list[float] = msgspec.field(default_factory=list)
    has_ready_task: bool = False


class Scheduler:
    """Chooses tasks for one job. `locate` returns the nodes that hold an input, without I/O.

    Attributes:
        speculator: Times the running attempts, and chooses the slow ones to duplicate.
        standbys: Chooses the tasks to repeat because a node is suspected.
        retries: Decides when and where a task may run again.
    """

    def __init__(
        self,
        config: SchedulerConfig,
        locate: Callable[[Input], Sequence[str]],
        placement: Placement | None = None,
        reusable: Reusable | None = None,
        measure_room: Callable[[str], Room] = lambda _: Room.AMPLE,
    ) -> None:
        self._config = config
        self._reusable = reusable
        self._locality = Locality(locate, reusable)
        self._untried: dict[int, _UntriedIndex] = {}
        self.placement = placement or Placement()
        self.speculator = Speculator(config, self.placement, self._locality)
        self._pacing = Pacing(self.placement, measure_room, config.scan_max)
        self.standbys = Standbys(self.placement)
        self.retries = RetryTimers(config, self.placement, self._locality)

    def on_success(
        self,
        attempt: int,
        stage: int,
        now: float,
        bytes_read: int | None = 0,
        records_read: int = 0,
    ) -> None:
        """Record a successful attempt's duration and input size, for detecting slow attempts."""
        self.speculator.on_success(attempt, stage, now, bytes_read, records_read)
        self._locality.invalidate(stage)
        self.retries.clear_probe()

    def choose(
        self,
        state: JobState,
        node: str,
        *,
        eligible_nodes: Collection[str],
        now: float,
        need: Resources | None = None,
    ) -> Choice:
        """Choose the next task for a node that has a free slot, or free resources for `need`.

        This does not assign the task. It only updates indexes and waiting times, so it can also be
        called to find out whether a node would receive work.
        """
        reusable = self._reusable
        if _is_at_max_cores(state) or (reusable and (reusable.is_awaited or reusable.is_queued)):
            return Choice()
        limits = self._pacing.find_limits(state, node, eligible_nodes)
        urgent = self.retries.find_urgent(state, node, eligible_nodes, now)
        if (
            urgent is not None
            and urgent[0] not in limits
            and self.placement.admits(urgent[0], node, need)
        ):
            return Choice(urgent)
        search = _Search(state, node, eligible_nodes, now)
        for stage in order_stages_by_urgency(state):
            if not self.placement.admits(stage, node, need):
                continue
            self.retries.end_backoffs(stage, state.idle[stage], now)
            if can_gain_inputs(state, stage):
                if not can_start_early(state, stage):
                    continue
                # A task of this stage would only wait for inputs, so prefer a speculative attempt.
                speculative = self._choose_speculative(search, need)
                if speculative.task is not None:
                    return speculative
            if stage in limits:
                number = self._choose_among(search, stage, limits[stage])
            else:
                number = self._choose_in_stage(search, stage)
            if number is not None:
                return Choice((stage, number))
        if not search.has_ready_task and not state.ended:
            return self._choose_speculative(search, need)
        return Choice(again_at=min(search.due_times, default=None))

    def _choose_speculative(self, search: _Search, need: Resources | None) -> Choice:
        state = search.state
        if self._config.copies_max > 1:
            choice = self.standbys.choose(state, search.node, need)
            if choice.task is not None:
                return choice
        return self.speculator.choose(state, search.node, search.eligible_nodes, search.now, need)

    def _choose_in_stage(self, search: _Search, stage: int) -> int | None:
        """Return the number of the stage's best idle task for the node, or None."""
        state = search.state
        idle = state.idle[stage]
        candidates: Iterable[int] = idle
        if idle.retries and state.overlaps(stage + 1):  # The next stage takes the outputs in order.
            retries = tuple(islice(idle.retries, self._config.scan_max))
            if (number := self._choose_among(search, stage, retries)) is not None:
                return number
        if idle and (state.has_all_inputs(stage) or can_start_early(state, stage)):
            search.has_ready_task = True
            number = self._choose_untried(search, stage)
            if number is not None:
                return number
            candidates = idle.retries
        elif is_stage_blocked(state, stage):
            candidates = ()
        # Copy the candidates, because those in backoff are moved while they are examined.
        number = self._choose_among(search, stage, tuple(islice(candidates, self._config.scan_max)))
        backoff_end = self.retries.get_next_backoff_end(stage)
        if backoff_end is not None:
            search.due_times.append(backoff_end)
        return number

    def _choose_among(self, search: _Search, stage: int, candidates: Sequence[int]) -> int | None:
        """Return a candidate that may run on the node now, preferring one with local inputs."""
        state = search.state
        now = search.now
        remote_task: int | None = None
        for number in candidates:
            key = (stage, number)
            if not is_task_ready(state, key):
                continue
            search.has_ready_task = True
            wait = self.retries.get_wait(state, key, now)
            if wait.until > now:
                search.due_times.append(wait.until)
                has_uncovered_task = self.retries.set_aside(state.idle[stage], key, wait.until)
                if has_uncovered_task:
                    search.due_times.append(now)
                continue
            due = self.retries.compute_due(state, key, wait, search.node, search.eligible_nodes)
            if due > now:
                search.due_times.append(due)
            elif search.node in wait.local_nodes or not wait.local_nodes:
                return number
            elif remote_task is None:
                remote_task = number
        return remote_task

    def _choose_untried(self, search: _Search, stage: int) -> int | None:
        """Return a task of the stage that has never run, preferring one with local inputs."""
        untried = search.state.idle[stage].untried
        index = self._untried.setdefault(stage, _UntriedIndex())
        for tasks in (index.by_node.get(search.node), index.anywhere):
            while tasks:
                if tasks[0] in untried:
                    return tasks[0]
                tasks.popleft()
        suitable = self._extend_index(search, stage)
        if suitable is not None:
            return suitable
        # All indexed tasks have their inputs on other nodes. Take the oldest if its delay is over.
        while index.waiting:
            number, since = index.waiting[0]
            if number in untried:
                due = since + self._config.locality_delay_s
                if due <= search.now:
                    return number
                search.due_times.append(due)
                return None
            index.waiting.popleft()
        return None

    def _extend_index(self, search: _Search, stage: int) -> int | None:
        """Index up to `scan_max` more tasks by input location.

        Returns the first of these tasks that suits the node, or None.
        """
        state = search.state
        untried = state.idle[stage].untried
        index = self._untried[stage]
        stage_nodes = self.placement.get_nodes(stage, search.eligible_nodes)
        stop = min(index.examined + self._config.scan_max, len(state.stages[stage].tasks))
        for number in range(index.examined, stop):
            index.examined = number + 1
            if number not in untried:
                continue
            holders = self._locality.find_local_nodes(state, (stage, number))
            local_nodes = [node for node in holders if node in stage_nodes]
            if not local_nodes:
                index.anywhere.append(number)
                return number
            for node in local_nodes:
                index.by_node.setdefault(node, deque()).append(number)
            index.waiting.append((number, search.now))
            if search.node in local_nodes:
                return number
        return None


def _is_at_max_cores(state: JobState) -> bool:
    """Return True if the job is running as many attempts as its `max_cores` option allows."""
    if state.spec is None:
        return False
    limit = state.spec.options.max_cores
    has_paused_hosts = 0 in state.calls and state.calls[0].has_paused_hosts
    if has_paused_hosts and state.spec.calls[0].implies_max_cores:
        limit *= PAUSED_TASKS_FACTOR
    return 0 < limit <= len(state.attempts)
