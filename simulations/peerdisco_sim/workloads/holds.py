"""A workload for a job schedule whose runs append to a tag, and then sometimes fail.

Such a run is killed or purged after its append, which stops (holds) the schedule.

The simulator runs no whole programs, so this workload plays the program's part: it writes the
markers into the journal of each run, and appends one entry to the tag in the run's name. It also
plays the person who resolves each hold.

C1  a run follows the last decision
C4  no run starts between a run that has failed after its append and the decision about that run
C5  only such a run holds the schedule
C6  an undo removes that run's entry and no other, and only an accepted interval is skipped
"""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import msgspec

from peerdisco.messages import RunInfo
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.reports import run_logs
from peerdisco_common.rest.messages import RUN_HEADER, Append, TagView
from peerdisco_common.rest.schedules import Decision, Resolution, ScheduleView
from peerdisco_common.urls import RAW, tag_url
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.programs import count_words
from peerdisco_sim.workloads.schedules import REQUEST_S_MAX, add_schedule, call_api, observe_runs
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work
from peerdisco_sim.world.processes import computing

NAME = "load"
TABLE = "sim:loaded"
RUN_S = 1.5
KILLED_SHARE = 0.6
PURGED_SHARE = 0.3
POLL_S = 0.25


@dataclass(slots=True)
class _Run:
    """The state of a scheduled run, as seen in its Raft log and this workload's requests.

    Attributes:
        is_marked: Whether the markers of an append were sent to the run's journal.
        has_appended: Whether the journal had those markers before the run ended.
    """

    info: RunInfo
    phase: JobPhase = JobPhase.ACTIVE
    is_marked: bool = False
    has_appended: bool = False
    decision: Decision | None = None


def count_slowly(text: str, params: object) -> Iterator[tuple[str, int]]:
    """Count words slowly.

    This is the map function. Its delay gives the workload time to append to the tag in the run's
    name.
    """
    computing().spend(RUN_S)
    return count_words(text, params)


class HoldsWork(Work):
    """Makes scheduled runs fail after an append, and then restarts the stopped schedule.

    It checks each run that the cluster accepts.
    """

    defaults: Mapping[str, Value] = {"period_s": 3, "hesitation_s": 2.0}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._runs: dict[str, _Run] = {}
        self._entries = {f"{RAW}first"}

    async def work(self) -> None:
        observe_runs(self.arena, self._note)
        try:
            await self._use_schedule(self.client(), self.draws())
        except ClientError as error:
            self.timed_out("using the held schedule", error)

    async def _use_schedule(self, client: Client, draws: Stream) -> None:
        await _append(client, TABLE, list(self._entries))
        cron = f"*/{self.number('period_s')} * * * * *"
        await add_schedule(client, NAME, count_slowly, cron=cron)
        while not self.stopping:
            for name, run in list(self._runs.items())[-1:]:
                if run.phase is JobPhase.ACTIVE and not run.is_marked:
                    await self._play_program(client, draws, name)
            await self._resolve_if_held(client, draws)
            await asyncio.sleep(POLL_S)
        await self.recovered()
        deadline = self.now + RECOVERY_TIMEOUT_S
        count = len(self._runs)
        while len(self._runs) == count:
            if self.now > deadline:
                self.wrong("C1 lost run", f"the schedule {NAME} has stopped running")
                return
            await self._resolve_if_held(client, draws)
            await asyncio.sleep(POLL_S)
        await call_api(client, "POST", f"schedules/{NAME}/pause")

    async def _play_program(self, client: Client, draws: Stream, name: str) -> None:
        run = self._runs[name]
        run.is_marked = True
        append = run_logs.TableAppend(tag_url(TABLE), operation="append")
        await _append(client, run_logs.journal_tag(name), [run_logs.INTERVAL_USED, append.marker])
        if run.phase is not JobPhase.ACTIVE:  # A real program could not have written its journal.
            return
        run.has_appended = True
        self._entries.add(RAW + name)
        await _append(client, TABLE, [RAW + name], source=name)
        if draws.random() < KILLED_SHARE:
            is_purged = draws.random() < PURGED_SHARE
            method, path = ("DELETE", name) if is_purged else ("POST", f"{name}/kill")
            await client.request(
                method, f"{API}/jobs/{path}", retry_for_s=REQUEST_S_MAX, repeatable=True
            )

    async def _resolve_if_held(self, client: Client, draws: Stream) -> None:
        path = f"{API}/schedules/{NAME}"
        held = (await client.call("GET", path, ScheduleView, retry_for_s=REQUEST_S_MAX)).held_run
        if held is None:
            return
        run = self._runs.get(held.name)
        if run is None or not run.is_marked or run.phase is JobPhase.READY:
            self.wrong("C5 needless hold", f"{held.name} has not failed after an append")
            return
        await self.pause(draws, self.seconds("hesitation_s"))
        run.decision = draws.choice(list(Decision))
        try:
            await _resolve(client, held.name, run.decision)
        except Refused:
            if run.decision is not Decision.UNDO:
                raise
            # A wrong clock can make the tag's history look too short for an undo.
            run.decision = Decision.REPEAT
            await _resolve(client, held.name, run.decision)
        if run.decision is Decision.UNDO:
            self._entries.discard(RAW + held.name)
        await self._check_table(client)

    async def _check_table(self, client: Client) -> None:
        table = await client.call("GET", f"{API}/tags/{TABLE}", TagView, retry_for_s=REQUEST_S_MAX)
        if difference := self._entries ^ {urls[0] for urls in table.urls}:
            self.wrong("C6 wrong undo", f"the tag wrongly has or lacks {sorted(difference)}")

    def _note(self, state: JobState) -> None:
        if state.spec is None or state.spec.run is None or state.spec.run.schedule != NAME:
            return
        name = state.spec.name
        if name not in self._runs:
            self._judge(name, state.spec.run)
            self._runs[name] = _Run(state.spec.run)
            self.operations += 1
        if state.phase is not JobPhase.ACTIVE:
            self._runs[name].phase = state.phase

    def _judge(self, name: str, info: RunInfo) -> None:
        done = 0.0
        for earlier, run in self._runs.items():
            if run.phase is JobPhase.READY or run.decision is Decision.ACCEPT:
                done = max(done, run.info.time)
            elif run.has_appended and run.decision is None:
                self.wrong("C4 doubled rows", f"{name} repeats the append of {earlier}")
        if info.since != done:
            self.wrong("C6 wrong position", f"{name} begins at {info.since}, not at {done}")


async def _append(client: Client, tag: str, urls: list[str], source: str = "") -> None:
    """Append entries to a tag. The tag's history names `source` as their author."""
    await client.request(
        "POST",
        f"{API}/tags/{tag}",
        body=msgspec.json.encode(Append(urls=tuple((url,) for url in urls), unique=True)),
        headers={"Content-Type": "application/json", RUN_HEADER: f"//{source}"},
        retry_for_s=REQUEST_S_MAX,
        repeatable=True,
    )


async def _resolve(client: Client, run: str, decision: Decision) -> None:
    request = Resolution(decision=decision, run=run)
    await call_api(client, "POST", f"schedules/{NAME}/resolve?id={run}", request)
