"""Converts the stages of a physical plan to the arguments of a pipeline job."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from peerdisco.client.cluster import Cluster
from peerdisco.client.submitting import stages as pipelines
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.planning import (
    find_sql_inputs,
)
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.statement_tasks import StatementProcess
from peerdisco.dataset.execution.tasks import Process
from peerdisco.dataset.execution.text_inputs import find_text_inputs
from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.exchanges import Exchange, Sharing
from peerdisco.dataset.plan.nodes import Node, find_consumers, walk
from peerdisco.dataset.plan.programs import NO_ROWS
from peerdisco.dataset.plan.python_steps import Function, Read, RowFunction
from peerdisco.dataset.plan.query_root import list_query_texts
from peerdisco.dataset.plan.sql_steps import Group
from peerdisco.dataset.plan.stages.describing import Description, shorten
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan, Stage
from peerdisco.dataset.plan.stages.parallel import (
    GATHERED_BYTES,
    GPU_TASK_BATCHES,
    choose_group_length,
)
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.functions.readers import file_reader
from peerdisco.program.per_process import per_process
from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco.spec.inputs.stage_inputs import NO_INPUT
from peerdisco.spec.messages.stage_messages import StageInput
from peerdisco.spec.writing.written_output import shown

GROUP_TASKS_PER_SLOT = 2
"""The number of `map_groups` tasks per worker slot. Extra tasks balance uneven groups."""
PASSED_BYTES = 4 << 20
"""The size up to which outputs are combined in a task that only passes their rows on."""
SUBJECT_CHARACTERS_MAX = 60


class Label(NamedTuple):
    """The description of a query in job listings and the web UI: a short subject, and any SQL."""

    subject: str
    sql: str


def build_label(query: Node, plan: PhysicalPlan, target: str) -> Label:
    """Return the label of a query, given its plan and the target that it writes, if any."""
    return Label(_subject(plan, target), "\n\n".join(reversed(list_query_texts(query))))


@dataclass(frozen=True)
class JobArguments:
    """Builds the arguments of one job.

    Attributes:
        options: The job options that the user has passed.
        limits: The call limits of the query's functions, by the number of each function.
        is_stored: Whether the result is written, or kept for later queries.
    """

    options: Mapping[str, Any]
    cluster: Cluster
    limits: Mapping[int, CallLimits]
    label: Label
    is_stored: bool = False

    def build(self, plan: PhysicalPlan, target: str, layout: Layout | None) -> dict[str, Any]:
        """Return the arguments of `Job.run` for a plan. `target` is empty if nothing is written."""
        inputs = dict(self._inputs(plan))
        arguments = {
            **self.options,
            "pipeline": list(self._pipeline(plan, inputs, target, layout)),
            "inputs": {name: source.inputs for name, source in inputs.items()},
            "encoding": {name: source.encoding or None for name, source in inputs.items()},
            "sql_inputs": find_sql_inputs(plan, self.cluster),
            "text_inputs": find_text_inputs(plan, self.options),
        }
        arguments.pop("single_task", None)
        scratch_files = arguments.pop("scratch_files", False)
        if any(isinstance(node.step, Function) for stage in plan.stages for node in stage.nodes):
            arguments["scratch_files"] = scratch_files
        if all(source.stored is None for source in inputs.values()):
            arguments["split_size"] = None
        return arguments

    def _pipeline(
        self, plan: PhysicalPlan, inputs: Mapping[str, Source], target: str, layout: Layout | None
    ) -> Iterator[tuple[str, pipelines.Stage]]:
        description = Description(plan)
        group_lengths = dict(_choose_group_lengths(plan))
        session = per_process(Session)
        read_options = tuple((key, source.options) for key, source in inputs.items())
        for name, stage in zip(description.names, plan.stages, strict=True):
            is_first = stage is plan.stages[0]
            is_last = stage is plan.stages[-1]
            spec = {
                "inputs": tuple(_stage_inputs(stage, inputs, group_lengths)),
                "gathered_bytes": _choose_gathered_bytes(stage),
                "decisions": tuple(description.decisions(stage)),
                "prunings": tuple(stage.prunings),
                "tasks_min": max(self._tasks_min(stage), stage.tasks_asked_for),
                "slots": int(self._may_follow_slots(plan, stage)),  # Packing counts them.
                "beside": tuple(sorted(stage.beside)),
                "divides": _may_divide(stage),
                "sides": tuple(stage.sides),
                "overlaps": _may_overlap(stage),
                "gathered_rows": _choose_gathered_rows(stage),
                "subject": self.label.subject if is_first else "",
                "plan": description.steps(self.label.sql) if is_first else (),
                "calls": tuple(self.limits[number] for number in _limited_steps(stage)),
            }
            process: Callable[..., None] = Process(
                stage.program,
                is_last,
                bool(target),
                session,
                layout if is_last else None,
                read_options if is_first else (),
            )
            if plan.statement is not None:
                spec["statement"] = plan.statement_spec
                process = StatementProcess(
                    plan.statement, bool(target), session, layout, read_options
                )
            job_stage = pipelines.Stage(
                name,
                process=process,
                input_chain={key: source.reader for key, source in inputs.items()}
                if is_first
                else (),
                combine=True,
                description="\n".join(description.lines(stage)),
                **(stage.resources or {}),
                _spec=spec,
            )
            grouping = "split" if is_first or stage.is_shuffled is False else "group_label"
            yield "group_all" if plan.is_single_task else grouping, job_stage

    def _inputs(self, plan: PhysicalPlan) -> Iterator[tuple[str, Source]]:
        """Yield the name and source of each job input, set to read only the required columns."""
        nothing = Source("nothing", NO_INPUT, Read(decoding.as_read, True))
        for name in dict.fromkeys(entry.name for stage in plan.stages for entry in stage.inputs):
            node = plan.reads.get(name)
            if node is None or node.source is None:
                yield name, nothing
                continue
            source = node.source
            wanted = node.wanted
            if wanted is not None and self.options.get("max_bad_records"):
                wanted = lowercase_names([*wanted, *source.read.declared])
            if source.inputs:
                yield name, replace(source, reader=source.reader_for(wanted))
            if source.may_lack_tasks(self.cluster):
                yield name + NO_ROWS, nothing

    def _may_follow_slots(self, plan: PhysicalPlan, stage: Stage) -> bool:
        """Return True if a stage may have smaller tasks on a larger cluster.

        Cached tasks must be found again after the cluster has changed its size, and a stored result
        should not consist of small files.
        """
        if plan.is_single_task or self.options.get("cache") or self.options["partitions"] != "auto":
            return False
        return stage.program.joins_tables and not (self.is_stored and stage is plan.stages[-1])

    def _tasks_min(self, stage: Stage) -> int:
        has_groups = any(isinstance(node.step, Group) and node.step.keys for node in stage.nodes)
        if "runner" in self.options or self.options["partitions"] != "auto" or not has_groups:
            return 0
        return GROUP_TASKS_PER_SLOT * self.cluster.slots()


def _subject(plan: PhysicalPlan, target: str) -> str:
    """Return a short label for job listings that names the query's target or sources."""
    names = (node.source.name for node in plan.reads.values() if node.source)
    # The last part of a path, with its folder if that part is a pattern.
    paths = (name.rstrip("/").split("/") for name in names)
    short = dict.fromkeys("/".join(parts[-2 if "*" in parts[-1] else -1 :]) for parts in paths)
    text = f"to {shown(target).partition('?')[0]}" if target else f"of {', '.join(short)}"
    return shorten(text, SUBJECT_CHARACTERS_MAX)


