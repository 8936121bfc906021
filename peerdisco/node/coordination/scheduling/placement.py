"""Matches a job's stages to nodes by total capacity, and explains why no node fits.

Only a node itself knows which of its resources are free (`coordination/agent/slots.py`). It
requests tasks for one *need* (a task's resource requirements) at a time, and the response lists the
needs of the next tasks that it could run. This module is pure.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence, Sized
from dataclasses import dataclass

from peerdisco.messages import GPU, Capacity, JobSpec, Resources
from peerdisco.spec.resources import missing_labels, reserved, resources_of
from peerdisco_common.units import format_size

ONE_SLOT = Resources()
"""The need of a task that requests no resources."""
NEARLY_LARGEST = 0.9
"""A node with this fraction of the largest memory counts as equal, as similar machines vary."""

Capacities = Mapping[str, Capacity]
"""The capacity of each node that has announced one."""


@dataclass(frozen=True, slots=True)
class StageFit:
    """The resources that each task of a stage needs, and the nodes that may run those tasks.

    Attributes:
        lack: The warning to show the user if no node fits.
    """

    need: Resources
    nodes: Collection[str]
    lack: str = ""


class Placement:
    """Holds the eligible nodes for each stage. The parts of a coordinator share one instance.

    Attributes:
        stages: The latest fit of each stage. Empty if the job requests no resources.
    """

    def __init__(self) -> None:
        self.stages: Sequence[StageFit] = ()

    def nodes(self, stage: int, able: Collection[str]) -> Collection[str]:
        """Return the nodes that fit a stage, or `able` if the job requests no resources."""
        return self.stages[stage].nodes if self.stages else able

    def admits(self, stage: int, node: str, need: Resources | None = None) -> bool:
        """Return True if the node fits the stage, and `need` is None or equals the stage's need."""
        if not self.stages:
            return True
        fit = self.stages[stage]
        return node in fit.nodes and need in (None, fit.need)

    def needs(self, node: str) -> list[Resources]:
        """Return the distinct resource needs of the stages that the node fits."""
        return list(dict.fromkeys(fit.need for fit in self.stages if node in fit.nodes))

    def lacks(self, idle: Sequence[Sized]) -> tuple[str, ...]:
        """Return the warnings of stages that fit no node and are unopened or have waiting tasks."""
        fits = enumerate(self.stages)
        return tuple(fit.lack for n, fit in fits if fit.lack and (n >= len(idle) or idle[n]))


def needs_of(spec: JobSpec) -> list[Resources]:
    """Return each stage's resource need, or an empty list if no stage requests resources."""
    needs = [resources_of(spec, stage) for stage in range(len(spec.stages))]
    return needs if any(need != ONE_SLOT for need in needs) else []


def suffices(capacity: Capacity, need: Resources) -> bool:
    """Return True if a node has the slots, GPUs and labels that a task needs.

    Memory is not checked, because a task that needs more than the node has can still run alone.
    """
    is_enough = max(1, need.slots) <= capacity.slots and need.gpus <= capacity.gpus * GPU
    return is_enough and not missing_labels(need.labels, capacity.labels)


def suitable(need: Resources, nodes: Collection[str], capacities: Capacities) -> list[str]:
    """Return the nodes that can run a task. A node of unknown capacity counts as one slot."""
    return [node for node in nodes if suffices(capacities.get(node, Capacity(1)), need)]


def fit_stages(
    spec: JobSpec, able: Collection[str], capacities: Capacities, name_of: Callable[[str], str]
) -> tuple[StageFit, ...]:
    """Return the fit of each stage among the `able` nodes, with a warning where none fits."""
    fits = []
    for stage, need in zip(spec.stages, needs_of(spec), strict=False):
        nodes, lack = _with_memory(need, suitable(need, able, capacities), capacities), ""
        if not nodes and _is_choosy(need):
            lack = (
                f"the job waits: {_needs(stage.name, need)}, and any node that has that is paused, "
                f"down or gone{_best(need, able, capacities, name_of)}. Resume or start such a "
                "node, or kill the job"
            )
        fits.append(StageFit(need, dict.fromkeys(nodes), lack))
    return tuple(fits)


