"""When a task or a job that keeps failing is not retried any more. Pure.

Only transient failures are retried: those of machines and the network, and the exceptions that a
job lists in `retry_on`. Any other exception of the user's code would be raised again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

import msgspec

from peerdisco.messages import RETURNED, ErrorKind, Failed, JobSpec, Outcome, TaskError
from peerdisco.node.coordination.state.tasks import JobTask
from peerdisco.spec.wire_versions import Feature, supports

RETRIES = 5

NODE_FAILURES_MAX = 16
"""How often nodes may fail one task (disk full, no worker) before the job dies."""
MEMORY_FAILURES = 3
"""On how many nodes a task may run out of memory; in a smaller cluster, how often."""
FAULTS_MIN = 8
"""Consecutive failures before a job counts as unable to run anywhere; a busy node rarely tries."""


class NodeFaults:
    """The latest attempts of a job, as long as each has failed by the fault of its node.

    A task's own limit would end a large job only after hours: its tasks take turns, and a node that
    fails them asks for few. Only the coordinator knows this; its successor begins anew.

    Attributes:
        stage: The stage of the latest attempt.
    """

    def __init__(self) -> None:
        self._by_node = Counter[str]()
        self._first_at = self._last_at = 0.0
        self._last: TaskError | None = None
        self.stage = 0

    def note(self, node: str, outcome: Outcome, now: float, stage: int = 0) -> None:
        if outcome == RETURNED:
            return
        self.stage = stage
        if not isinstance(outcome, Failed) or not is_fault_of_node(outcome.error):
            self._by_node.clear()
            self._last = None
            return
        if self._last is None:
            self._first_at = now
        self._by_node[node] += 1
        self._last, self._last_at = outcome.error, now

    def verdict(self, able: Collection[str], now: float, limit_s: float) -> TaskError | None:
        """The job's error, if all these nodes have kept failing for `limit_s` and until now."""
        lasted_s, failed = self._last_at - self._first_at, self._by_node
        if self._last is None or self._last_at < now or lasted_s < limit_s:
            return None
        if not able or failed.total() < FAULTS_MIN or any(node not in failed for node in able):
            return None
        nodes = "its only node" if len(able) == 1 else f"all of its {len(able)} nodes"
        message = (
            f"no node can run this job: for {lasted_s:.0f} s each attempt has failed, on {nodes}. "
            f"The last error: {self._last.message}"
        )
        return msgspec.structs.replace(self._last, message=message)


def is_fault_of_node(error: TaskError) -> bool:
    """Whether the node would have failed any other task of the job, too."""
    return error.kind is ErrorKind.NODE and not (error.is_transient or error.out_of_memory)


def may_fail_all(outcome: Outcome) -> bool:
    """Whether a failure may hit all tasks, so that one task's retries should probe it first.

    Faults of nodes are judged by `NodeFaults`, and errors of the user's code may pass by
    themselves.
    """
    if not isinstance(outcome, Failed):
        return False
    return outcome.error.kind is not ErrorKind.USER and not is_fault_of_node(outcome.error)


def is_permanent(task: JobTask, error: TaskError, spec: JobSpec, wire: int) -> bool:
    """Whether a task that just failed with this error should not be retried."""
    count = task.failures[error.kind]
    if error.kind is ErrorKind.NODE:
        return count >= NODE_FAILURES_MAX
    if not supports(wire, Feature.RETRIES):  # an error that repeats counts as permanent
        is_known = error.kind is ErrorKind.USER and error.message in task.user_errors
        return is_known or count >= spec.attempts_max
    if error.kind is ErrorKind.USER and not error.is_transient:
        return True
    retries = RETRIES if spec.options.retries is None else spec.options.retries
    return sum(task.failures.values()) - task.failures.get(ErrorKind.NODE, 0) > retries


def is_unloadable_everywhere(task: JobTask, error: TaskError, able: Collection[str]) -> bool:
    """Whether no node can load a task's functions, so that a job's extra retries are futile."""
    if not error.is_unloadable or task.done or task.failures.get(error.kind, 0) <= RETRIES:
        return False
    return all(node in task.failed_on for node in able)


def lacks_too_many(failed: int, inputs: int, allowed: float, last: TaskError) -> TaskError | None:
    """The error of a job with more failed inputs than it allows; None while there are fewer."""
    if failed / inputs <= allowed:  # divide: in floating point, 0.29 * 100 is less than 29
        return None
    message = (
        f"{failed} of {inputs} inputs failed, and max_failed_inputs is {allowed:g}. "
        f"The last error: {last.message}"
    )
    return msgspec.structs.replace(last, message=message)


def out_of_memory(
    name: str, task: JobTask, error: TaskError, nodes: int, allowed: int
) -> TaskError | None:
    """The error of a task that ran out of memory on enough of the cluster's nodes.

    None while another node may have more memory. `allowed` is the job's own limit, if it has one.
    """
    times, tried = len(task.out_of_memory), len(dict(task.out_of_memory))
    is_tried = tried >= min(MEMORY_FAILURES, nodes) or times >= NODE_FAILURES_MAX
    if times < MEMORY_FAILURES or not is_tried:
        return None
    counted = Counter(node for _, node in task.out_of_memory)
    places = ", ".join(f"{node} ({n} times)" if n > 1 else node for node, n in counted.items())
    limit = f" (memory={allowed >> 20}M)" if allowed else ""
    if error.reserve_bytes:
        message = (
            f"{name} fits on no node, even alone: it ran out of memory {times} times, on {places}. "
            f"The last time, {error.message}. Use smaller inputs (split files with `ddfs chunk`), "
            "more partitions, or functions that hold less in memory; or add a larger node"
        )
        return msgspec.structs.replace(error, message=message)
    return msgspec.structs.replace(
        error,
        message=(
            f"{name} ran out of memory{limit} {times} times, on {places}. Use smaller inputs "
            "(split files with `ddfs chunk`), more partitions, or functions that hold less in "
            "memory; or run fewer tasks per node (--slots), or add memory"
        ),
    )


def on_newer_release() -> TaskError:
    """How a restarted job ends if a node of an older release becomes its coordinator."""
    return TaskError(
        ErrorKind.NODE,
        "the job had started again on a newer release when a node of an older one took it over; "
        "upgrade all nodes and run it again",
    )


def abandoned() -> TaskError:
    """The error of a job whose functions were never received."""
    return TaskError(
        ErrorKind.NODE, "the node that accepted the job failed before the job was stored"
    )
