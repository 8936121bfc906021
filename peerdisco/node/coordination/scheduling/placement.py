"""Matches a job's stages to nodes by total capacity, and explains why no node fits.

Only a node itself knows which of its resources are free (`coordination/agent/slots.py`). It
requests tasks for one *need* (a task's resource requirements) at a time, and the response lists the
needs of the next tasks that it could run. This module is pure.
"""

import math
from collections.abc import Callable, Collection, Mapping, Sequence, Sized
from dataclasses import dataclass, field

from peerdisco.messages import GPU, Capacity, JobSpec, Resources
from peerdisco.spec.resources import missing_labels, reserved, resources_of
from peerdisco_common.units import format_size

ONE_SLOT = Resources()
"""The need of a task that requests no resources."""
NEARLY_LARGEST = 0.9
"""A node with this fraction of the largest memory counts as equal, as similar machines vary."""

type Capacities = Mapping[str, Capacity]
"""The capacity of each node that has announced one."""


@dataclass(frozen=True, slots=True)
class StageFit:
    """The resources that each task of a stage needs, and the nodes that may run those tasks.

    Attributes:
        warning: The warning to show the user if no node fits.
        capacities: The total resources of those nodes that have announced them.
    """

    need: Resources
    nodes: Collection[str]
    warning: str = ""
    capacities: Capacities = field(default_factory=dict)


class Placement:
    """Holds the eligible nodes for each stage. The parts of a coordinator share one instance.

    Attributes:
        stages: For each stage, its resource need and the nodes that may run it. Empty if the job
            requests no resources.
    """

    def __init__(self) -> None:
        self.stages: Sequence[StageFit] = ()

    def get_nodes(self, stage: int, eligible_nodes: Collection[str]) -> Collection[str]:
        """Return the nodes that have the resources for a stage.

        If no stage of the job requests resources, return `eligible_nodes`.
        """
        return self.stages[stage].nodes if self.stages else eligible_nodes

    def admits(self, stage: int, node: str, need: Resources | None = None) -> bool:
        """Return True if the node has the resources for the stage's tasks.

        If `need` is given, it must also equal the stage's resource need.
        """
        if not self.stages:
            return True
        fit = self.stages[stage]
        return node in fit.nodes and need in (None, fit.need)

    def list_needs(self, node: str) -> list[Resources]:
        """Return the distinct resource needs of the stages that the node can run."""
        return list(dict.fromkeys(fit.need for fit in self.stages if node in fit.nodes))

    def list_warnings(self, idle: Sequence[Sized]) -> tuple[str, ...]:
        """Return the warnings about stages that no node has the resources for.

        A stage is included only if it has not begun yet, or has tasks waiting.
        """
        return tuple(
            fit.warning
            for stage, fit in enumerate(self.stages)
            if fit.warning and (stage >= len(idle) or idle[stage])
        )


def list_needs(spec: JobSpec) -> list[Resources]:
    """Return each stage's resource need, or an empty list if no stage requests resources."""
    needs = [resources_of(spec, stage) for stage in range(len(spec.stages))]
    return needs if any(need != ONE_SLOT for need in needs) else []


def is_sufficient(capacity: Capacity, need: Resources) -> bool:
    """Return True if a node has the slots, GPUs and labels that a task needs.

    Memory is not checked, because a task that needs more than the node has can still run alone.
    """
    is_enough = max(1, need.slots) <= capacity.slots and need.gpus <= capacity.gpus * GPU
    return is_enough and not missing_labels(need.labels, capacity.labels)


def filter_suitable(need: Resources, nodes: Collection[str], capacities: Capacities) -> list[str]:
    """Return the nodes that can run a task. A node of unknown capacity counts as one slot."""
    return [node for node in nodes if is_sufficient(capacities.get(node, Capacity(1)), need)]


def fit_stages(
    spec: JobSpec, nodes: Collection[str], capacities: Capacities, name_of: Callable[[str], str]
) -> tuple[StageFit, ...]:
    """Return, for each stage, which of `nodes` have the resources to run its tasks.

    If no node qualifies, the stage's entry contains a warning.
    """
    fits = []
    for stage, need in zip(spec.stages, list_needs(spec), strict=False):
        fitting = _find_fitting_nodes(need, nodes, capacities)
        warning = ""
        if not fitting and _is_demanding(need):
            closest = _describe_closest_node(need, nodes, capacities, name_of)
            warning = (
                f"the job waits: {_describe_need(stage.name, need)}, and every node that has "
                f"these resources is paused, down or gone{closest}. Resume or start such a node, "
                "or kill the job"
            )
        fits.append(StageFit(need, dict.fromkeys(fitting), warning, capacities))
    return tuple(fits)