def refusal(
    spec: JobSpec, nodes: Collection[str], capacities: Capacities, name_of: Callable[[str], str]
) -> str:
    """Explain why these nodes can never run the job, or return "" if they might."""
    # A node whose capacity is unknown may have what the job needs.
    if not nodes or any(node not in capacities for node in nodes):
        return ""
    for stage, need in zip(spec.stages, needs_of(spec), strict=False):
        if _is_choosy(need) and not suitable(need, nodes, capacities):
            return (
                f"{_needs(stage.name, need)}, and no node has that"
                f"{_best(need, nodes, capacities, name_of)}. Ask for less, or first start a node "
                "that has it"
            )
    return ""


def sole_nodes(spec: JobSpec, nodes: Collection[str], capacities: Capacities) -> dict[int, str]:
    """Map each stage that reserves memory or GPUs and fits exactly one node to that node."""
    found = {}
    for stage, need in enumerate(needs_of(spec)):
        fitting = _with_memory(need, suitable(need, nodes, capacities), capacities)
        if (need.memory_bytes or need.gpus) and len(fitting) == 1 and fitting[0] in capacities:
            found[stage] = fitting[0]
    return found


def refusal_beside_run(spec: JobSpec, stage: int, run: Resources, node: str, has: Capacity) -> str:
    """Explain why a stage cannot share its only node with the job's run, or return ""."""
    need = resources_of(spec, stage)
    run = reserved(run, has)
    shares_device = need.gpus + run.gpus <= GPU
    devices = math.ceil(need.gpus / GPU) + math.ceil(run.gpus / GPU)
    if devices > has.gpus and not shares_device:
        wanted = f"gpus={need.gpus / GPU:g}"
        taken = f"{run.gpus / GPU:g} of its {_counted(has.gpus, 'GPU')}"
    elif reserved(need, has).memory_bytes + run.memory_bytes > has.memory_bytes:
        wanted = f"{format_size(need.memory_bytes)} of memory"
        taken = f"{format_size(run.memory_bytes)} of its {format_size(has.memory_bytes)}"
    else:
        return ""
    return (
        f"each task of stage {spec.stages[stage].name!r} needs {wanted}. Only {node} could run it, "
        f"but the run {spec.parent_run} reserves {taken} until the program ends. Ask for less for "
        "the run or for the job, or first start another node"
    )


def _with_memory(need: Resources, nodes: Sequence[str], capacities: Capacities) -> Sequence[str]:
    """Return the nodes that have enough memory or, if none has, those with the most.

    Nodes whose memory is unknown are always included.
    """
    sizes = {node: capacities[node].memory_bytes for node in nodes if node in capacities}
    largest = max(sizes.values(), default=0)
    least = need.memory_bytes if need.memory_bytes <= largest else largest * NEARLY_LARGEST
    return [node for node in nodes if not 0 < sizes.get(node, 0) < least]


def _is_choosy(need: Resources) -> bool:
    """Return True if a node with one slot, no GPU and no labels could not run the task."""
    return not suffices(Capacity(1), need)


def _needs(stage: str, need: Resources) -> str:
    options = {
        "cpus": need.cpus if need.slots > 1 else 0,
        "gpus": need.gpus and f"{need.gpus / GPU:g}",
        "labels": ",".join(need.labels),
    }
    wanted = " and ".join(f"{name}={value}" for name, value in options.items() if value)
    return f"each task of stage {stage!r} needs {wanted}"


def _best(
    need: Resources, nodes: Collection[str], capacities: Capacities, name_of: Callable[[str], str]
) -> str:
    """Describe the node that comes closest to meeting a need, or return "" if none is known."""

    def shortfall(node: str) -> float:
        has = capacities[node]
        gpus = max(0.0, 1 - has.gpus * GPU / need.gpus) if need.gpus else 0.0
        labels = len(missing_labels(need.labels, has.labels))
        return max(0.0, 1 - has.slots / max(1, need.slots)) + gpus + labels

    best = min((node for node in nodes if node in capacities), key=shortfall, default=None)
    if best is None:
        return ""
    has = capacities[best]
    labels = f"the labels {','.join(has.labels)}" if has.labels else "no labels"
    amounts = f"{_counted(has.slots, 'slot')}, {_counted(has.gpus, 'GPU')}"
    return f"; the closest is {name_of(best)}, with {amounts} and {labels}"


def _counted(count: int, noun: str) -> str:
    return f"{count or 'no'} {noun}{'' if count == 1 else 's'}"
