"""A workload in which two writers append to one partitioned tag, and replace its partitions.

Both append to the shared partitions, and each replaces only its own. So whatever the order of their
commits, each knows which of its records the tag must have.

J1  each record of a ready job is in its partition's folder once, unless a later job replaced it
J1  a job that was killed or has failed changes nothing
J1  a reader sees each of the other writer's writes completely or not at all
"""

import asyncio
import csv
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.submitting.stages import Stage
from peerdisco.functions import Task
from peerdisco.messages import TableChange
from peerdisco.spec.table_changes import APPEND, REPLACE_PARTITIONS, parse_part_path
from peerdisco.spec.writing.table_folders import NULL
from peerdisco_common.rest.file_names import file_name
from peerdisco_common.rest.jobs import JobState
from peerdisco_common.urls import tag_url
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.scattering import FLAKY
from peerdisco_sim.workloads.work import Work
from peerdisco_sim.workloads.written import KILL_AFTER_S, read_tag

TAG = "sim:appended"
WRITERS = "ab"
INPUTS = 2
NOTE = b"the same columns in each write"
KILLED_SHARE = 0.15

Table = Counter[tuple[str, str]]
"""The count of each (partition, record) pair. A record begins with the name of its writer."""


def by_partition(interface: Any, _state: None, _label: int, entries: Iterable[str]) -> None:
    """Write each input word, of the form `PARTITION/RECORD`, to that partition's folder."""
    if Task.attempt % FLAKY == 0:
        raise ConnectionResetError("the server has restarted")
    interface.enter(f"day={NULL}/", NOTE)  # for a part without rows
    for entry in entries:
        for word in sorted(entry.split()):
            partition, record = word.split("/")
            interface.enter(f"day={partition}/", NOTE)
            interface.output(0).add(partition, record)


class AppendsWork(Work):
    """Runs the jobs of each writer one after the other, and kills some."""

    defaults: Mapping[str, Value] = {"jobs_max": 12, "pause_s": 1.0}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._tables: dict[str, list[Table]] = {writer: [Counter()] for writer in WRITERS}
        """Each writer's expected records after each of its jobs, even jobs that may not commit."""

    async def work(self) -> None:
        async with asyncio.TaskGroup() as group:
            for number, writer in enumerate(WRITERS):
                group.create_task(self._write(number, writer))

    async def _write(self, number: int, writer: str) -> None:
        draws, client = self.draws(number), self.client()
        runner, table = JobRunner(self, client), Counter[tuple[str, str]]()
        for turn in range(self.number("jobs_max")):
            program, after = _draw_write(draws, writer, turn, table)
            self._tables[writer].append(after)
            began, is_killed = self.now, draws.random() < KILLED_SHARE
            if not (name := await runner.submit(f"{self.name}-{writer}{turn}", program)):
                return
            if is_killed:
                await asyncio.sleep(draws.choice(KILL_AFTER_S))
                await runner.end(name, purge=False)
            if (view := await runner.wait(name)) is None:
                return
            if view.state is JobState.READY:
                table = after
            elif view.error is not None or not is_killed:
                runner.judge_death(view, program, began)
            if (tag := await read_tag(client, TAG)) is not None:
                await self._judge(runner, name, tag.urls, writer, table)
            await self.pause(draws, self.seconds("pause_s"))
            if self.stopping:
                return

    async def _judge(
        self, runner: JobRunner, job: str, entries: Iterable[Any], writer: str, expected: Table
    ) -> None:
        tables: dict[str, Table] = {author: Counter() for author in WRITERS}
        for entry in entries:
            if (body := await runner.blob(job, entry[0])) is None:
                return
            part = parse_part_path(str(file_name(entry)))
            for partition, record in list(csv.reader(body.decode().splitlines()))[1:]:
                tables[record[0]][partition, record] += 1
                if part is None or part.folder != f"day={partition}/":
                    self.wrong("J1 wrong partition", f"{record} of {partition} is in {part}")
        self.operations += 1
        for author, own in tables.items():
            if own not in ([expected] if author == writer else self._tables[author]):
                detail = f"no write of {author} has left {[*own]}"
                if author == writer:
                    detail = f"more {[*own - expected]}, less {[*expected - own]}"
                self.wrong("J1 wrong table", f"after {job}: {detail}")


def _draw_write(draws: Stream, writer: str, turn: int, table: Table) -> tuple[SampleProgram, Table]:
    """Generate a random job that writes to the table.

    Also returns the records that this writer will have in the table if the job commits.
    """
    mode = draws.choice((APPEND, APPEND, REPLACE_PARTITIONS))
    allowed = [f"{writer}0", f"{writer}1", *(["0", "1"] if mode == APPEND else [])]
    rows = [(draws.choice(allowed), f"{writer}{turn}.{n}") for n in range(draws.choice((0, 2, 4)))]
    replaced = [partition for partition, _ in rows] if mode == REPLACE_PARTITIONS else []
    kept = (row for row in table.elements() if row[0] not in replaced)
    pipeline = [("split", Stage("write", process=by_partition))]
    plan = plan_job(
        {"pipeline": pipeline, "retries": 20, "output": tag_url(TAG), "output_format": "csv"}
    )
    program = SampleProgram(
        plan.functions,
        tuple(" ".join(map("/".join, rows[first::INPUTS])) or " " for first in range(INPUTS)),
        stages=plan.stages,
        options=plan.options,
        output_change=TableChange(mode),
    )
    return program, Counter([*kept, *rows])
