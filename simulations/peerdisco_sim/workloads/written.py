"""A workload whose jobs write to the same tag, one after another.

The outputs of their tasks vary between attempts. It checks these rules:

J1  once a job is ready, the tag has each of its records once, in the parts that it names
J1  a job that was killed or has failed leaves the tag as it was
J1  a purge leaves the tag's parts, and J15 no others
"""

import asyncio
import csv
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace

from peerdisco_common.rest.file_names import file_name
from peerdisco_common.rest.jobs import JobState, JobView
from peerdisco_common.rest.messages import TagView
from peerdisco_common.urls import tag_url
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.batch import BatchWork
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.scattering import scattered
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S

TAG = "sim:written"
KILLED_SHARE = 0.3
PURGED_SHARE = 0.5
KILL_AFTER_S = (0.02, 0.1, 0.3, 1.0)


async def read_tag(client: Client, name: str) -> TagView | None:
    """Read a tag. Returns an empty tag if it does not exist, and None if the read fails."""
    try:
        path = f"{API}/tags/{name}"
        return await client.call("GET", path, TagView, retry_for_s=RECOVERY_TIMEOUT_S)
    except ClientError as error:
        is_missing = isinstance(error, Refused) and error.status == 404
        return TagView(name=name, version=0) if is_missing else None


class WrittenWork(BatchWork):
    """Runs jobs with the same `output`, and kills and purges some."""

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._version: int | None = 0
        """The version of the tag after the last job; None if it is not known."""

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        """Run one job, and look at the tag when it has ended."""
        runner = JobRunner(self, client)
        began = self.now
        program = replace(scattered(draws, tag_url(TAG)), temporary=False)
        before, self._version = self._version, None
        if not (name := await runner.submit(job, program)):
            return
        is_purged = draws.random() < PURGED_SHARE
        if is_killed := draws.random() < KILLED_SHARE:
            await asyncio.sleep(draws.choice(KILL_AFTER_S))
            await runner.end(name, purge=is_purged)
            if is_purged:  # after a purge, it is unknown whether the job replaced the tag
                return
        view = await runner.wait(name)
        if view is None:
            return
        tag = await read_tag(client, TAG)
        if tag is None:
            return
        self.operations += 1
        self._version = tag.version
        changes = 1 if view.state is JobState.READY else 0
        if before is not None and tag.version != before + changes:
            detail = f"{name} is {view.state.value}: version {tag.version} after {before}"
            self.wrong("J1 wrong change of the output", detail)
        if view.state is JobState.READY:
            await self._judge(runner, view, tag, program)
        elif view.error is not None or not is_killed:
            runner.judge_death(view, program, began)
        if is_purged and await runner.end(name, purge=True):
            for entry in tag.urls:
                await runner.blob(name, entry[0])

    async def _judge(
        self, runner: JobRunner, view: JobView, tag: TagView, program: SampleProgram
    ) -> None:
        actual: Counter[tuple[int, ...]] = Counter()
        parts = []
        for entry in tag.urls:
            if (body := await runner.blob(view.name, entry[0])) is None:
                return
            _, *rows = csv.reader(body.decode().splitlines())
            actual.update(tuple(map(int, row)) for row in rows)
            parts.append((str(file_name(entry)), len(rows)))
        if actual != program.truth:
            detail = f"{view.name}: {actual.total()} records for {program.truth.total()}"
            self.wrong("J1 wrong output", detail)
        finished = await runner.fetch(view)
        if finished is not None and finished.records != (tuple(parts),):
            self.wrong("J1 wrong result", f"{view.name}: {finished.records} for {parts}")
