"""`Fitness`: which nodes may run a job's tasks now, by what they announce. Pure.

The coordinator judges that at intervals, and `core.py` acts on it. What only a failed attempt can
show, such as a full disk, is in `giving_up.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from peerdisco.coordination.state.placement import (
    Capacities,
    StageFit,
    fit_stages,
    needs_of,
    suitable,
)
from peerdisco.coordination.state.wire_versions import PLACING_WIRE, Wires, nodes_of_release
from peerdisco.messages import JobSpec


@dataclass(frozen=True, slots=True)
class Fitness:
    """The nodes of the cluster as one job sees them.

    Attributes:
        unfit: Living nodes that get none of its tasks.
        has_paused: Whether a node that could run it is paused.
        has_absent: Whether a node is down that may return.
        may_restart: Whether nodes of the coordinator's release, a newer one, could run it.
        stages: The nodes for each stage; empty if the job asks for no resources.
    """

    unfit: Collection[str] = ()
    has_paused: bool = False
    has_absent: bool = False
    may_restart: bool = False
    stages: tuple[StageFit, ...] = ()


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
) -> Fitness:
    """The fitness of the nodes for a job, as a coordinator of the version `own_wire` judges it."""
    same = nodes_of_release(alive, wires, job_wire)
    newer = nodes_of_release(alive, wires, own_wire) if own_wire > job_wire else []
    # If none has the job's Python, they all get tasks: the errors say what the user should do.
    if any(node not in other_python for node in (*same, *newer)):
        same = [node for node in same if node not in other_python]
        newer = [node for node in newer if node not in other_python]
    able, living = [node for node in same if node not in paused], set(alive)
    absent = [node for node in wires if node not in living]
    stages: tuple[StageFit, ...] = ()
    if job_wire >= PLACING_WIRE and (needs := needs_of(spec)):
        has = capacities()
        stages = fit_stages(spec, able, has, name_of)
        able = [node for fit in stages for node in fit.nodes]
        same = [node for need in needs for node in suitable(need, same, has)]
        absent = [node for need in needs for node in suitable(need, absent, has)]
    return Fitness(
        unfit=frozenset(living.difference(able)),
        has_paused=any(node in paused for node in (*same, *newer)),
        has_absent=bool(absent),
        may_restart=any(node not in paused for node in newer),
        stages=stages,
    )
