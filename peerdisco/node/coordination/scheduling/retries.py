"""`RetryTimers`: decides when and where a task may run again. This module is pure.

`state/giving_up.py` decides whether a task is retried at all.

A failed task is retried on a different node, if one becomes free before a deadline. Retries use
exponential backoff. The delays are short after a node's failure, and long after a failure in user
code, which may be waiting for a server to recover. A task whose inputs are unreachable also backs
off, starting with the second time, or it would use up its retries within seconds. An attempt that
was lost with its node is retried immediately.

Two kinds of retry are *urgent*, and go before the tasks that have never run:

- The *probe* is the first task that failed. Until another task succeeds, the probe is retried as
  soon as its backoff allows. A large job whose tasks all fail therefore ends as quickly as a small
  one.
- Batches of items go first, because their results are read in order.
"""

from collections import Counter
from collections.abc import Collection
from heapq import heappop, heappush
from itertools import islice

import msgspec

from peerdisco.node.coordination.scheduling.config import SchedulerConfig
from peerdisco.node.coordination.scheduling.locality import Locality
from peerdisco.node.coordination.scheduling.placement import Placement
from peerdisco.node.coordination.state.dependencies import is_task_ready
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import AttemptState
from peerdisco.node.coordination.state.tasks import IdleTasks, JobTask, TaskKey
from peerdisco.spec.messages.task_messages import ErrorKind

ELSEWHERE_FACTOR = 8
"""The factor by which a task's wait for a different node grows with each machine error."""
MACHINE_ERRORS = (ErrorKind.NODE, ErrorKind.WORKER_LOST)
"""The kinds of failure that may be specific to one node."""
PROVEN_FAILURES_MAX = 2
"""A node on which a task has failed this often may have broken since it finished other tasks."""


class Wait(msgspec.Struct, frozen=True):
    """Describes a task's wait for its next attempt.

    Attributes:
        until: The end of the backoff. No node may run the task earlier.
        attempts_ended: The number of unsuccessful attempts before this wait.
        local_nodes: The nodes that hold the task's inputs.
        proven_nodes: The nodes that go first for this attempt, since the task's stage works there.
    """

    since: float
    until: float
    attempts_ended: int
    local_nodes: frozenset[str]
    proven_nodes: frozenset[str]


