"""A workload that repeatedly submits the user's job, and compares its results with the expected.

The client does over REST what `Job.run` and `result_iterator` do, and waits for the end of every
job. The cost of failures is measured at the nodes' runners: attempts started, attempts that
succeeded, and the virtual time that the jobs took.
"""

import asyncio
from collections.abc import Callable, Mapping
from io import BytesIO
from typing import Any
from urllib.parse import quote

from peerdisco import jobpack
from peerdisco.dataflow import read_records
from peerdisco.node.assembly import Node
from peerdisco.spec.messages.task_messages import Assignment, Finished, Outcome
from peerdisco_common.rest.jobs import JobState, JobView, OutputView, Submitted
from peerdisco_common.rest.messages import Append, BlobView, TagView
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_sim.checkers.taps import around_async
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.excuses import is_excused, says_changed
from peerdisco_sim.run.stored import has_intact
from peerdisco_sim.userjob.load import Piece, Program
from peerdisco_sim.userjob.reference import Records, count_records
from peerdisco_sim.workloads.jobs import GIVEN_UP
from peerdisco_sim.world.loop import NodeLoop

NAME = "user_job"
INPUTS = "sim:inputs"
POLL_S = 5.0
PAUSE_S = 0.2
RETRY_FOR_S = 600.0
DIFFERENCES_MAX = 3
DETAIL_CHARACTERS_MAX = 300


class UserJob:
    """Submits one program again and again, until the fault phase ends.

    Args:
        params: From the schedule: `rounds` is the maximum number of jobs, 0 for no limit.

    Attributes:
        operations: Jobs that have ended.
        facts: `jobs`, `job_s` (all together), `job_s_max`, `tasks`, `attempts`, `finished`, and
            `resubmitted`: jobs that failed because of faults of their machines.
    """

    name = NAME

    def __init__(self, program: Program, expected: Records, params: Mapping[str, Any]) -> None:
        self.operations = 0
        self.done = False
        names = ("jobs", "job_s", "job_s_max", "tasks", "attempts", "finished", "resubmitted")
        self.facts: dict[str, float] = dict.fromkeys(names, 0.0)
        self._program = program
        self._expected = expected
        self._rounds = int(params.get("rounds", 0))

    async def run(self, arena: Arena) -> None:
        """Repeatedly submit the job, wait for it to finish and compare its results."""
        arena.observe(self._watch)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, NodeLoop)
        client = _JobClient(arena, arena.client(loop.node.name))
        inputs = [await client.push(piece) for piece in self._program.pieces]
        if blobs := [url for url in inputs if url.startswith(BLOB)]:
            await client.name(blobs)
        while not self.operations or (not arena.stopping and self.operations != self._rounds):
            began = loop.time()
            number = self.operations + int(self.facts["resubmitted"]) + 1
            view = await client.run(self._program, inputs, number)
            records = await client.fetch(view) if view is not None else None
            if view is None or records is None:
                self.facts["resubmitted"] += 1
                continue
            if self._program.plan.values.get("temporary"):
                await client.purge(view.name)
            self._note(view, loop.time() - began)
            if records != self._expected:
                arena.fail("wrong result", f"{view.name}: {difference(records, self._expected)}")
        self.done = True

    def verify(self) -> None:
        """Do nothing, because each result was compared when it arrived."""

    def _note(self, view: JobView, seconds: float) -> None:
        facts = self.facts
        self.operations += 1
        facts["jobs"] += 1
        facts["job_s"] += seconds
        facts["job_s_max"] = max(facts["job_s_max"], seconds)
        facts["tasks"] += sum(stage.total for stage in view.stages)

    def _watch(self, _: str, node: Node) -> None:
        """Count the attempts of a node that has just been booted."""
        around_async(node.runner, "run", self._begin)

    def _begin(self, _: Assignment, *_devices: object) -> Callable[[Outcome], None]:
        self.facts["attempts"] += 1

        def finish(outcome: Outcome) -> None:
            self.facts["finished"] += isinstance(outcome, Finished)

        return finish


