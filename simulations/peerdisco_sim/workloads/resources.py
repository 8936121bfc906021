"""A workload whose concurrent jobs request slots, memory, GPUs and labels.

`checkers/resources.py` judges what the nodes run. Here each job must end with the right result.
"""

import dataclasses
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from peerdisco.messages import GPU
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_sim.run.schedule import Place, Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram, count_words, pipeline, word_count
from peerdisco_sim.workloads.work import Work
from peerdisco_sim.world.processes import computing

GIGABYTE = 1 << 30
MAP_REDUCE = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
TIMEOUT_S = 15.0
"""The tasks' time limit: without backups, or room for one, nothing else ends a hanging task."""


def count_greedily(text: str, params: object) -> Iterator[tuple[str, int]]:
    """Count words while holding so much memory that the smallest machine fits only one task."""
    process = computing()
    if not process.held_bytes:
        process.held_bytes = 3 * GIGABYTE // 2
        process.spend(0.5)
    return count_words(text, params)


def equipped_places(draws: Stream, count: int) -> tuple[Place, ...]:
    """Generate random resources for the machines, so that each kind exists at least twice.

    Jobs can then still finish if one machine stays broken.
    """
    kinds = [
        Place(
            slots=draws.randint(1, 6),
            memory_bytes=draws.choice((2, 4, 8)) * GIGABYTE,
            gpus=draws.randint(0, 3),
            labels=draws.choice(((), ("ssd",), ("ssd", "rack=a"), ("rack=b",))),
        )
        for _ in range(max(1, count // 2))
    ]
    return tuple(kinds[number % len(kinds)] for number in range(count))


class ResourcesWork(Work):
    """Runs jobs with random resource needs from several clients, until the fault phase ends."""

    defaults: Mapping[str, Value] = {"clients": 3, "jobs_max": 6, "pause_s": 1.5}

    async def work(self) -> None:
        await self.in_parallel("clients", self._run_jobs)

    async def _run_jobs(self, user: int) -> None:
        draws = self.draws(user)
        runner = JobRunner(self, self.client())
        await self.in_turn(
            draws, lambda turn: runner.run(f"resources-{user}-{turn}", self._program(draws))
        )

    def _program(self, draws: Stream) -> SampleProgram:
        program = pipeline(draws) if draws.random() < 0.5 else word_count(draws, 16)
        stages = tuple(self._asking(stage, draws) for stage in program.stages or MAP_REDUCE)
        if not program.stages and not stages[0].memory_bytes:  # so nodes have to end some tasks
            program = dataclasses.replace(
                program, functions={**program.functions, "map": count_greedily}
            )
        backups = draws.choice((None, False, True))
        options = replace(program.options, timeout_s=TIMEOUT_S, backups=backups)
        return dataclasses.replace(program, stages=stages, options=options, temporary=False)

    def _asking(self, stage: StageSpec, draws: Stream) -> StageSpec:
        """Give a stage random resource requests that at least one machine can satisfy.

        Only the memory request may be too large for every machine.
        """
        place = draws.choice(self.arena.schedule.places or (Place(),))
        gpus = (0, 300, 500, GPU, place.gpus * GPU) if place.gpus else (0,)
        names = [label.split("=")[0] for label in place.labels]
        return replace(
            stage,
            cpus=draws.choice((0, draws.randint(1, place.slots))),
            memory_bytes=draws.choice((0, 0, 1, 1, 3, 20)) * GIGABYTE,
            gpus=draws.choice(gpus),
            labels=draws.choice(((), place.labels, tuple(names[:1]))),
        )
