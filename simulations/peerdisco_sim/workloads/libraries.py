"""A workload whose jobs need libraries or environments that one node, or every node, lacks.

A map fails on a node that should have got no task. See `world/libraries.py` for the names.
"""

import dataclasses
from collections.abc import Iterator, Mapping

from peerdisco.functions import Task
from peerdisco.jobpack import PYTHON
from peerdisco.messages import Environment, Library, Need
from peerdisco.spec.reports.library_notes import OTHER_VERSIONS
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram, count_words, word_count
from peerdisco_sim.workloads.work import Work
from peerdisco_sim.world.libraries import ALL, MISSING, OTHER


def count_unless_on(text: str, params: str) -> Iterator[tuple[str, int]]:
    """Count words, but raise ImportError on the node that `params` names. This is the map."""
    if params in (Task.host, ALL):
        raise ImportError(f"{Task.host} is not ready for this job")
    return count_words(text, None)


class LibrariesWork(Work):
    """Runs jobs with unavailable libraries from several clients, until the fault phase ends."""

    defaults: Mapping[str, Value] = {"clients": 2, "jobs_max": 8, "pause_s": 1.5}

    async def work(self) -> None:
        await self.in_parallel("clients", self._run_jobs)

    async def _run_jobs(self, user: int) -> None:
        draws, client = self.draws(user), self.client()

        async def run_job(number: int) -> None:
            program = self._program(draws)
            finished = await JobRunner(self, client).run(f"libraries-{user}-{number}", program)
            if finished is not None:
                warnings = [text for text in finished.view.warnings if OTHER_VERSIONS in text]
                if len(warnings) != (program.environment is None):
                    self.wrong("J1 not one warning", f"{finished.view.name}: {warnings}")

        await self.in_turn(draws, run_job)

    def _program(self, draws: Stream) -> SampleProgram:
        where = ALL if draws.random() < 0.2 else draws.choice(self.arena.cluster.names)
        program = word_count(draws)
        program = dataclasses.replace(
            program,
            functions={**program.functions, "map": count_unless_on, "params": where},
            unable=where,
        )
        if draws.random() < 0.5:
            lock = f"{MISSING}{where}=={draws.randint(1, 2)}\n"
            return dataclasses.replace(program, environment=Environment(PYTHON, lock))
        names = MISSING + where, OTHER + ALL
        return dataclasses.replace(
            program, libraries=tuple(Library(name, name, "1.0", Need.LOAD) for name in names)
        )
