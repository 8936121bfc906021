"""Builds the report of a failed attempt, which tells the coordinator how to recover.

A `Failed` outcome makes the coordinator retry the task or fail the job, depending on the kind of
the error. `InputsLost` makes the coordinator first recompute the outputs of earlier tasks. For
example, a reduce task that cannot fetch the output of map task 7 reports `InputsLost((7,))`,
whereas a map task whose file does not exist reports an input error.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from peerdisco.node.runner.staging import Unreadable
from peerdisco.spec.messages.task_messages import (
    Assignment,
    ErrorKind,
    Failed,
    InputsLost,
    Outcome,
    TaskError,
)
from peerdisco_common.urls import FILE_VERSION


class FailureReporter:
    """Builds the error reports for task attempts that have failed on this node.

    `node` is the name by which the error messages refer to this node.
    """

    def __init__(self, node: str) -> None:
        self._node = node

    def fail(self, kind: ErrorKind, message: str) -> Failed:
        """Build the failure report for an attempt that failed because of the node, not the task."""
        return Failed(TaskError(kind, message, node=self._node))

    def explain(self, assignment: Assignment, error: TaskError) -> Outcome:
        """Build the failure report for a task's error, naming this node and the faulty input.

        If an earlier task produced that input and running it again may help, this returns
        InputsLost instead.
        """
        job_inputs = [given for given in assignment.inputs if given.producer < 0 and given.urls]
        if not error.input and len(job_inputs) == len(assignment.inputs) == 1:
            error = replace(error, input=job_inputs[0].urls[0])
        suspects = [given for given in assignment.inputs if error.input in given.urls]
        if error.kind is ErrorKind.INPUT:
            # An output with a digest has passed its checksum, so recomputing it would not help. An
            # output without a digest may have been damaged after it was written.
            unchecked = (given for given in suspects if given.producer >= 0 and not given.digest)
            producers = tuple(sorted({given.producer for given in unchecked}))
            if producers:
                return InputsLost(producers)
            if FILE_VERSION in error.input:  # A version of a file never returns.
                error = replace(error, shortage="it cannot read a file in place")
        # Files with equal contents have the same URL, so the worker also names the file.
        suspects = [given for given in suspects if given.origin == error.origin] or suspects
        origin = suspects[0].described if suspects else ""
        if suspects and suspects[0].split and error.origin:  # the worker has named the rows
            origin += f", {error.origin}"
        return Failed(replace(error, node=self._node, origin=origin))

    def report_unreadable(
        self, assignment: Assignment, unreadable: Iterable[Unreadable]
    ) -> Outcome:
        """Build the failure report for a task attempt whose inputs cannot be read.

        Outputs of other tasks are reported as lost, because they can be recomputed. A job input
        that does not exist is the user's error. A job input that is only unreachable counts as a
        failure of the node, which is retried for longer.
        """
        failures = list(unreadable)
        missing = [failure for failure in failures if not failure.bundle]
        for failure in missing:
            if failure.input.producer < 0:
                url = failure.input.urls[0] if failure.input.urls else ""
                kind = ErrorKind.INPUT if failure.is_gone else ErrorKind.NODE
                error = TaskError(kind, str(failure), input=url, is_transient=not failure.is_gone)
                return self.explain(assignment, error)
        producers = sorted({failure.input.producer for failure in missing})
        gone = {failure.input.producer for failure in missing if failure.is_gone}
        unreached = tuple(producer for producer in producers if producer not in gone)
        bundles = tuple(failure.bundle for failure in failures if failure.bundle)
        return InputsLost(tuple(producers), unreached, bundles)
