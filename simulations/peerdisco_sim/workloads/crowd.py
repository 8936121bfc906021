"""A workload in which several users run many small jobs, and kill or purge some of them.

The job checker finds anything that a killed job leaves on the nodes. This workload checks that the
user sees the job as dead, or as ready if it finished first. Some jobs are run twice, so that two
jobs own the same blobs. Those blobs must survive the purge of one job.
"""

import asyncio
import contextlib
from collections.abc import Mapping

from peerdisco_common.rest.jobs import JobPage, JobState
from peerdisco_common.urls import blob_id
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.run.stored import lacks_claim
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads import programs
from peerdisco_sim.workloads.jobs import FinishedJob, JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

KILL_CHANCE = 0.15
PURGE_CHANCE = 0.1
TWIN_CHANCE = 0.1
KILL_S_MAX = 1.5
LOOKED_AT_MAX = 8
OBSERVER_TIMEOUT_S = 10.0
LIST = f"{API}/jobs?prefix=small&limit=1000"


class CrowdWork(Work):
    """Runs many small jobs concurrently, kills or purges some, and checks the job listing."""

    defaults: Mapping[str, Value] = {"users": 4, "jobs_max": 15, "pause_s": 1.5}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._taken: dict[str, None] = {}
        self._kept: dict[str, None] = {}

    async def work(self) -> None:
        """Let all users work, then check that all their jobs are listed."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._observer())
            for number in range(self.number("users")):
                group.create_task(self._user(number))
        await self.recovered()
        await self._check_listing()

    async def _user(self, number: int) -> None:
        client = self.client()
        draws = self.draws(number)
        await self.in_turn(
            draws, lambda turn: self._run_one_job(client, draws, f"small{number}-{turn}")
        )

    async def _observer(self) -> None:
        """Periodically read a recent job's status and the job listing, through any node."""
        client = self.client()
        draws = self.draws("onlooker")
        runner = JobRunner(self, client)
        while not self.stopping:
            await self.pause(draws, self.seconds("pause_s"))
            if self._taken and not self.stopping:
                job = draws.choice(list(self._taken)[-LOOKED_AT_MAX:])
                with contextlib.suppress(ClientError):
                    await runner.look(job, 0, retry_for_s=OBSERVER_TIMEOUT_S)
                    await client.request("GET", LIST, retry_for_s=OBSERVER_TIMEOUT_S)

    async def _run_one_job(self, client: Client, draws: Stream, job: str) -> None:
        dice = draws.random()
        program = programs.word_count(draws, inputs=draws.choice((1, 2, 3)))
        runner = JobRunner(self, client)
        self._taken[job] = None
        if dice < KILL_CHANCE + PURGE_CHANCE:
            if job := await runner.submit(job, program):
                await asyncio.sleep(draws.uniform(0.0, KILL_S_MAX))
                await self._end(runner, job, purge=dice < PURGE_CHANCE)
        elif (finished := await runner.run(job, program)) is not None:
            self._kept[finished.view.name] = None
            if dice > 1.0 - TWIN_CHANCE and not self.stopping:
                await self._purge_twin(runner, finished, program)

    async def _purge_twin(
        self, runner: JobRunner, first: FinishedJob, program: SampleProgram
    ) -> None:
        """Check that purging a duplicate of a job leaves the original's results readable."""
        job = first.view.name
        twin = await runner.run(f"{job}-twin", program)
        # Skip the purge if a replica missed the first put: it may drop its copy until repair.
        machines = map(self.arena.cluster.node, self.arena.cluster.names)
        blobs = [blob_id(url) for url in first.urls]
        if twin is None or any(
            lacks_claim(machine, blob, job) for machine in machines for blob in blobs
        ):
            return
        if await runner.end(twin.view.name, purge=True):
            await runner.fetch(first.view)

    async def _end(self, runner: JobRunner, job: str, *, purge: bool) -> None:
        if not await runner.end(job, purge=purge) or purge:
            return
        view = await runner.wait(job)
        if view is not None and view.state not in (JobState.DEAD, JobState.READY):
            self.wrong("J4 killed and alive", f"{job} is {view.state}")

    async def _check_listing(self) -> None:
        """Check that every job that was ready appears in the list of jobs."""
        missing = dict(self._kept)
        client = self.client()
        end = self.now + RECOVERY_TIMEOUT_S
        while missing and self.now < end:
            try:
                page = await client.call("GET", LIST, JobPage)
            except Refused as error:
                self.wrong("J5 no list", str(error))
                return
            except ClientError:
                continue
            for line in page.jobs:
                missing.pop(line.name, None)
            if page.incomplete:
                client.avoid()
            await asyncio.sleep(0.5)
        if missing:
            self.wrong("J5 job not listed", f"{list(missing)[:3]} of {len(self._kept)}")
