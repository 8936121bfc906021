"""A physical plan in words, for `explain()` and the page of its job."""

from __future__ import annotations

from collections.abc import Iterator

from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Ranges, Result, SmallSide
from peerdisco.dataset.plan.python_steps import Read, Settle
from peerdisco.dataset.plan.sql_steps import EVERY, Join
from peerdisco.dataset.plan.stages import Operator, PhysicalPlan, Stage
from peerdisco.messages import Decision
from peerdisco_common.units import format_size


class Description:
    """The names of a plan's stages, and what each does."""

    def __init__(self, plan: PhysicalPlan) -> None:
        self._plan = plan
        self.names = [_name(number, stage) for number, stage in enumerate(plan.stages)]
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
        """A line for each step, below which is said where its rows go."""
        for node in stage.nodes:
            if isinstance(node.step, Read):
                yield self._read(node, stage)
            elif isinstance(node.step, Exchange):
                if not isinstance(node.step, Result):
                    yield f"  {self._destination(node.step)}"
            elif text := str(node.step):
                yield text
        for node in stage.program.inputs.values():
            is_last_hop = getattr(node.step, "arrival", None) == stage.program.number + 1
            if isinstance(node.step, Ranges) and is_last_hop:
                yield "cut the rows of the sort into ranges"
        if not stage.nodes and not any(isinstance(n.step, Ranges) for n in stage.program.graph):
            yield "pass on the rows that later stages need"

    def decisions(self, stage: Stage) -> Iterator[Decision]:
        """What is decided when a stage is complete."""
        for node in stage.nodes:
            if isinstance(step := node.step, SmallSide) and step.limits.rows is not None:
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

    def _read(self, node: Operator, stage: Stage) -> str:
        source = self._plan.reads[node.name].source
        assert source is not None
        stages = zip(self.names, self._plan.stages, strict=True)
        *_, (name, last) = (
            one for one in stages if any(i.name == node.name for i in one[1].inputs)
        )
        later = "" if last is stage else f"; after broadcasts, as late as in stage {name}"
        return source.described(node.wanted) + later

    def _destination(self, step: Exchange) -> str:
        stage = f"stage {self.names[step.arrival]}"
        if isinstance(step, Ranges):
            return f"shuffle by sampled ranges to {stage}"
        if not step.keys:
            return f"go to {stage}" if step.keys is None else f"go to one task of {stage}"
        shuffle = f"shuffle by {'all columns' if step.keys == EVERY else ', '.join(step.keys)}"
        if isinstance(step, SmallSide) and step.limits.rows is not None:
            return f"broadcast up to {format_size(step.limits.rows)}, else {shuffle} to {stage}"
        if isinstance(step, LargeSide):
            thinning = (
                "" if step.limits.keys is None else "drop keys that the other side lacks, and "
            )
            joining = "" if step.limits.rows is None else "join with the broadcast side, else "
            return f"{joining}{thinning}{shuffle} to {stage}"
        return f"{shuffle} to {stage}"


def _name(number: int, stage: Stage) -> str:
    if not number:
        return "read"
    if not stage.nodes:
        return f"pass{number}"
    steps = (node.step for node in stage.nodes if not isinstance(node.step, Exchange | Settle))
    for step in steps:
        if isinstance(step, Join | Read):
            return f"{type(step).__name__.lower()}{number}"
        if words := str(step).split():
            return f"{words[0]}{number}"
    return f"write{number}"