class RetryTimers:
    """Tracks when, and on which nodes, one job's idle tasks may be tried again."""

    def __init__(self, config: SchedulerConfig, placement: Placement, locality: Locality) -> None:
        self._config = config
        self._placement = placement
        self._locality = locality
        self._waits: dict[TaskKey, Wait] = {}
        self._backoffs: dict[int, list[tuple[float, int]]] = {}
        """For each stage, a heap of (end of backoff, task). Some tasks may have started since."""
        self._probe: TaskKey | None = None

    def nominate_probe(self, state: JobState, key: TaskKey, now: float) -> None:
        """Record that a task has failed in a way that may affect every task.

        The first such task is retried ahead of all others, so that a hopeless job fails quickly.
        """
        if self._probe is None or state.task(self._probe).done:
            self._probe = key
        if key == self._probe and is_task_ready(state, key):
            self.get_wait(state, key, now)  # Start the backoff now, not at the next heartbeat.

    def clear_probe(self) -> None:
        self._probe = None

    def find_urgent(
        self, state: JobState, node: str, eligible_nodes: Collection[str], now: float
    ) -> TaskKey | None:
        """Return a failed task to retry on `node` ahead of all other tasks, or None.

        Two kinds of task are urgent: a batch of a map's calls, and a task whose failure may affect
        every other task too.
        """
        if self._probe is not None and self._is_due(state, self._probe, node, eligible_nodes, now):
            return self._probe
        if state.items is None or not state.idle:
            return None
        self.end_backoffs(0, state.idle[0], now)
        for number in islice(state.idle[0].retries, self._config.scan_max):
            if self._is_due(state, (0, number), node, eligible_nodes, now):
                return 0, number
        return None

    def _is_due(
        self, state: JobState, key: TaskKey, node: str, eligible_nodes: Collection[str], now: float
    ) -> bool:
        task = state.task(key)
        if task.done or task.running or not is_task_ready(state, key):
            return False
        wait = self.get_wait(state, key, now)
        return self.compute_due(state, key, wait, node, eligible_nodes) <= now

    def get_wait(self, state: JobState, key: TaskKey, now: float) -> Wait:
        """Return the state of a task's wait for its next attempt.

        A new wait starts if another attempt has ended since the last call.
        """
        task = state.task(key)
        attempts_ended = sum(task.failures.values()) + task.losses + task.starved
        wait = self._waits.get(key)
        if wait is None or wait.attempts_ended != attempts_ended:
            wait = Wait(
                since=now,
                until=now + self._compute_backoff(state, key),
                attempts_ended=attempts_ended,
                # Segments move when their producers run again, so each retry locates its inputs.
                local_nodes=self._locality.find_local_nodes(state, key),
                proven_nodes=_find_proven_nodes(state, key),
            )
            self._waits[key] = wait
        return wait

    def compute_due(
        self, state: JobState, key: TaskKey, wait: Wait, node: str, eligible_nodes: Collection[str]
    ) -> float:
        """Return the earliest time at which `node` may run the task."""
        config = self._config
        task = state.task(key)
        stage_nodes = self._placement.get_nodes(key[0], eligible_nodes)
        due = wait.until
        if not wait.proven_nodes.isdisjoint(stage_nodes):
            if node not in wait.proven_nodes:
                return due + config.retry_elsewhere_s
            stage_nodes = [other for other in stage_nodes if other in wait.proven_nodes]
        if node not in wait.local_nodes and any(other in wait.local_nodes for other in stage_nodes):
            due = max(due, wait.since + config.locality_delay_s)
        if node in task.failed_on and any(other not in task.failed_on for other in stage_nodes):
            # Wait longer for another node after each failure of a machine. Otherwise a broken node,
            # which is always free, could use up the task's retries while the healthy nodes are
            # busy.
            machine_errors = sum(task.failures.get(kind, 0) for kind in MACHINE_ERRORS)
            wait_s = config.retry_elsewhere_s * ELSEWHERE_FACTOR ** max(0, machine_errors - 1)
            due = max(due, wait.since + min(wait_s, config.retry_elsewhere_max_s))
        return due

    def _compute_backoff(self, state: JobState, key: TaskKey) -> float:
        """Return the seconds that a task must wait after its last attempt, on every node."""
        config = self._config
        task = state.task(key)
        user_errors = task.failures.get(ErrorKind.USER, 0)
        other_errors = sum(task.failures.values()) - user_errors
        if state.reads_job_inputs(key):  # Another job may be recomputing these inputs.
            starved_max_s = config.made_again_pause_max_s
        else:
            starved_max_s = config.starved_pause_max_s
        return max(
            _grow_delay(config.user_pause_s, 3.0, user_errors, config.user_pause_max_s),
            _grow_delay(config.retry_pause_s, 2.0, other_errors, config.retry_pause_max_s),
            _grow_delay(config.retry_pause_s, 2.0, task.starved - 1, starved_max_s),
        )

    def set_aside(self, idle: IdleTasks, key: TaskKey, until: float) -> bool:
        """Remove a failed task from the queue of idle tasks until its retry delay ends.

        The scheduler examines only the first `scan_max` tasks in that queue. Returns True if the
        removal has moved another task among those first tasks.
        """
        stage, number = key
        if number not in idle.retries:
            return False
        del idle.retries[number]
        idle.delayed[number] = None
        heappush(self._backoffs.setdefault(stage, []), (until, number))
        return len(idle.retries) >= self._config.scan_max

    def end_backoffs(self, stage: int, idle: IdleTasks, now: float) -> None:
        """Make the tasks whose backoff has ended available again."""
        backoffs = self._backoffs.get(stage)
        while backoffs and backoffs[0][0] <= now:
            _, number = heappop(backoffs)
            if number in idle.delayed:
                del idle.delayed[number]
                idle.retries[number] = None

    def get_next_backoff_end(self, stage: int) -> float | None:
        """Return the earliest time at which a delayed task of the stage is due, or None."""
        backoffs = self._backoffs.get(stage)
        return backoffs[0][0] if backoffs else None


def may_have_bad_row(state: JobState, task: JobTask) -> bool:
    """Return True if a task has crashed, and may skip the row that has caused that."""
    may_skip = state.spec is not None and state.spec.options.max_bad_records
    return bool(may_skip and task.failures.get(ErrorKind.WORKER_LOST))


def _find_proven_nodes(state: JobState, key: TaskKey) -> frozenset[str]:
    """Return the nodes that have finished tasks of a crashed task's stage, if it may skip rows.

    Only such a node can prove that a task's first row is bad (`dataset/execution/repeats.py`).
    """
    task = state.task(key)
    if not may_have_bad_row(state, task):
        return frozenset()
    failures = Counter(past.node for past in task.past if past.state is AttemptState.FAILED)
    holders = (other.holder for other in state.stages[key[0]].tasks if other.done)
    return frozenset(node for node in holders if failures[node] < PROVEN_FAILURES_MAX)


def _grow_delay(first_s: float, factor: float, failures: int, longest_s: float) -> float:
    """Return the exponential backoff after a number of failures, capped at `longest_s`."""
    if failures <= 0:
        return 0.0
    return min(first_s * factor ** min(failures - 1, 16), longest_s)
