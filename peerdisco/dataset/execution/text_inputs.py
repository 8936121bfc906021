"""Decides which text sources of a query may be read in byte ranges, and what follows a failure.

A source is split only if that cannot change the result. If the job fails before all ranges are
read, the cause may be a cut inside a quoted CSV field, or a file that has changed since its version
was noted. The query then runs again with whole files, which gives either the rows or the error of
an unsplit read.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.text_splitting import TextSplitter, find_cluster_obstacle
from peerdisco.dataflow.reader_kinds import splits_of
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.python_steps import Function, Read
from peerdisco.dataset.plan.shortcuts import find_combinable_inputs
from peerdisco.dataset.plan.stages import PhysicalPlan
from peerdisco.spec import amounts
from peerdisco.spec.amounts import BadOption
from peerdisco.spec.inputs.splits import is_text_range
from peerdisco.spec.messages.task_messages import ErrorKind

RERUN_WARNING = (
    "peerdisco: job {job} has failed while it read a text file in byte ranges, which may be the "
    "cause. The query runs again with one task for each file, as with split_size=0. The error "
    "was: {error:.1000}"
)


def find_text_inputs(plan: PhysicalPlan, options: Mapping[str, Any]) -> dict[str, int | None]:
    """Return the inputs whose files may be split, each with the size that the user asks for."""
    size = _get_split_size(options)
    return {name: size for name, obstacle in _list_text_reads(plan, options) if not obstacle}


def describe_text_inputs(
    plan: PhysicalPlan, options: Mapping[str, Any], cluster: Cluster
) -> dict[str, str]:
    """Return a remark for `explain` about each input that has large text files."""
    remarks = {}
    for name, known_obstacle in _list_text_reads(plan, options):
        source = plan.reads[name].source
        assert source is not None
        inputs = [(entry,) if isinstance(entry, str) else entry for entry in source.inputs]
        splitter = TextSplitter(source.reader, source.encoding or None, _get_split_size(options))
        splits = splitter.choose([entry for entry in inputs if isinstance(entry, tuple)])
        if splits:
            ranges = sum(split.count for split in splits.values() if split.count > 1)
            obstacle = known_obstacle or find_cluster_obstacle(
                cluster, options.get("max_failed_inputs")
            )
            if not (obstacle or ranges):
                obstacle = "its compression, encoding or layout allows no byte ranges"
            remarks[name] = (
                f"; one task for each file, because {obstacle}"
                if obstacle
                else f"; split into {ranges} byte ranges"
            )
    return remarks


def may_be_caused_by_ranges(job: Job) -> bool:
    """Return True if a failed job might have succeeded, or failed otherwise, with whole files."""
    from peerdisco.client.jobs.resumed_job import ended_job_spec  # Few actions need it.

    status = job.status()
    error = status.error
    if error is None or error.kind not in (ErrorKind.USER, ErrorKind.INPUT):
        return False
    spec = ended_job_spec(job.cluster, job.name)
    names = {name for name, _, split in spec.splits if is_text_range(split)}
    scans = {stage.name for stage in spec.stages if any(i.name in names for i in stage.inputs)}
    # A later stage may have received rows from a range whose start was not yet proved.
    return error.stage in scans or any(
        stage.name in scans and stage.done and stage.waiting + stage.pending + stage.running
        for stage in status.stages
    )


def _get_split_size(options: Mapping[str, Any]) -> int | None:
    size = options.get("split_size")
    try:
        return None if size is None else int(amounts.split_size("split_size", size))
    except BadOption as error:
        raise BadJob(str(error)) from None


def _list_text_reads(plan: PhysicalPlan, options: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the name of each text input, with the reason why its files must stay whole, or ""."""
    steps = {
        name: node.step
        for name, node in plan.reads.items()
        if node.source and node.source.is_files and splits_of(node.source.reader)[0]
    }
    if not steps or plan.is_single_task:
        return
    obstacle = _find_obstacle(plan, options)
    combinable = set(find_combinable_inputs(plan))
    for name, step in steps.items():
        if isinstance(step, Read) and step.draws:
            yield name, obstacle or "a sample depends on line numbers"
        elif name not in combinable:
            yield name, obstacle or "a limit or type inference needs the file from its start"
        else:
            yield name, obstacle


def _find_obstacle(plan: PhysicalPlan, options: Mapping[str, Any]) -> str:
    if _get_split_size(options) == 0:
        return "split_size is 0"
    if "runner" in options:
        return "the query runs inline"
    if options.get("max_bad_records"):
        return "max_bad_records reports the lines of the whole file"
    # A function must keep the rows of its tasks, and must not be called again by a second job.
    if any(isinstance(node.step, Function) for node in walk(plan.root)):
        return "the query calls a Python function"
    return ""
