"""Readable descriptions of a physical plan, for `explain()` and the web UI."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.exchanges import (
    Exchange,
    JoinSide,
    LargeSide,
    Ranges,
    Result,
    SmallSide,
)
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.programs import Operator, hand_over_name
from peerdisco.dataset.plan.python_steps import Read, Settle
from peerdisco.dataset.plan.repartitioning import RoundRobin
from peerdisco.dataset.plan.sql_steps import KEY, Project, describe_keys
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan, Stage
from peerdisco.spec.messages.stage_messages import Decision, PlanStep, StatementSpec
from peerdisco.spec.writing.written_output import without_tag_tokens
from peerdisco_common.units import format_size

FIRST_STAGE = "read"
STEP_CHARACTERS_MAX = 200
SQL_CHARACTERS_MAX = 20_000


class Description:
    """Generates a name and a readable description for each stage of a physical plan.

    `remarks` has further text about some sources, by the names of their inputs.
    """

    def __init__(self, plan: PhysicalPlan, remarks: Mapping[str, str] = {}) -> None:
        self._plan = plan
        self._remarks = remarks
        self.names = [_name(number, stage) for number, stage in enumerate(plan.stages)]
        named = zip(self.names, plan.stages, strict=True)
        self._homes = {node: name for name, stage in named for node in stage.nodes}
        self._joins = {
            side: node
            for stage in plan.stages
            for node in stage.nodes
            if isinstance(node.step, Join)
            for side in node.inputs
        }

    def __str__(self) -> str:
        lines = []
        for name, stage in zip(self.names, self._plan.stages, strict=True):
            resources = "".join(f", {k}={v}" for k, v in (stage.resources or {}).items())
            lines += [f"stage {name}{resources}:", *(f"  {line}" for line in self.lines(stage))]
        return "\n".join(lines)

    def lines(self, stage: Stage) -> Iterator[str]:
        """Yield one line per step of a stage, with indented lines that say where the rows go."""
        if self._plan.statement_spec:
            yield self._describe_statement(self._plan.statement_spec)
        elif self._plan.is_single_task:
            yield "the inputs are small, so one task runs all steps"
        reads = (node for node in stage.program.inputs.values() if isinstance(node.step, Read))
        for name in dict.fromkeys(self._homes[node] for node in reads if node not in stage.nodes):
            yield f"after a broadcast, begin with the steps from stage {name} on"
        for node in stage.nodes:
            read = self._plan.reads.get(node.name)
            if read and read.source:
                remarks = self._describe_pruning(node) + self._remarks.get(node.name, "")
                yield read.source.describe(node.wanted) + remarks
                yield from map(str, node.step.draws if isinstance(node.step, Read) else ())
            elif isinstance(node.step, Exchange):
                if not (isinstance(node.step, Result) or self._plan.is_single_task):
                    yield f"  {self._destination(node.step)}"
            elif text := str(node.step):
                is_partial = text.endswith(", within each task")
                if not (is_partial and self._plan.is_single_task):
                    yield text
        for node in stage.program.inputs.values():
            is_last_hop = getattr(node.step, "arrival", None) == stage.program.number + 1
            if isinstance(node.step, Ranges) and is_last_hop:
                yield "cut the rows of the sort into ranges"
            elif isinstance(node.step, Exchange) and not stage.nodes:
                yield f"pass on the rows of stage {self._homes[node]}"

    def _describe_statement(self, spec: StatementSpec) -> str:
        text = "one task runs all steps as one statement"
        if self._plan.thread_obstacle:
            return f"{text}, with one thread, because {self._plan.thread_obstacle}"
        return f"{text}, with the free slots of its node" if spec.threads_max > 1 else text

    def _describe_pruning(self, read: Operator) -> str:
        scans = (scan for stage in self._plan.stages for scan in stage.program.pruned)
        keys = [pairs for name, _, pairs in scans if name == read.name]
        columns = ", ".join(dict.fromkeys(column for pairs in keys for _, column, _ in pairs))
        if columns:
            return f"; skip what joins rule out by {columns}"
        return "; skip all if a join's other side is empty" if keys else ""

    def steps(self, sql: str = "") -> tuple[PlanStep, ...]:
        """Return the plan as a graph without exchanges, for the tree on the job's page."""
        steps: list[PlanStep] = []
        positions: dict[Operator, int] = {}
        for node in walk(self._plan.root):
            children = list(node.inputs)
            if isinstance(node.step, Join) and node.step.how == "inner":  # The large side leads.
                children.sort(key=lambda child: isinstance(child.step, SmallSide))
            inputs = tuple(positions[child] for child in children)
            text = shorten(self._step_text(node), STEP_CHARACTERS_MAX)
            if text:
                positions[node] = len(steps)
                steps.append(PlanStep(text, inputs, (node.number,), self._homes.get(node, "")))
                continue
            # A step without a text only passes rows on, so its count belongs to its input.
            positions[node] = inputs[0]
            shown = steps[inputs[0]]
            steps[inputs[0]] = replace(shown, operators=(*shown.operators, node.number))
        steps[-1] = replace(steps[-1], sql=shorten(without_tag_tokens(sql), SQL_CHARACTERS_MAX))
        return tuple(steps)

    def _step_text(self, node: Operator) -> str:
        read = self._plan.reads.get(node.name)
        if read and read.source and isinstance(node.step, Read):
            return "; ".join([read.source.describe(node.wanted), *map(str, node.step.draws)])
        is_sort_key = isinstance(node.step, Project) and KEY in node.step.results
        return "" if is_sort_key or isinstance(node.step, Exchange | Settle) else str(node.step)

    def decisions(self, stage: Stage) -> Iterator[Decision]:
        """Yield the run-time decisions that are made when the stage finishes."""
        if stage.program.may_hand_over:
            text = f"only {{size}} remain, so one task of stage {self.names[-1]} runs the rest"
            yield Decision(hand_over_name(stage.program.number), 0, "", text)
        for node in () if self._plan.is_single_task else stage.nodes:
            step = node.step
            if isinstance(step, SmallSide) and step.limits.rows is not None:
                join = self._joins[node]
                side = (
                    f"the {'right' if join.inputs[1] is node else 'left'} side of the {join.step}"
                )
                yield Decision(
                    step.limits.rows_name,
                    step.limits.rows,
                    f"{side} has {{size}}, and is broadcast",
                    f"{side} is too large for a broadcast, and is shuffled",
                )

    def _destination(self, step: Exchange) -> str:
        stage = f"stage {self.names[step.arrival]}"
        if isinstance(step, Ranges):
            return f"shuffle by sampled ranges to {stage}"
        if isinstance(step, Divide):
            return f"divide into small tasks of {stage}"
        if self._plan.stages[step.arrival].is_gathered:
            return f"gather in {stage}"
        if isinstance(step, RoundRobin):
            return f"deal out to {stage}"
        if step.keys is None or not (step.keys or isinstance(step, JoinSide)):
            return f"go to {stage}" if step.keys is None else f"go to one task of {stage}"
        shuffle = f"shuffle by {describe_keys(step.keys)}" if step.keys else "send all"
        if isinstance(step, SmallSide) and step.limits.rows is not None:
            return f"broadcast up to {format_size(step.limits.rows)}, else {shuffle} to {stage}"
        if isinstance(step, LargeSide) and step.limits.keys is not None:
            shuffle = f"drop keys that the other side lacks, and {shuffle}"
        if isinstance(step, LargeSide) and step.limits.rows is not None:
            return f"after a broadcast, run as one with {stage}; else {shuffle}"
        return f"{shuffle} to {stage}"


def shorten(text: str, characters_max: int) -> str:
    """Truncate a string, and escape any invalid Unicode in it."""
    text = text.encode(errors="backslashreplace").decode()
    return text if len(text) <= characters_max else f"{text[: characters_max - 3]}..."


def _name(number: int, stage: Stage) -> str:
    if not number:
        return FIRST_STAGE
    if not stage.nodes:
        return f"pass{number}"
    steps = (node.step for node in stage.nodes if not isinstance(node.step, Exchange | Settle))
    for step in steps:
        if isinstance(step, Join | Read):
            return f"{type(step).__name__.lower()}{number}"
        words = str(step).split()
        if words:
            return f"{words[0]}{number}"
    return f"write{number}"