class _JobClient:
    """Runs jobs over REST, as a program does."""

    def __init__(self, arena: Arena, client: Client) -> None:
        self._arena = arena
        self._client = client

    async def push(self, piece: Piece) -> str:
        """Store one piece of input, and return its URL."""
        if piece.is_raw:
            return piece.name
        blob = await self._client.call(
            "POST",
            "/api/v1/blobs",
            BlobView,
            body=piece.data,
            retry_for_s=RETRY_FOR_S,
            repeatable=True,
        )
        return blob.url

    async def name(self, blobs: list[str]) -> None:
        """Add the input blobs to a tag, to protect them from garbage collection.

        They could otherwise be collected when the clocks jump ahead by days.
        """
        await self._client.call(
            "POST",
            f"/api/v1/tags/{INPUTS}",
            TagView,
            value=Append(urls=tuple((url,) for url in blobs), session=NAME, sequence=1),
            retry_for_s=RETRY_FOR_S,
            repeatable=True,
        )

    async def run(self, program: Program, inputs: list[str], number: int) -> JobView | None:
        """Submit a job, wait for it, and return its status.

        Returns None if the job must be submitted again.

        A failed job is a violation unless injected faults explain the failure.
        """
        plan = program.plan
        spec = jobpack.new_spec(
            f"{program.name}@{number}",
            plan.stages,
            plan.values,
            owner="simulation",
            inputs=tuple((url,) for url in inputs),
            save_results=False,  # the results are compared and not needed again
        )
        pack = jobpack.build(spec, plan.functions)
        began = self._arena.world.now
        try:
            submitted = await self._client.call(
                "POST",
                "/api/v1/jobs",
                Submitted,
                body=pack,
                retry_for_s=RETRY_FOR_S,
                repeatable=True,
            )
        except Refused as error:
            if GIVEN_UP not in str(error):
                self._arena.fail("refused", str(error))
            return None
        self._arena.recorder.note("job", f"{submitted.name} submitted", job=submitted.name)
        view = await self._wait(submitted.name)
        self._arena.recorder.note("job", f"{view.name} {view.state}", job=view.name)
        if view.state is not JobState.READY:
            if view.error is None or not is_excused(view.error, self._arena.recorder.events, began):
                why = view.error.message if view.error else "killed"
                self._arena.fail("job died", f"{view.name}: {why}")
            return None
        return view

    async def _wait(self, job: str) -> JobView:
        """Wait without a time limit for a job's end, and return its status."""
        since = 0
        while True:
            path = f"/api/v1/jobs/{quote(job, safe='')}?since={since}&wait_s={POLL_S}"
            try:
                view = await self._client.call("GET", path, JobView, timeout_s=2 * POLL_S)
            except ClientError:
                await asyncio.sleep(PAUSE_S)
                continue
            if view.state.is_final:
                return view
            since = view.version

    async def fetch(self, view: JobView) -> Records | None:
        """Return the records of all results, or None if a result was lost with its machines."""
        records: list[object] = []
        for urls in view.results:
            if urls[0].startswith(BLOB):
                data = await self._read_blob(blob_id(urls[0]))
            else:
                data = await self._read_temporary(view.name, urls[0])
            if data is None:
                return None
            records += read_records(BytesIO(data), trusted=True)
        return count_records(records)

    async def purge(self, job: str) -> None:
        path = f"/api/v1/jobs/{quote(job, safe='')}"
        while True:
            try:
                await self._client.request("DELETE", path, retry_for_s=RETRY_FOR_S)
            except ClientError:
                await asyncio.sleep(PAUSE_S)
            else:
                return

    async def _read_temporary(self, job: str, url: str) -> bytes | None:
        """Read a temporary result, waiting while it is recomputed. Returns None if it is gone."""
        began = self._arena.world.now
        while True:
            try:
                path = f"/api/v1/outputs?url={quote(url, safe='')}"
                place = await self._client.call("GET", path, OutputView)
                return (await self._client.request("GET", place.path)).body
            except ClientError as error:
                # Even another order of records counts as a change.
                if says_changed(job, str(error)):
                    await self.purge(job)
                    return None
                view = await self._wait(job)
            if view.error is not None:
                if not is_excused(view.error, self._arena.recorder.events, began):
                    self._arena.fail("results lost", f"{job}: {view.error}")
                return None
            await asyncio.sleep(PAUSE_S)

    async def _read_blob(self, blob: str) -> bytes | None:
        while True:
            try:
                return (await self._client.request("GET", f"/api/v1/blobs/{blob}")).body
            except ClientError:  # retry a 404 too: all holders may be down for a while
                core = [self._arena.cluster.node(name) for name in self._arena.core]
                if core and not any(has_intact(machine, blob) for machine in core):
                    return None
            await asyncio.sleep(PAUSE_S)


def difference(found: Records, expected: Records) -> str:
    """Describe the records that are missing from `found`, and those that should not be there."""
    missing = expected - found
    extra = found - expected
    parts = [
        f"{many.total()} {word}, such as {list(many)[:DIFFERENCES_MAX]!r}"
        for word, many in (("records are missing", missing), ("should not be there", extra))
        if many
    ]
    return "; ".join(parts)[:DETAIL_CHARACTERS_MAX]
