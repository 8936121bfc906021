"""A workload whose jobs have equal results, which are purged and stored again all the time.

Equal results are one blob with several owners. A purge on one node can therefore overtake the next
upload on another node, so that the replicas disagree about whether the blob is needed (rule V4).
"""

from collections.abc import Mapping

from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import word_count
from peerdisco_sim.workloads.work import Work


class RepeatsWork(Work):
    """Runs the same word count from several clients, and purges all jobs but the last ones."""

    defaults: Mapping[str, Value] = {"clients": 2, "pause_s": 0.5}

    async def work(self) -> None:
        await self.in_parallel("clients", self._repeat)

    async def _repeat(self, number: int) -> None:
        runner = JobRunner(self, self.client())
        draws = self.draws(number)
        program = word_count(self.draws("program"), inputs=2)
        while not self.stopping:
            await runner.run(f"{self.name}-{number}-{len(runner.taken)}", program)
            await self.pause(draws, self.seconds("pause_s"))
            if not runner.taken or self.stopping:
                return
            await runner.end(runner.taken[-1], purge=True)
