"""A workload with two schedules: one runs by the clock, and one whenever a tag changes.

The runs are observed in the Raft logs of their jobs, not in the scheduler's own records.

C1  no run is lost: the intervals have no gap, and a run follows the tag's last change
C2  no run is doubled: the intervals of successful runs are disjoint, and each run has a cause
C3  a run is accepted only after all earlier runs of its schedule have ended
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from peerdisco.jobpack import PYTHON, build
from peerdisco.messages import WIRE, JobSpec, RunInfo
from peerdisco.node.assembly import Node
from peerdisco.node.coordination.replica import JobReplica
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_common.rest.messages import Append
from peerdisco_common.rest.schedules import NewSchedule
from peerdisco_sim.checkers import taps
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.programs import count_words
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

TAG = "sim:watched"
BY_CLOCK = "clock"
BY_TAG = "tag"
POLL_S = 0.05
REQUEST_S_MAX = 300.0


@dataclass(slots=True)
class _Run:
    info: RunInfo
    accepted_at: float
    phase: JobPhase = JobPhase.ACTIVE


class SchedulesWork(Work):
    """Adds the schedules, changes the tag, and checks each run that the cluster accepts."""

    defaults: Mapping[str, Value] = {"period_s": 4, "pause_s": 4.0}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._runs: dict[str, dict[str, _Run]] = {BY_CLOCK: {}, BY_TAG: {}}
        self._changes = 0

    async def work(self) -> None:
        observe_runs(self.arena, self._note)
        try:
            await self._use_schedules(self.client())
        except ClientError as error:
            self.timed_out("using the schedules", error)

    async def _use_schedules(self, client: Client) -> None:
        await add_schedule(
            client, BY_CLOCK, count_words, cron=f"*/{self.number('period_s')} * * * * *"
        )
        await add_schedule(client, BY_TAG, count_words, when=TAG)
        draws = self.draws()
        while not self.stopping:
            await self._change_tag(client)
            await self.pause(draws, self.seconds("pause_s"))
        await self.recovered()
        machines = [self.arena.cluster.node(name) for name in self.arena.cluster.names]
        skew_s = max(machine.wall_skew_s for machine in machines)
        for machine in machines:
            machine.wall_skew_s = skew_s
        await self._expect_run(BY_CLOCK, self.now)
        await call_api(client, "POST", f"schedules/{BY_CLOCK}/pause")
        for _ in range(2):  # The second change arrives during the run of the first change.
            began = self.now
            await self._change_tag(client)
            await self._expect_run(BY_TAG, began)
        await call_api(client, "POST", f"schedules/{BY_TAG}/pause")

    async def _change_tag(self, client: Client) -> None:
        self._changes += 1
        change = Append(urls=((f"raw://{self._changes}",),), unique=True)
        await call_api(client, "POST", f"tags/{TAG}", change)

    async def _expect_run(self, schedule: str, after: float) -> None:
        deadline = self.now + RECOVERY_TIMEOUT_S
        while not any(run.accepted_at > after for run in self._runs[schedule].values()):
            if self.now > deadline:
                self.wrong("C1 lost run", f"the schedule {schedule} has not run since {after:.1f}")
                return
            await asyncio.sleep(POLL_S)

    def _note(self, state: JobState) -> None:
        if state.spec is None or state.spec.run is None:
            return
        name = state.spec.name
        info = state.spec.run
        runs = self._runs.get(info.schedule)
        if runs is None:  # The schedule belongs to another workload.
            return
        if name not in runs:
            self._judge(name, info, list(runs.values()))
            runs[name] = _Run(info, self.now)
            self.operations += 1
        if state.phase is not JobPhase.ACTIVE:
            runs[name].phase = state.phase

    def _judge(self, name: str, info: RunInfo, earlier: list[_Run]) -> None:
        if any(run.phase is JobPhase.ACTIVE for run in earlier):
            self.wrong("C3 overlapping runs", f"{name} began while another run was active")
        done = max((run.info.time for run in earlier if run.phase is JobPhase.READY), default=0.0)
        if info.since != done:
            rule = "C1 lost run" if info.since > done else "C2 doubled run"
            self.wrong(rule, f"the interval of {name} begins at {info.since}, not at {done}")
        if info.schedule == BY_TAG and len(earlier) >= self._changes:
            self.wrong("C2 doubled run", f"{name} follows no change of the tag")
        if info.schedule == BY_CLOCK and earlier and info.time <= earlier[-1].info.time:
            self.wrong("C2 doubled run", f"{name} repeats the time {info.time}")


def observe_runs(arena: Arena, note: Callable[[JobState], None]) -> None:
    """Call `note` whenever any node has applied an entry of a job's Raft log."""

    def admitted(_group: str, _recovered: object, machine: object) -> None:
        if isinstance(machine, JobReplica):
            taps.after(machine, "apply", lambda *_: note(machine.state))

    def observe(_name: str, node: Node) -> None:
        taps.before(node.groups, "_admit", admitted)

    arena.observe(observe)


async def add_schedule(
    client: Client, name: str, function: Callable[..., object], cron: str = "", when: str = ""
) -> None:
    """Add a schedule whose runs call a map function once. Raises ClientError."""
    stages = (StageSpec("map", Grouping.SPLIT),)
    inputs = (("raw://word",),)
    spec = JobSpec(name, "simulation", stages, inputs, 1, PYTHON, wire=WIRE, run=RunInfo("sim"))
    pack = build(spec, {"map": function})
    while True:
        blob = await call_api(client, "POST", "blobs", body=pack)
        request = NewSchedule(pack=str(blob["id"]), cron=cron, when=when)
        try:
            await call_api(client, "PUT", f"schedules/{name}", request)
        except Refused:  # The upload may have expired, or its nodes may be unreachable.
            await asyncio.sleep(1.0)
        else:
            return


async def call_api(
    client: Client, method: str, path: str, value: object = None, body: bytes = b""
) -> dict[str, object]:
    """Send a repeatable request until a node responds. Raises ClientError."""
    return await client.call(
        method,
        f"{API}/{path}",
        dict[str, object],
        value=value,
        body=body,
        retry_for_s=REQUEST_S_MAX,
        repeatable=True,
    )
