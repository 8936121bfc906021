"""A workload in which a stream of small queries meets a batch job that fills every slot.

`checkers/resources.py` judges how many tasks the nodes run. Here the batch job must keep making
progress (J21), and each query must end with the right result.
"""

import asyncio
import dataclasses
from collections.abc import Iterator, Mapping

from peerdisco.messages import RunOptions
from peerdisco_sim.run.client import ClientError
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.jobs import WATCH_TIMEOUT_S, JobRunner
from peerdisco_sim.workloads.programs import SampleProgram, add_up, count_words, word_count
from peerdisco_sim.workloads.work import Work
from peerdisco_sim.world.processes import computing

BATCH_TASK_S = 2.0
QUERY_TASK_S = 0.5
STALL_S_MAX = 15.0
"""Without faults, a task of the batch job must finish at least this often."""
OPTIONS = RunOptions(backups=False, timeout_s=30.0)
"""Without backups, only the time limit ends a hanging task."""


def count_for_batch(text: str, params: object) -> Iterator[tuple[str, int]]:
    """Count words slowly. This is a map function."""
    computing().spend(BATCH_TASK_S)
    return count_words(text, params)


def count_for_query(text: str, params: object) -> Iterator[tuple[str, int]]:
    """Count words in a task that takes QUERY_TASK_S. This is a map function."""
    computing().spend(QUERY_TASK_S)
    return count_words(text, params)


class SharingWork(Work):
    """Runs one long job, and small queries from several clients, until the fault phase ends."""

    defaults: Mapping[str, Value] = {"clients": 6, "queries_max": 40, "batch_tasks": 400}

    async def work(self) -> None:
        runner = JobRunner(self, self.client())
        texts = tuple(f"w{number}" for number in range(self.number("batch_tasks")))
        functions = {"map": count_for_batch, "reduce": add_up}
        batch = await runner.submit("batch", SampleProgram(functions, texts, options=OPTIONS))
        if not batch:
            return
        async with asyncio.TaskGroup() as group:
            for user in range(self.number("clients")):
                group.create_task(self._run_queries(user))
            await self._watch_progress(runner, batch)
            await runner.end(batch, purge=False)

    async def _run_queries(self, user: int) -> None:
        draws = self.draws(user)
        client = self.client()
        for number in range(self.number("queries_max")):
            program = word_count(draws, draws.randint(1, 3))
            query = dataclasses.replace(
                program,
                functions={**program.functions, "map": count_for_query},
                texts=tuple(text.replace("\n", " ") for text in program.texts),
                options=OPTIONS,
                is_small_sql=True,
            )
            await JobRunner(self, client).run(f"query-{user}-{number}", query)
            if self.stopping:
                return

    async def _watch_progress(self, runner: JobRunner, batch: str) -> None:
        """Follow the batch job until the fault phase ends, and report if the queries starve it."""
        version = done = 0
        progressed_at = self.now
        while not self.stopping:
            try:
                view = await runner.look(batch, version, retry_for_s=WATCH_TIMEOUT_S)
            except ClientError as error:
                self.timed_out(f"watching {batch}", error)
                return
            if view.state.is_final:
                return
            version = view.version
            if (now_done := sum(stage.done for stage in view.stages)) != done:
                done = now_done
                progressed_at = self.now
            elif self.now > progressed_at + STALL_S_MAX and not self.arena.schedule.faults:
                self.wrong("J21 starved", f"{batch} has finished no task for {STALL_S_MAX:.0f} s")
                return