def _choose_gathered_bytes(stage: Stage) -> int:
    if not stage.is_gathered:
        return 0
    return GATHERED_BYTES if stage.nodes else PASSED_BYTES


def _choose_gathered_rows(stage: Stage) -> int:
    """Return the size of a GPU step's tasks, unless the user has chosen one."""
    steps = (node.step for node in stage.program.inputs.values())
    own = [s for s in steps if isinstance(s, Divide) and s.arrival == stage.program.number]
    if not (stage.resources or {}).get("gpus") or len(own) != 1 or own[0].task_rows:
        return 0
    return GPU_TASK_BATCHES * own[0].batch_rows if _may_overlap(stage) else 0


def _choose_group_lengths(plan: PhysicalPlan) -> Iterator[tuple[str, int]]:
    consumers = find_consumers(plan.root)
    for node in walk(plan.root):
        source = plan.reads[node.name].source if node.name in plan.reads else None
        if source is not None and source.is_files:
            is_whole = source.reader in (file_reader, decoding.exact_file_reader)
            yield node.name, choose_group_length(node, consumers, has_row_per_file=is_whole)


def _stage_inputs(
    stage: Stage, inputs: Mapping[str, Source], group_lengths: Mapping[str, int]
) -> Iterator[StageInput]:
    for entry in stage.inputs:
        for name in filter(inputs.__contains__, (entry.name, entry.name + NO_ROWS)):
            length = group_lengths.get(name, 0)
            yield StageInput(name, entry.within, entry.beyond, entry.pool, entry.team, length)


def _limited_steps(stage: Stage) -> Iterable[int]:
    steps = (node.step for node in stage.program.operators)
    return dict.fromkeys(
        step.number for step in steps if isinstance(step, RowFunction) and step.number
    )


def _may_overlap(stage: Stage) -> bool:
    """Return True if a stage may start while the stage before it runs.

    Its tasks may have to run twice, so it must not call functions that may keep state or have call
    limits. Joins, sorts and totals need the sizes of all their rows first.
    """
    arriving = [node.step for node in stage.program.inputs.values()]
    if stage.inputs or any(type(step) not in (Exchange, Divide) for step in arriving):
        return False
    steps = (node.step for node in stage.program.operators)
    if _limited_steps(stage) or any(isinstance(s, Function) and not s.parallel for s in steps):
        return False
    is_divided = any(isinstance(node.step, Function) for node in stage.nodes)
    return stage.is_shuffled is False and (stage.is_gathered or is_divided)


def _may_divide(stage: Stage) -> bool:
    """Return True if a skewed partition of this stage can be split among several tasks."""
    steps = (node.step for node in stage.program.inputs.values())
    return any(
        isinstance(step, Exchange)
        and (step.arrival, step.sharing) == (stage.program.number, Sharing.PART)
        for step in steps
    )
