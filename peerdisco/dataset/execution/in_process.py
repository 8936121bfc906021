"""Runs a small query in the program's own process. `ways.py` decides which queries qualify.

Starting the embedded node, or sending a table to a cluster, costs more than such a query.
The inline runner executes the same plan with the same operators. If the query fails, it runs again
on the node, so that the user receives the usual error and a job that can be resumed. A query
without Python functions has no side effects, so repeating it is harmless.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from peerdisco.client.errors import NotFound
from peerdisco.client.job import Job
from peerdisco.client.jobs.planning import collect_arguments
from peerdisco.client.local_jobs import LOCAL_JOBS
from peerdisco.client.resolve import NO_CLUSTER
from peerdisco.client.transport.forking import ModuleLock
from peerdisco.client.warnings import deferred_warnings, warn
from peerdisco.dataset.execution.finished import Result, build_result
from peerdisco.dataset.execution.job_arguments import JobArguments, Label
from peerdisco.dataset.execution.planning import Choices, Draft
from peerdisco.dataset.execution.signal_errors import preserved_signal_errors
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan
from peerdisco.dataset.plan.stages.shortcuts import as_single_task
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.running_task import RUNNING
from peerdisco_common.terminal import for_stream

if TYPE_CHECKING:
    from peerdisco.client.jobs.inline import InlineJob

QUERY_ERRORS = (PeerdiscoError, MemoryError, OSError, ValueError, TypeError, pa.ArrowException)
"""The errors that a query can cause. Others may come from a signal handler of the program."""

_running = ModuleLock()
"""Tasks use process-wide state, so only one query runs in the process at a time."""


def compute_here(name: str, arguments: dict[str, Any], plan: PhysicalPlan) -> Result | None:
    """Run a query's job in this process. Returns None if the node must run the job instead."""
    with preserved_signal_errors():
        inline_job = _run_discreetly(name, arguments)
    if inline_job is None:
        return None
    status = inline_job.job(name)
    return build_result(Job(name, NO_CLUSTER), inline_job.cluster, status, plan, "")


def offer_to_node(result: Result, label: Label) -> None:
    """Keep a result, in case the program asks the embedded node about its job."""
    LOCAL_JOBS.add(result.status, partial(_publish, result, label))


def _publish(result: Result, label: Label) -> None:
    """Copy rows that this process has computed to the embedded node.

    The copying job takes the name of the job that computed the rows.
    """
    job = Job(result.job.name, NO_CLUSTER)
    try:
        job.status()  # An interrupted call may have submitted the job.
    except NotFound:
        source = result.source()
        draft = Draft(build_node(source.read, source=source), job.cluster, Choices())
        plan = as_single_task(draft.lowered)
        options = {"owner": result.status.owner, "partitions": "auto"}
        arguments = JobArguments(options, job.cluster, {}, label).build(plan, "", None)
        job._submit_as(job.name, collect_arguments(job, arguments))  # noqa: SLF001 - same name
    job.wait(show=False)


def _run_discreetly(name: str, arguments: dict[str, Any]) -> InlineJob | None:
    from peerdisco.client.jobs.inline import InlineJob  # This imports the worker's code.

    with _exclusive_use() as is_free, deferred_warnings() as warnings:
        if not is_free:
            return None
        try:
            job = InlineJob(NO_CLUSTER, name, arguments | {"runner": "inline"}, is_discreet=True)
        except TimeoutError:  # An alarm of the program has expired.
            raise
        except QUERY_ERRORS:
            return None
    for message in warnings:
        warn(message)
    for message in job.task_warnings:  # They appear as the warnings of a node's tasks do.
        sys.stderr.write(for_stream(f"WARNING: {message}", sys.stderr) + "\n")
    return job


@contextmanager
def _exclusive_use() -> Iterator[bool]:
    """Yield True if no other task runs in this process. This never waits."""
    if not _running.try_acquire():
        yield False
        return
    try:
        yield RUNNING.facts is None
    finally:
        _running.release()
