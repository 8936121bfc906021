"""Decides which text sources of a query may be read in byte ranges, and what follows a failure.

A source is split only if that cannot change the result. If a task fails while it reads ranges, the
cause may be a cut inside a quoted CSV field, or a file that has changed since its version was
noted. The query then runs again with whole files, which gives either the rows or the error of an
unsplit read.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.text_splitting import TextSplitter, find_cluster_obstacle
from peerdisco.dataflow.reader_kinds import splits_of
from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, walk
from peerdisco.dataset.plan.python_steps import Function, Read, Tabulate
from peerdisco.dataset.plan.sql_steps import Filter, SqlStep
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan, Stage
from peerdisco.dataset.plan.stages.shortcuts import find_limited_reads
from peerdisco.dataset.plan.stateful import find_unsplittable_nodes
from peerdisco.spec import amounts
from peerdisco.spec.amounts import BadOption
from peerdisco.spec.inputs.splits import is_text_range
from peerdisco.spec.messages.task_messages import ErrorKind
from peerdisco_common.rest.jobs import ErrorView


def find_text_inputs(plan: PhysicalPlan, options: Mapping[str, Any]) -> dict[str, int | None]:
    """Return the inputs whose files may be split, each with the size that the user asks for."""
    size = _get_split_size(options)
    return {name: size for name, obstacle in _list_text_reads(plan, options) if not obstacle}


def list_texts_in_place(plan: PhysicalPlan, options: Mapping[str, Any]) -> list[str]:
    """Return the text inputs that have enough tasks even if no upload divides them into chunks."""
    if plan.is_single_task:
        return list(plan.reads)
    # A filter may make the only task of a large file read all of it.
    nodes = walk(plan.root)
    drops_rows = any(isinstance(node.step, Filter | Join) for node in nodes)
    limited = () if drops_rows else find_limited_reads(plan)
    names = (node.name for node in nodes if node in limited)
    return [*names, *find_text_inputs(plan, options)]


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
        splits, reason = splitter.choose([entry for entry in inputs if isinstance(entry, tuple)])
        if splits and (
            obstacle := known_obstacle
            or find_cluster_obstacle(cluster, options.get("max_failed_inputs"))
        ):
            splits, reason = {}, obstacle
        ranges = sum(split.count for split in splits.values())
        remarks[name] = f"; split into {ranges} byte ranges" if splits else ""
        if reason:
            remarks[name] += f"; one task for each {'other ' * bool(splits)}file, because {reason}"
    return remarks


def may_be_caused_by_ranges(job: Job, plan: PhysicalPlan, error: ErrorView) -> bool:
    """Return True if a failed job might have succeeded, or failed otherwise, with whole files."""
    from peerdisco.client.jobs.resumed_job import ended_job_spec  # Few actions need it.

    # A range is read again if its outputs were lost. A second job would then repeat the calls.
    stages = zip(job.status().stages, plan.stages, strict=False)
    if any(_calls_function(stage) and view.done for view, stage in stages):
        return False
    spec = ended_job_spec(job.cluster, job.name)
    names = {name for name, _, split in spec.splits if is_text_range(split)}
    if error.shortage:  # The types of all JSON ranges may exceed a size limit.
        return bool(names)
    if error.kind not in (ErrorKind.USER, ErrorKind.INPUT):
        return False
    steps = [node.step for node in walk(plan.root) if node.number in error.steps]
    if steps and all(isinstance(step, SqlStep) for step in steps):
        # No line number needs correcting, and only a wrong cut could change the rows of the SQL.
        names = {name for name in names if _has_quoting(plan.reads[name])}
    failed = (stage for stage in spec.stages if stage.name == error.stage)
    return any(entry.name in names for stage in failed for entry in stage.inputs)


def _has_quoting(read: Node) -> bool:
    dialect = splits_of(read.source.reader)[1] if read.source else None
    return dialect is not None and dialect.quoting


def _calls_function(stage: Stage) -> bool:
    return any(isinstance(node.step, Function) for node in stage.program.operators)


def _get_split_size(options: Mapping[str, Any]) -> int | None:
    size = options.get("split_size")
    try:
        return None if size is None else int(amounts.split_size("split_size", size))
    except BadOption as error:
        raise BadJob(str(error)) from None


def _list_text_reads(plan: PhysicalPlan, options: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the name of each text input, with the reason why its files must stay whole, or ""."""
    if plan.is_single_task:
        return
    for name, node in plan.reads.items():
        if node.source and node.source.is_files and splits_of(node.source.reader)[0]:
            yield name, _find_obstacle_in_options(options) or _find_obstacle_in_plan(plan, name)


def _find_obstacle_in_options(options: Mapping[str, Any]) -> str:
    if _get_split_size(options) == 0:
        return "split_size is 0"
    if "runner" in options:
        return "the query runs inline"
    if options.get("max_bad_records"):
        return "max_bad_records reports the lines of the whole file"
    return ""


def _find_obstacle_in_plan(plan: PhysicalPlan, name: str) -> str:
    consumers = find_consumers(plan.root)
    read = next(node for node in walk(plan.root) if node.name == name)
    if isinstance(read.step, Read) and any(draw.numbers for draw in read.step.draws):
        return "a sample depends on line numbers"
    if read in find_limited_reads(plan):
        return "a limit may stop reading early"
    if read in find_unsplittable_nodes(plan.root):
        return "a Python function without parallel=True would receive other rows in each task"
    # Stages do not overlap, so the cuts are proved before a later stage begins. No function may
    # receive an invented row, or be called again by a second job.
    last = max(n for n, stage in enumerate(plan.stages) if name in (i.name for i in stage.inputs))
    if any(map(_calls_function, plan.stages[: last + 1])):
        return "a Python function runs before the whole file has been read"
    steps = [type(reader.step) for reader in consumers[read]]
    if not read.is_typed and steps not in ([Tabulate], [Divide]):
        return "type inference needs the whole file"
    return ""
