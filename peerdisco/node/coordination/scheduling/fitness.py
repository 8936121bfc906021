"""`Fitness`: works out which nodes are currently eligible to run a job's tasks.

Eligibility depends on a node's release, Python version, resources and libraries, and on whether it
is paused. The coordinator evaluates it periodically, and `core.py` acts on the result. Problems
that only a failed attempt reveals, such as a full disk, are handled in `state/giving_up.py`.

This module is pure.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from peerdisco.messages import JobSpec, Resources
from peerdisco.node.coordination.scheduling.placement import (
    Capacities,
    StageFit,
    fit_stages,
    needs_of,
    suitable,
)
from peerdisco.node.coordination.scheduling.readiness import Candidates, NodeReadiness
from peerdisco.spec.wire_versions import Feature, Wires, nodes_of_release, supports


@dataclass(frozen=True, slots=True)
class Fitness:
    """Describes which nodes can run one job, and whether others may become able to.

    Attributes:
        unfit: The live nodes that must not receive any of the job's tasks.
        has_paused: Whether a node that could run the job is paused.
        has_absent: Whether a node is down and may return, or is still preparing for the job.
        may_restart: Whether the job could restart on nodes of the coordinator's newer release.
        stages: The eligible nodes for each stage. Empty if the job requests no resources.
        candidates: The nodes that could run each stage, whether or not they are ready. Empty if the
            job requires no libraries or environment.
    """

    unfit: Collection[str] = ()
    has_paused: bool = False
    has_absent: bool = False
    may_restart: bool = False
    stages: tuple[StageFit, ...] = ()
    candidates: tuple[Candidates, ...] = ()


ALL_FIT = Fitness()


def judge_fitness(
    alive: Sequence[str],
    wires: Wires,
    *,
    job_wire: int,
    own_wire: int,
    other_python: Collection[str],
    paused: Collection[str],
    spec: JobSpec,
    capacities: Callable[[], Capacities],
    name_of: Callable[[str], str],
    readiness: NodeReadiness,
    without_ephemeral: Callable[[Collection[str]], Sequence[str]],
) -> Fitness:
    """Evaluate which nodes can run a job. `own_wire` is the coordinator's wire version."""
    same = nodes_of_release(alive, wires, job_wire)
    newer = nodes_of_release(alive, wires, own_wire) if own_wire > job_wire else []
    # If no node has the job's Python version, exclude none of them. The tasks then fail with an
    # error that tells the user what to do.
    if any(node not in other_python for node in (*same, *newer)):
        same = [node for node in same if node not in other_python]
        newer = [node for node in newer if node not in other_python]
    living = set(alive)
    absent = [node for node in wires if node not in living]
    candidates = (Candidates(same, absent),) * len(spec.stages)
    same = [node for node in same if not readiness.is_unable(node)]
    able = [node for node in same if node not in paused]
    stages: tuple[StageFit, ...] = ()
    if supports(job_wire, Feature.RESOURCES) and (needs := needs_of(spec)):
        has = capacities()
        candidates = tuple(_with_resources(candidates[0], need, has) for need in needs)
        stages = fit_stages(spec, able, has, name_of)
        # Avoid ephemeral nodes if possible, because a run restarts whenever its node disappears.
        if spec.run is not None:
            stages = tuple(
                replace(fit, nodes=without_ephemeral(fit.nodes) or fit.nodes) for fit in stages
            )
        able = [node for fit in stages for node in fit.nodes]
        same = [node for need in needs for node in suitable(need, same, has)]
        absent = [node for need in needs for node in suitable(need, absent, has)]
    if held_back := frozenset(readiness.held_back(able)):
        stages = tuple(
            replace(fit, nodes={node: None for node in fit.nodes if node not in held_back})
            for fit in stages
        )
    return Fitness(
        unfit=held_back.union(living.difference(able)),
        has_paused=any(node in paused for node in (*same, *newer)),
        has_absent=bool(absent) or any(map(readiness.is_preparing, held_back)),
        may_restart=any(node not in paused for node in newer),
        stages=stages,
        candidates=candidates if readiness.applies else (),
    )


def _with_resources(nodes: Candidates, need: Resources, has: Capacities) -> Candidates:
    living = suitable(need, nodes.living, has)
    return Candidates(living, suitable(need, nodes.absent, has), len(living) < len(nodes.living))
