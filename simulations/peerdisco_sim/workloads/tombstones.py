"""A workload that permanently deletes tags and jobs, while nodes discard deletion markers.

These markers are called tombstones.

Its runs use the settings in `SHORT_TOMBSTONES`. No write is retried, because these tombstones
expire much sooner than a client would stop retrying. The rules for tags are in
`rules/lifetimes.py`. In addition, a purged job must never reappear (J16).
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from peerdisco_common.rest.messages import Append, TagView
from peerdisco_sim.rules.lifetimes import Lifetimes
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads import programs
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.tags import RETRY_FOR_S, entries_of, values_of
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

SHORT_TOMBSTONES: Mapping[str, Value] = {
    "storage.tombstone_s": 2.0,
    "layout.dead_after_s": 8.0,
    "layout.join_after_s": 1.0,
}
"""Settings under which registers are forgotten, and nodes leave and return, within seconds."""
PREFIX = "sim:mortal"
DELETE_CHANCE = 0.75
JOB_PAUSE_S = 4.0
WRITE_TIMEOUT_S = 4.0


class TombstonesWork(Work):
    """Deletes and recreates tags, purges jobs, and checks that nothing deleted returns."""

    defaults: Mapping[str, Value] = {"clients": 3, "tags": 16, "pause_s": 0.6, "jobs_max": 5}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._tags: dict[str, Lifetimes] = {}
        self._purged: list[str] = []

    async def work(self) -> None:
        """Run all clients, then check after the recovery that nothing deleted has returned."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_jobs())
            for number in range(self.number("clients")):
                group.create_task(self._write(number))
        await self.recovered()
        client = self.client()
        try:
            await self._look_at_all(client)
        except ClientError as error:
            self.timed_out("looking for what was deleted", error)

    async def _write(self, number: int) -> None:
        client = self.client()
        draws = self.draws(number)
        while not self.stopping:
            name = f"{PREFIX}{number}-{draws.randrange(self.number('tags'))}"
            tag = self._tags.setdefault(name, Lifetimes(name, self.wrong))
            with suppress(ClientError):
                version = await self._read(client, name, RETRY_FOR_S)
                if version and draws.random() < DELETE_CHANCE:
                    tag.deleting(version)
                    await client.request(
                        "DELETE",
                        f"{API}/tags/{name}?now=1",
                        headers={"If-Match": f'"{version}"'},
                        timeout_s=WRITE_TIMEOUT_S,
                    )
                    tag.deleted()
                else:
                    await self._append(client, name, f"v{number}.{self.now:.6f}")
                self.operations += 1
            client.avoid()
            await self.pause(draws, self.seconds("pause_s"))

    async def _append(self, client: Client, name: str, value: str) -> None:
        body = Append(urls=entries_of((value,)))
        path = f"{API}/tags/{name}"
        view = await client.call("POST", path, TagView, value=body, timeout_s=WRITE_TIMEOUT_S)
        self._tags[name].appended(value, view.version)

    async def _read(self, client: Client, name: str, retry_for_s: float) -> int:
        try:
            view = await client.call("GET", f"{API}/tags/{name}", TagView, retry_for_s=retry_for_s)
        except Refused:
            view = TagView(name=name, version=0)
        self._tags[name].read(values_of(view), view.version)
        return view.version

    async def _run_jobs(self) -> None:
        runner = JobRunner(self, self.client())
        draws = self.draws("jobs")
        for number in range(self.number("jobs_max")):
            await self.pause(draws, JOB_PAUSE_S)
            if self.stopping:
                return
            finished = await runner.run(f"mortal{number}", programs.word_count(draws, inputs=1))
            if finished is not None and await runner.end(finished.view.name, purge=True):
                self._purged.append(finished.view.name)

    async def _look_at_all(self, client: Client) -> None:
        for name in self._tags:
            await self._read(client, name, RECOVERY_TIMEOUT_S)
        for job in self._purged:
            with suppress(Refused):
                await client.request("GET", f"{API}/jobs/{job}", retry_for_s=RECOVERY_TIMEOUT_S)
                self.wrong("J16 purged job revived", job)
