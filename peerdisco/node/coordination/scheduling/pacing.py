"""Decides which of a job's overlapping stages may start tasks on a node. This module is pure.

A stage waits for the stages before it if their processes would evict each other, because each
eviction loads a model again. Earlier stages wait for later ones while the node's disk is short.

A stage waits only for a task that is running or can start, so the job always makes progress, even
with one slot.
"""

from collections.abc import Callable, Collection, Sequence
from itertools import islice

from peerdisco.node.coordination.scheduling.placement import Placement
from peerdisco.node.coordination.state.dependencies import is_task_ready
from peerdisco.node.coordination.state.disks import Room
from peerdisco.node.coordination.state.overlap import find_next_producer, is_costly, is_suspended
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.resources import tasks_at_once

type Limits = dict[int, Sequence[int]]
"""For each stage that must wait, the tasks that may start nevertheless."""


class Pacing:
    """Holds back the tasks of one job. `measure_room` reports the state of a node's disk."""

    def __init__(
        self, placement: Placement, measure_room: Callable[[str], Room], scan_max: int
    ) -> None:
        self._placement = placement
        self._measure_room = measure_room
        self._scan_max = scan_max

    def find_limits(self, state: JobState, node: str, eligible_nodes: Collection[str]) -> Limits:
        """Return the stages that must not start their tasks on a node now."""
        limits: Limits = {}
        room = self._measure_room(node) if state.has_overlaps else Room.AMPLE
        for chain in _list_chains(state):
            fitting = self._select_fitting(state, chain, node)
            if room is not Room.AMPLE:
                limits |= self._spare_disk(state, chain, room, eligible_nodes)
            for stage in chain:
                is_free = stage in fitting and self._spares_model(state, stage, fitting, node)
                if not is_free or is_suspended(state, stage):
                    limits[stage] = ()
        return limits

    def _select_fitting(self, state: JobState, chain: list[int], node: str) -> list[int]:
        """Return the first stages of a chain, as far as their processes fit on a node together."""
        fits = self._placement.stages
        fitting: list[int] = []
        for stage in (stage for stage in chain if self._placement.admits(stage, node)):
            capacity = fits[stage].capacities.get(node) if fits else None
            if fitting and capacity is not None:
                together = (*fitting, stage)
                on_gpus = [other for other in together if fits[other].need.gpus]
                # Two parallel steps may both have a model in every process. Any other stage
                # without a GPU can do with the memory that is left.
                specs = state.stage_specs
                on_cpus = [
                    other
                    for other in together
                    if specs[other].overlaps
                    and not (specs[other].gathered_bytes or other in on_gpus)
                ]
                whole = on_gpus + (on_cpus if len(on_cpus) > 1 else [])
                memory_bytes = sum(
                    fits[other].need.memory_bytes
                    * (tasks_at_once(fits[other].need, capacity) if other in whole else 1)
                    for other in together
                )
                if len(on_gpus) > 1 or 0 < capacity.memory_bytes < memory_bytes:
                    break
            fitting.append(stage)
        return fitting

    def _spares_model(self, state: JobState, stage: int, fitting: list[int], node: str) -> bool:
        """Return False if another task of a stage would take the memory of an idle GPU process."""
        fits = self._placement.stages
        if not fits or fits[stage].need.gpus or not fits[stage].need.memory_bytes:
            return True
        capacity = fits[stage].capacities.get(node)
        model = next((fits[other].need for other in fitting if fits[other].need.gpus), None)
        if model is None or capacity is None or not capacity.memory_bytes:
            return True
        stages = (state.attempts[number].stage for number in state.attempts_on.get(node, ()))
        needs = (fits[other].need for other in (stage, *stages))
        taken = sum(need.memory_bytes for need in needs if not need.gpus)
        return taken + model.memory_bytes * tasks_at_once(model, capacity) <= capacity.memory_bytes

    def _spare_disk(
        self, state: JobState, chain: list[int], room: Room, eligible_nodes: Collection[str]
    ) -> Limits:
        """Hold back the stages before the last stage that can consume outputs."""
        writers = [stage for stage in chain[:-1] if not is_costly(state, stage)]
        if room is Room.PROMISED:
            return dict.fromkeys(writers, ())
        for stage in reversed(chain):
            earlier: Limits = {other: () for other in writers if other < stage}
            nodes = self._placement.get_nodes(stage, eligible_nodes)
            if is_suspended(state, stage) or not any(
                stage in self._select_fitting(state, chain, node) for node in nodes
            ):
                continue
            straggler = _find_straggler(state, stage) if stage in writers else None
            if straggler is None:
                idle = islice(state.idle[stage], self._scan_max)
                if any(is_task_ready(state, (stage, number)) for number in idle):
                    return earlier
            elif state.task((stage, straggler)).running:
                return earlier | {stage: ()}
            elif is_task_ready(state, (stage, straggler)):
                return earlier | {stage: (straggler,)}
        return {}


def _list_chains(state: JobState) -> list[list[int]]:
    """Return the unfinished stages that overlap with each other, in groups of at least two."""
    chains: list[list[int]] = []
    for number, stage in enumerate(state.stages if state.has_overlaps else ()):
        if not state.overlaps(number):
            chains.append([])
        if not stage.is_done:
            chains[-1].append(number)
    return [chain for chain in chains if len(chain) > 1]


def _find_straggler(state: JobState, number: int) -> int | None:
    """Return the task that keeps the next stage from reading the outputs of later tasks."""
    stage = state.stages[number]
    following = state.stages[number + 1]
    if not following.is_growing or following.is_outdated:
        return None
    position = find_next_producer(state, number + 1)
    return stage.numbers[position] if stage.done > position else None
