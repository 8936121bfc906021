"""Which stage reads which of a job's named inputs, and the decisions that this depends on. Pure.

The first stage reads all that no stage lists. A later stage has a *scan task* for each part of the
inputs that it lists with conditions that hold, after the tasks of its grouping. Whoever writes the
conditions must see to it that they hold in one stage at most. `pruning.py` may leave out parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from peerdisco.messages import Decision, Grouping, Input, JobSpec, StageSpec
from peerdisco.spec.contributions import Gathered
from peerdisco.spec.pruning import prune
from peerdisco.spec.wire_versions import Feature
from peerdisco_common.units import format_size

SIZE = "{size}"
NO_INPUT = ("raw://nothing",)
"""A placeholder input of a query, which creates a task that reads no file."""
HAND_OVER = "peerdisco-hand-over"
"""Begins the names of the placeholder inputs whose task runs the rest of a small query."""

Contributions = Callable[[int], Mapping[str, Gathered]]
"""Returns the contributions of the stages before a given one."""


def read_later(stages: Sequence[StageSpec]) -> frozenset[str]:
    """The names of the inputs that the first stage leaves to others."""
    later = frozenset(one.name for stage in stages[1:] for one in stage.inputs)
    return later.difference(one.name for stage in stages[:1] for one in stage.inputs)


def may_read(stages: Sequence[StageSpec], stage: int, name: str) -> bool:
    """Whether a stage reads a named input, at least after some decisions."""
    if not stage:
        return name not in read_later(stages)
    return any(one.name == name for one in stages[stage].inputs)


def scanned_by(
    stages: Sequence[StageSpec],
    stage: int,
    inputs: Sequence[Input],
    before: Contributions,
    *,
    may_prune: bool = True,
) -> list[int]:
    """The numbers of the inputs for which a stage after the first has scan tasks."""
    if not stage or not stages[stage].inputs:
        return []
    is_within = {
        one.name: _total(one, before(number + 1)) <= one.limit
        for number, earlier in enumerate(stages[:stage])
        for one in earlier.decisions
    }
    names = {
        one.name
        for one in stages[stage].inputs
        if all(map(is_within.get, one.within)) and not any(map(is_within.get, one.beyond))
    }
    numbers = [number for number, one in enumerate(inputs if names else ()) if one.name in names]
    prunings = [pruning for earlier in stages[:stage] for pruning in earlier.prunings]
    return prune(numbers, inputs, prunings, before(stage)) if may_prune and prunings else numbers


def decided(stages: Sequence[StageSpec], stage: int, before: Contributions) -> tuple[str, ...]:
    """The texts of a complete stage's decisions."""
    texts = []
    for one in stages[stage].decisions:
        total = _total(one, before(stage + 1))
        text = one.if_within if total <= one.limit else one.if_beyond
        texts.append(text.replace(SIZE, format_size(total)))
    return tuple(filter(None, texts))


def _total(decision: Decision, known: Mapping[str, Gathered]) -> int:
    return known[decision.name].total if decision.name in known else 0


def wire_of_plan(stages: Sequence[StageSpec]) -> int:
    """The lowest wire version whose coordinators make the tasks that these stages ask for."""
    used = {
        Feature.STAGE_INPUTS: any(one.inputs for one in stages),
        Feature.CONTRIBUTIONS: any(one.decisions for one in stages),
        Feature.SHARES: any(one.tasks_min or one.divides for one in stages),
        Feature.FEWER_TASKS: any(
            stage.inputs and stage.grouping is Grouping.GROUP_ALL for stage in stages[:1]
        ),
        Feature.CALL_LIMITS: any(one.calls for one in stages),
        Feature.CALL_BATCHES: any(
            limits.batch_size or limits.max_failures for stage in stages for limits in stage.calls
        ),
    }
    return max((feature.since for feature, is_used in used.items() if is_used), default=1)


def problems(spec: JobSpec) -> Iterator[str]:
    """Yield what is wrong with the inputs and decisions of a job's stages."""
    if spec.wire < (wire := wire_of_plan(spec.stages)):
        yield f"the job's stages need wire version {wire}"
    if not any(one.inputs or one.decisions for one in spec.stages):
        return
    if spec.by_ranges or spec.blocks is not None or any(one.concurrent for one in spec.stages):
        yield "stages with inputs or decisions need a pipeline without concurrent stages"
    made: set[str] = set()
    for number, stage in enumerate(spec.stages):
        if number and stage.inputs and stage.grouping not in (Grouping.SPLIT, Grouping.GROUP_LABEL):
            yield f"stage {stage.name!r} has inputs, so its grouping must be split or group_label"
        if len({one.name for one in stage.inputs}) < len(stage.inputs):
            yield f"stage {stage.name!r} lists an input twice"
        for name in (name for one in stage.inputs for name in (*one.within, *one.beyond)):
            if name not in made:
                yield f"stage {stage.name!r} depends on {name!r}, which no earlier stage decides"
        for decision in stage.decisions:
            if decision.name in made:
                yield f"two decisions are named {decision.name!r}"
            made.add(decision.name)