def explain_refusal(
    spec: JobSpec, nodes: Collection[str], capacities: Capacities, name_of: Callable[[str], str]
) -> str:
    """Explain why these nodes can never run the job, or return "" if they might."""
    # A node whose capacity is unknown may have what the job needs.
    if not nodes or any(node not in capacities for node in nodes):
        return ""
    for stage, need in zip(spec.stages, list_needs(spec), strict=False):
        if _is_demanding(need) and not filter_suitable(need, nodes, capacities):
            closest = _describe_closest_node(need, nodes, capacities, name_of)
            return (
                f"{_describe_need(stage.name, need)}, and no node has these resources{closest}. "
                "Ask for less, or first start a node that has them"
            )
    return ""


def find_sole_nodes(
    spec: JobSpec, nodes: Collection[str], capacities: Capacities
) -> dict[int, str]:
    """Find the stages that only one node can run, and map each stage to that node.

    Only stages that reserve memory or GPUs are considered.
    """
    sole_nodes = {}
    for stage, need in enumerate(list_needs(spec)):
        fitting = _find_fitting_nodes(need, nodes, capacities)
        if (need.memory_bytes or need.gpus) and len(fitting) == 1 and fitting[0] in capacities:
            sole_nodes[stage] = fitting[0]
    return sole_nodes


def explain_refusal_beside_run(
    spec: JobSpec, stage: int, run: Resources, node: str, capacity: Capacity
) -> str:
    """Explain why a stage cannot start, if its job's parent program holds needed resources.

    The parent program is the running program that submitted the job.

    `node` is the only node that could run the stage. Returns "" if both the stage and the program
    fit on that node.
    """
    need = resources_of(spec, stage)
    run = reserved(run, capacity)
    shares_device = need.gpus + run.gpus <= GPU
    devices = math.ceil(need.gpus / GPU) + math.ceil(run.gpus / GPU)
    if devices > capacity.gpus and not shares_device:
        wanted = f"gpus={need.gpus / GPU:g}"
        taken = f"{run.gpus / GPU:g} of its {_format_count(capacity.gpus, 'GPU')}"
    elif reserved(need, capacity).memory_bytes + run.memory_bytes > capacity.memory_bytes:
        wanted = f"{format_size(need.memory_bytes)} of memory"
        taken = f"{format_size(run.memory_bytes)} of its {format_size(capacity.memory_bytes)}"
    else:
        return ""
    return (
        f"each task of stage {spec.stages[stage].name!r} needs {wanted}. Only {node} could run it, "
        f"but the run {spec.parent_run} reserves {taken} until the program ends. Ask for less for "
        "the run or for the job, or first start another node"
    )


def _find_fitting_nodes(
    need: Resources, nodes: Collection[str], capacities: Capacities
) -> list[str]:
    """Return the nodes that can run a task and have enough memory for it.

    If no node has enough memory, the nodes with the most memory are returned. Nodes whose memory is
    unknown are always included.
    """
    candidates = filter_suitable(need, nodes, capacities)
    memory = {node: capacities[node].memory_bytes for node in candidates if node in capacities}
    largest = max(memory.values(), default=0)
    required = need.memory_bytes if need.memory_bytes <= largest else largest * NEARLY_LARGEST
    return [node for node in candidates if not 0 < memory.get(node, 0) < required]


def _is_demanding(need: Resources) -> bool:
    """Return True if a task needs several slots, a GPU or a node label."""
    return not is_sufficient(Capacity(1), need)


def _describe_need(stage: str, need: Resources) -> str:
    options = {
        "cpus": need.cpus if need.slots > 1 else 0,
        "gpus": need.gpus and f"{need.gpus / GPU:g}",
        "labels": ",".join(need.labels),
    }
    wanted = " and ".join(f"{name}={value}" for name, value in options.items() if value)
    return f"each task of stage {stage!r} needs {wanted}"


def _describe_closest_node(
    need: Resources, nodes: Collection[str], capacities: Capacities, name_of: Callable[[str], str]
) -> str:
    """Describe the node that comes closest to meeting a need, or return "" if none is known."""

    def measure_shortfall(node: str) -> float:
        capacity = capacities[node]
        gpus = max(0.0, 1 - capacity.gpus * GPU / need.gpus) if need.gpus else 0.0
        labels = len(missing_labels(need.labels, capacity.labels))
        return max(0.0, 1 - capacity.slots / max(1, need.slots)) + gpus + labels

    closest = min(
        (node for node in nodes if node in capacities), key=measure_shortfall, default=None
    )
    if closest is None:
        return ""
    capacity = capacities[closest]
    labels = f"the labels {','.join(capacity.labels)}" if capacity.labels else "no labels"
    amounts = f"{_format_count(capacity.slots, 'slot')}, {_format_count(capacity.gpus, 'GPU')}"
    return f"; the closest is {name_of(closest)}, with {amounts} and {labels}"


def _format_count(count: int, noun: str) -> str:
    return f"{count or 'no'} {noun}{'' if count == 1 else 's'}"
