"""Shortcuts that run a query with little data in fewer tasks.

- If all inputs are small, the job has one stage with one task.
- If a later stage finds that the data has become small, its only task *hands over* its input to a
  task of the last stage. The stages in between then have no tasks.

In both cases, one task runs the ordinary operators of several stages in *rounds*, and keeps the
rows of each exchange in a buffer (see `execution/rounds.py`). The shortcuts therefore change no
result. Stages that call Python functions are never combined, so they keep their parallelism.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, SmallSide
from peerdisco.dataset.plan.nodes import Node, find_consumers, walk
from peerdisco.dataset.plan.programs import Program, PrunedScan, Round, hand_over_name
from peerdisco.dataset.plan.python_steps import Function, Limit, Read, Tabulate
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan, Stage
from peerdisco.dataset.plan.stages.row_growth import unnests_generated_lists
from peerdisco.dataset.plan.stateful import find_uncombinable_nodes
from peerdisco.spec.messages.stage_messages import StageInput

HANDED_STAGES_MIN = 3
"""A hand-over takes two tasks, so it saves nothing unless this many stages remain."""


def find_combinable_inputs(plan: PhysicalPlan) -> list[str]:
    """Return the names of the inputs of which one task may read several files."""
    consumers = find_consumers(plan.root)
    excluded = find_uncombinable_nodes(plan.root)
    # A limit would stop before the later files, and miss their types and bad records.
    excluded.update(find_limited_reads(plan))
    for node, readers in consumers.items():
        # Types are inferred file by file, which needs a direct link from the source.
        if not node.is_typed and [type(reader.step) for reader in readers] != [Tabulate]:
            excluded.add(node)
    reads = (node for node in walk(plan.root) if isinstance(node.step, Read))
    return [node.name for node in reads if node not in excluded]


def find_limited_reads(plan: PhysicalPlan) -> set[Node]:
    """Return the sources that a limit may stop reading before their end."""
    limits = (n for n in walk(plan.root) if isinstance(n.step, Limit) and not n.step.is_final)
    return {read for limit in limits for read in _sources_in_same_task(limit)}


def has_part_per_input(plan: PhysicalPlan) -> bool:
    """Return True if the tasks that read a source may write the result's files themselves."""
    return bool(_sources_in_same_task(plan.root))


def _sources_in_same_task(last: Node) -> list[Node]:
    """Return the sources whose rows can reach a node without leaving the task that reads them."""
    reached = set(last.inputs)
    for node in reversed(walk(last)):
        ends_task = isinstance(node.step, Exchange) and not isinstance(node.step, LargeSide)
        if node in reached and not (ends_task and node.exchange.keys is not None):
            reached.update(node.inputs)
    return [node for node in reached if isinstance(node.step, Read)]


def as_single_task(plan: PhysicalPlan) -> PhysicalPlan:
    """Combine all stages of a plan into one stage, whose only task reads all inputs."""
    nodes = [node for stage in plan.stages for node in stage.nodes]
    stage = Stage(nodes, inputs=[StageInput(name) for name in plan.reads])
    stage.program = Program(
        number=0,
        graph=walk(plan.root),
        inputs={node.name: node for node in nodes if not node.inputs},
        operators=[node for node in nodes if node.inputs],
        bypassable=(),
        shuffles=False,
        rounds=tuple(_rounds(plan.stages)),
        pruned=tuple(scan for part in plan.stages for scan in _list_own_pruned_scans(part)),
    )
    return replace(plan, stages=[stage], is_single_task=True)


def _list_own_pruned_scans(stage: Stage) -> list[PrunedScan]:
    """Return the prunable scans that belong to a stage itself.

    Scans that the stage runs only after a broadcast are omitted, because an earlier round has
    already read them.
    """
    own = {node.name for node in stage.nodes}
    return [scan for scan in stage.program.pruned if scan[0] in own]


def allow_hand_overs(plan: PhysicalPlan) -> None:
    """Allow the SQL-only stages at the end of a plan to pass their input to the last stage."""
    stages = plan.stages
    first = len(stages)
    while first > 1 and _is_plain_sql(stages[first - 1]):
        first -= 1
    small_sides = [node.step for node in walk(plan.root) if isinstance(node.step, SmallSide)]
    last = stages[-1]
    for number in range(first, len(stages) - HANDED_STAGES_MIN + 1):
        stage = stages[number]
        pending = tuple(side.limits for side in small_sides if side.arrival >= number)
        stage.program = replace(stage.program, may_hand_over=True, pending_joins=pending)
        name = hand_over_name(number)
        last.inputs.append(StageInput(name, beyond=(name,)))
        last.program = replace(last.program, rounds=tuple(_rounds(stages[first:])))


def _is_plain_sql(stage: Stage) -> bool:
    nodes = (*stage.program.inputs.values(), *stage.program.operators)
    return not any(
        isinstance(node.step, Read | Function | Tabulate | Repartition)
        or unnests_generated_lists(node)
        for node in nodes
    )


def _rounds(stages: Sequence[Stage]) -> Iterator[Round]:
    """Yield the rounds in which a single task does the work of several stages.

    Each stage has one round for the exchanges that arrive in it, and one round for each of its
    sources.
    """
    for stage in stages:
        program = stage.program
        exchanges = (node for node in program.inputs.values() if isinstance(node.step, Exchange))
        arriving = [node for node in exchanges if node.exchange.arrival == program.number]
        sources = ([node] for node in stage.nodes if isinstance(node.step, Read))
        for entering in filter(None, [arriving, *sources]):
            yield entering, program.bypassable
