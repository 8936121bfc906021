"""A workload that demands progress while a minority of the nodes is faulty.

See rule V6 in `simulations/RULES.md`, and `with_lasting_fault` in `campaign/swarm.py`.

Other workloads accept any delay until the faults end. This one waits for a fault that outlasts
`PROGRESS_S`, and then requires everything that the cluster would do if the nodes had stopped.
"""

import asyncio
import dataclasses
import itertools
import math
from collections.abc import Callable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from peerdisco.messages import RunOptions
from peerdisco.node.assembly import Node
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.status.facts import is_drained
from peerdisco_common.background import background, both
from peerdisco_common.rest.messages import FAILOVER_HEADER
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_dht import NodeState
from peerdisco_sim.run.client import Client, Refused
from peerdisco_sim.run.faults import NODE_FAULTS
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.run.stored import has_intact
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import count_words, word_count
from peerdisco_sim.workloads.schedules import add_schedule, call_api, observe_runs
from peerdisco_sim.workloads.work import Work
from peerdisco_sim.world.recorder import TimedEvent

RULE = "V6 no progress"
SETTLED_S = 4.0
"""The uploads begin at this time, when the first tags have left the founding node."""
PROGRESS_S = 100.0
"""The time from the start of the fault within which all duties must be done."""
NOTICED_S = 20.0
"""A job and a scheduled run must begin later than this, and succeed."""
POLL_S = 0.5
JOB_PAUSE_S = 3.0
BLOBS_PER_NODE = 3
BLOB_BYTES = 70_000
SPARE_FROM = 5
"""In a smaller cluster, no healthy node can be drained, so the faulty node is."""


class DutiesWork(Work):
    """Runs jobs and a schedule, uploads blobs and drains a node, and checks that all proceed."""

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._faulty: list[str] = []
        self._faulty_at = math.inf
        self._blobs: list[str] = []
        self._has_new_job = False
        self._runs: dict[str, float] = {}
        self._has_new_run = False

    async def work(self) -> None:
        self.arena.recorder.subscribe(self._on_event)
        observe_runs(self.arena, self._note_run)
        async with background() as spawn:
            spawn(self._run_jobs())
            duties = spawn(self._check_duties())
            while not (duties.done() or self.stopping):  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(POLL_S)

    async def _check_duties(self) -> None:
        client = self._make_mobile_client()
        await asyncio.sleep(SETTLED_S)
        await self._upload(client)
        await add_schedule(client, "duty", count_words, cron="*/8 * * * * *")
        await self._expect(lambda: self._has_new_run, "no scheduled run has succeeded")
        await call_api(client, "POST", "schedules/duty/pause")
        await self._expect(lambda: self._has_new_job, "a job has not succeeded")
        await self._expect(self._are_blobs_in_place, "a healthy replica lacks its copy")
        await self._drain(client)

    def _on_event(self, event: TimedEvent) -> None:
        is_node_fault = event.kind == "fault" and event.data["kind"] in NODE_FAULTS
        if is_node_fault and float(event.data["for_s"]) > PROGRESS_S:
            self._faulty = str(event.data["nodes"]).split(",")
            self._faulty_at = event.at

    def _note_run(self, state: JobState) -> None:
        if state.spec and state.spec.run:
            is_new = self._runs.setdefault(state.spec.name, self.now) > self._faulty_at + NOTICED_S
            self._has_new_run |= is_new and state.phase is JobPhase.READY

    async def _run_jobs(self) -> None:
        runner = JobRunner(self, self._make_mobile_client())
        for number in itertools.count():
            is_new = self.now > self._faulty_at + NOTICED_S
            # Speculative attempts would hide a task that is stuck on a faulty node.
            program = dataclasses.replace(
                word_count(self.draws(number)), options=RunOptions(backups=False)
            )
            if await runner.run(f"duties-{number}", program) is None:
                self.wrong(RULE, f"duties-{number} has failed")
            if is_new:
                self._has_new_job = True
                return
            await asyncio.sleep(JOB_PAUSE_S)

    async def _upload(self, client: Client) -> None:
        """Upload blobs through every node that the schedule has not blocked at the start."""
        for name, number in itertools.product(self.arena.permanent[1:], range(BLOBS_PER_NODE)):
            if not self._faulty:
                client.prefer(name)
                data = self.draws(name, number).randbytes(BLOB_BYTES)
                blob = await call_api(client, "POST", "blobs", body=data)
                self._blobs.append(str(blob["id"]))

    async def _drain(self, client: Client) -> None:
        has_spare = len(self.arena.permanent) >= SPARE_FROM
        name = self._list_healthy()[-1] if has_spare else self._faulty[0]
        node_id = self.arena.id_of(name)

        def has_moved() -> bool:
            layout = self._get_healthy_node().storage.layout
            entry = layout.node(node_id)
            return entry is not None and entry.state is not NodeState.UP and not layout.previous

        def is_empty() -> bool:
            member = self._get_healthy_node().membership.member(node_id)
            return not has_spare or bool(member and is_drained(member))

        request = LayoutRequest(action=LayoutAction.DRAIN, node=node_id)
        await both(
            lambda: call_api(client, "POST", "layout", request),
            lambda: self._expect(has_moved, f"the tags have not left {name}"),
        )
        await self._expect(is_empty, f"the blobs have not left {name}")
        while True:
            with suppress(Refused):  # A read-only disk stops its node until the fault ends.
                await call_api(client, "POST", "layout", replace(request, action=LayoutAction.ADD))
                return
            await asyncio.sleep(POLL_S)

    async def _expect(self, is_done: Callable[[], bool], complaint: str) -> None:
        while not (self._faulty and is_done()):
            if self.now > self._faulty_at + PROGRESS_S:
                faulty = ", ".join(self._faulty)
                self.wrong(RULE, f"{complaint}, {PROGRESS_S:.0f} s after the fault of {faulty}")
            await asyncio.sleep(POLL_S)
        self.operations += 1

    def _are_blobs_in_place(self) -> bool:
        replica_set = self._get_healthy_node().storage.blobs.replica_set
        return all(
            has_intact(self.arena.cluster.node(name), blob)
            for blob in self._blobs
            for name in map(self.arena.name_of, replica_set(blob))
            if name not in self._faulty
        )

    def _list_healthy(self) -> list[str]:
        return [name for name in self.arena.permanent if name not in self._faulty]

    def _get_healthy_node(self) -> Node:
        return next(filter(None, map(self.arena.node, self._list_healthy())))

    def _make_mobile_client(self) -> Client:
        client = self.client()
        client.headers[FAILOVER_HEADER] = "1"
        return client
