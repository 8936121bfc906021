"""Runs a small query in the program's own process, when there is no cluster.

Starting the embedded node costs more than such a query. The inline runner executes the same plan
with the same operators. If the query fails, it runs again on the node, so that the user receives
the usual error and a job that can be resumed. A query without Python functions has no side effects,
so repeating it is harmless.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.job import Job
from peerdisco.client.jobs.planning import collect_arguments
from peerdisco.client.local_jobs import LOCAL_JOBS
from peerdisco.client.resolve import NO_CLUSTER, Peer, would_start_node
from peerdisco.client.transport.forking import ModuleLock
from peerdisco.client.warnings import deferred_warnings, warn
from peerdisco.dataset.execution.finished import Result, build_result
from peerdisco.dataset.execution.job_arguments import JobArguments, Label
from peerdisco.dataset.execution.planning import Choices, has_small_inputs, plan_query
from peerdisco.dataset.execution.signal_errors import preserved_signal_errors
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.plan.shortcuts import may_multiply_rows
from peerdisco.dataset.plan.stages import PhysicalPlan
from peerdisco.dataset.sources.files import list_files
from peerdisco.dataset.sources.source import Source
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.running_task import RUNNING
from peerdisco_common.terminal import for_stream
from peerdisco_common.urls import FILE, RAW

if TYPE_CHECKING:
    from peerdisco.client.jobs.inline import InlineJob

SINGLE_TASKS_MAX = 4
"""The inputs may be this many times the limit of a single task."""
NEUTRAL_OPTIONS = {"partitions": "auto", "single_task": True}
"""Any other option or value, apart from `owner`, asks for something that only a node provides."""
QUERY_ERRORS = (PeerdiscoError, MemoryError, OSError, ValueError, TypeError, pa.ArrowException)
"""The errors that a query can cause. Others may come from a signal handler of the program."""

_running = ModuleLock()
"""Tasks use process-wide state, so only one query runs in the process at a time."""


def may_run_here(peer: Peer, options: Mapping[str, Any]) -> bool:
    """Return True if an action may run in this process instead of on a node.

    This requires that no node is running yet, and that the action's options do not need one.
    """
    others = (item for item in options.items() if item not in NEUTRAL_OPTIONS.items())
    if any(name != "owner" for name, _ in others):
        return False
    return not LOCAL_JOBS.is_full and would_start_node(peer)


def fits_process(query: Node, plan: PhysicalPlan, cluster: Cluster) -> bool:
    """Return True if a query is small and simple enough to run in this process.

    It must call no Python function, and read only a little data, all from this machine.
    """
    nodes = walk(query)
    if any(isinstance(node.step, Function) for node in nodes) or may_multiply_rows(query):
        return False
    if not all(_is_local(node.source, cluster) for node in nodes if node.source):
        return False
    return has_small_inputs(plan, cluster, SINGLE_TASKS_MAX)


def _is_local(source: Source, cluster: Cluster) -> bool:
    if not source.is_files:
        return all(isinstance(entry, str) and entry.startswith(RAW) for entry in source.inputs)
    places = (file.place for file in list_files(cluster, source.inputs))
    return all(isinstance(place, Path) or place[0].startswith(FILE) for place in places)


def compute_here(
    name: str, arguments: dict[str, Any], plan: PhysicalPlan, label: Label
) -> Result | None:
    """Run a query's job in this process. Returns None if the node must run the job instead."""
    with preserved_signal_errors():
        inline_job = _run_discreetly(name, arguments)
    if inline_job is None:
        return None
    status = inline_job.job(name)
    result = build_result(Job(name, NO_CLUSTER), inline_job.cluster, status, plan, "")
    LOCAL_JOBS.add(status, partial(_publish, result, label))
    return result


def _publish(result: Result, label: Label) -> None:
    """Copy rows that this process has computed to the embedded node.

    The copying job takes the name of the job that computed the rows.
    """
    job = Job(result.job.name, NO_CLUSTER)
    try:
        job.status()  # An interrupted call may have submitted the job.
    except NotFound:
        source = result.source()
        choices = Choices(may_use_one_task=True)
        plan = plan_query(build_node(source.read, source=source), job.cluster, choices)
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
