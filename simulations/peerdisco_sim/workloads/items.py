"""Workloads that run map jobs, using the same requests as `peerdisco.map` and the Executor.

Blocks, tasks and results use the production code. Only the client is simulated, because the real
client uses threads. It sends each request to any node, and retries until it receives a response.
`rules/items.py` checks the responses, and `calls.py` defines the items.
"""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable, Mapping, Sequence
from io import BytesIO
from itertools import count
from typing import Any

import msgspec

from peerdisco.client.items.resumption import Resumption
from peerdisco.client.names import input_tag
from peerdisco.dataflow.record_stream import item_results
from peerdisco.dataflow.values.item_results import Failure
from peerdisco.items.blocks import BlockMaker, CallMaker
from peerdisco.items.parcels import Part
from peerdisco.items.sharing import Sharer
from peerdisco.messages import Block, RunOptions
from peerdisco.node.coordination.scheduling.batches import IDLE_S
from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco.spec.job_options import checked
from peerdisco_common.rest.jobs import DoneBatch, DoneBatches, JobState, JobView, NewBlock, NewItems
from peerdisco_common.rest.messages import Append
from peerdisco_common.urls import blob_url
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_sim.rules.items import ItemRules
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.excuses import has_rotted, is_excused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads import programs
from peerdisco_sim.workloads.calls import (
    AGAIN,
    CRASHES,
    RETURNS,
    Item,
    draw_items,
    draw_shared,
    perform,
    perform_again,
    runs_in,
)
from peerdisco_sim.workloads.jobs import OWNER, RUN_S_MAX, WAIT_S, WATCH_TIMEOUT_S, JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.work import API, Work

TIMEOUT_S = 10.0
"""The tasks' time limit; without backups nothing else ends a task that hangs."""
KILL_CHANCE = 0.15
PURGE_CHANCE = 0.3
ORDINARY_CHANCE = 0.15
RESUME_CHANCE = 0.4
IDLE_CHANCE = 0.3
REPEAT_CHANCE = 0.2
"""The chance that a request arrives once more, long after its response."""


class ItemsWork(Work):
    """The base class of workloads in which several users each run one map job after another."""

    defaults: Mapping[str, Value] = {"users": 2, "jobs_max": 5, "pause_s": 4.0}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self.tokens = (f"{name}{number}" for number in count())
        self.jobs: list[ItemJob] = []

    async def work(self) -> None:
        await self.in_parallel("users", self._user)

    async def _user(self, user: int) -> None:
        client = self.client()
        draws = self.draws(user)
        await self.in_turn(draws, lambda turn: self.one(client, draws, f"{self.name}{user}-{turn}"))

    async def one(self, client: Client, draws: Stream, name: str) -> None:
        """Run one map, or one Executor."""
        raise NotImplementedError

    def verify(self) -> None:
        """Check how often each item has run, now that no further attempt can begin.

        See rule J14.
        """
        runs = runs_in(self.arena.world)
        events = self.arena.recorder.events
        notes = (event.data for event in events if event.kind == "job")
        set_back = dict.fromkeys(note["job"] for note in notes if note["what"] == "setback")
        for job in self.jobs:
            times = [runs[job.prefix + item.token] for item in job.items]
            if again := [token for token in job.taken_over if runs[AGAIN + token]]:
                self.wrong("J14 item ran twice", f"{job.name} has not taken over {again[0]}")
            job.rules.ran(times, may_repeat=job.name in set_back)


class MapWork(ItemsWork):
    """Runs maps over fixed lists of items and resumes some, plus a few ordinary jobs."""

    async def one(self, client: Client, draws: Stream, name: str) -> None:
        if draws.random() < ORDINARY_CHANCE:
            program = dataclasses.replace(
                programs.word_count(draws), options=RunOptions(timeout_s=TIMEOUT_S, backups=False)
            )
            await JobRunner(self, client).run(name, program)
            return
        job = ItemJob(self, client, draws)
        if not await job.submit(name, is_open=False):
            return
        await self._follow(job, draws)
        new = ItemJob(self, client, draws)
        is_resumed = draws.random() < RESUME_CHANCE and await new.resume(f"{name}-resumed", job)
        await job.finish()  # may purge the old job, on which the new one must not depend
        if is_resumed:
            await self._follow(new, draws)
            await new.finish()

    async def _follow(self, job: ItemJob, draws: Stream) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(job.read())
            if draws.random() < KILL_CHANCE:
                await asyncio.sleep(draws.uniform(0.0, 3.0))
                await job.kill()


class ExecutorWork(ItemsWork):
    """Runs Executor jobs, which accept items until they are closed, killed or idle too long."""

    async def one(self, client: Client, draws: Stream, name: str) -> None:
        job = ItemJob(self, client, draws)
        if await job.submit(name, is_open=True):
            async with asyncio.TaskGroup() as group:
                group.create_task(job.read())
                await self._feed(job, draws)
            await job.finish()

    async def _feed(self, job: ItemJob, draws: Stream) -> None:
        """Add items to an Executor job, and then kill it, close it, or let it time out.

        This stops early if the job refuses the items.
        """
        for _ in range(draws.randint(0, 6)):
            await self.pause(draws, draws.choice((0.02, 1.0)))
            if not await job.add(close=draws.random() < 0.05):
                return
        dice = draws.random()
        if dice < KILL_CHANCE:
            async with asyncio.TaskGroup() as group:
                group.create_task(job.kill())
                await asyncio.sleep(draws.uniform(0.0, 0.02))
                await job.add()
        # Add items around the moment when the job ends for idleness.
        elif dice < KILL_CHANCE + IDLE_CHANCE and not self.stopping:
            await job.until_idle()
            await asyncio.sleep(IDLE_S + draws.uniform(-1.0, 8.0))
            self.marks["items.idle_end"] += not await job.add(close=True)
        else:
            await job.close()
            if dice > 0.7 and await job.add():
                self.wrong("J12 closed job took items", job.name)


class ItemJob:
    """The client of one `map` or Executor job, which submits items and checks their results.

    Attributes:
        items: All items that were offered to the job, in order.
        prefix: The prefix of the items' tokens in the counter of runs.
        taken_over: The tokens of the items that had a value in the resumed job.
    """

    name: str
    rules: ItemRules
    items: list[Item]
    limits: CallLimits | None = None
    _maker: BlockMaker

    def __init__(self, work: ItemsWork, client: Client, draws: Stream) -> None:
        self._work = work
        self._client = client
        self._draws = draws
        self._runner = JobRunner(work, client)
        self._began = work.now
        self._shared = draw_shared(draws)
        self._unsent: dict[str, bytes] = {}
        self.blobs: dict[str, bytes] = {}
        self.pack = b""
        self.values: dict[str, None] = {}
        self.results: dict[str, bytes] = {}
        self.prefix = ""
        self.taken_over: list[str] = []
        self._added: list[NewItems] = []
        self._is_killed = self._is_read = False

    # -- writing -----------------------------------------------------------------------------

    async def submit(self, name: str, *, is_open: bool) -> bool:
        """Submit a new `map` or Executor job, and return True if it was acknowledged."""
        draws = self._draws
        options = {"timeout": TIMEOUT_S, "retries": draws.choice((None, 2))}
        options |= draws.choice(({}, {}, {}, {"backups": True}, {"max_cores": 2}))

        async def pack(alias: str) -> bytes:
            self.name = alias
            self.items = []
            self.rules = ItemRules(alias, self._work.wrong)
            self._maker = BlockMaker(self._store, {**checked(options), "owner": OWNER})
            parts = range(1 if is_open else draws.randint(1, 4))
            blocks = [block for _ in parts for block in self._pickle(is_open=is_open)]
            await self._upload()
            self.pack = self._maker.pack(alias, blocks, self.limits, temporary_tag=input_tag(alias))
            return self.pack

        return await self._submit(name, pack)

    async def resume(self, name: str, old: ItemJob) -> bool:
        """Submit a map that resumes the finished map `old`.

        It has most of the old items, some of them repaired, and some new items.
        """
        draws = self._draws
        items = [
            entry._replace(fate=RETURNS) if draws.random() < 0.5 else entry
            for entry in old.items
            if draws.random() < 0.9
        ]
        items += draw_items(draws, self._work.tokens, self._shared)
        if draws.random() < 0.5:
            draws.shuffle(items)
        self.prefix = AGAIN
        self.blobs = dict(old.blobs)
        kept: list[str] = []

        def keep(urls: list[str]) -> list[str]:
            kept[:] = urls
            return []

        async def pack(alias: str) -> bytes:
            self.name = alias
            self.items = items
            self.rules = ItemRules(alias, self._work.wrong)
            maker = BlockMaker(self._store, {**checked({"timeout": TIMEOUT_S}), "owner": OWNER})
            blocks = maker.of_items(perform_again, [tuple(item) for item in items])
            done = [
                entry for entry in old.rules.batches if not entry.url or entry.url in old.results
            ]
            resumption = Resumption(old.pack, done, self.blobs.__getitem__)
            blocks, resumed = resumption.plan(blocks, maker.setup, self._store, keep)
            self.taken_over = [item.token for item in items if item.token in old.values]
            if resumed.taken != len(self.taken_over):
                self._work.wrong("J12 wrong count", f"{alias}: {resumed}")
            self._work.marks["items.resumed"] += bool(resumed.taken)
            await self._upload()
            listing = Append(urls=tuple((url,) for url in kept), unique=True, owner=alias)
            if kept and not await self._post(f"tags/{input_tag(alias)}", listing, may_get=404):
                # A fault has destroyed a result: upload them again.
                self._unsent = {url: old.results[url] for url in kept}
                await self._upload()
            return maker.pack(alias, blocks, temporary_tag=input_tag(alias))

        return await self._submit(name, pack)

    async def _submit(self, name: str, pack: Callable[[str], Awaitable[bytes]]) -> bool:
        if not await self._runner.submit_pack(name, pack):
            return False
        self.rules.offered(len(self.items))
        self.rules.acknowledged()
        self._work.jobs.append(self)
        return True

    async def add(self, *, close: bool = False) -> bool:
        """Offer more items to the job, and return True if the job accepted them."""
        first = len(self.items)
        blocks = (
            NewBlock(count=block.count, url=block.url, data=block.data, values=block.values)
            for block in self._pickle(is_open=True)
        )
        request = NewItems(first=first, blocks=tuple(blocks), close=close)
        await self._upload()
        self.rules.offered(len(self.items) - first)
        if not await self._offer(request):
            self.rules.refused()
            self._work.marks["items.refused"] += 1
            return False
        self.rules.acknowledged()
        self._added.append(request)
        is_repeated = self._draws.random() < REPEAT_CHANCE
        if is_repeated and not await self._offer(self._draws.choice(self._added)):
            self._work.wrong("J12 taken and refused", self.name)
        return True

    async def close(self) -> None:
        """Tell the job that no more items follow."""
        if not await self._offer(NewItems(first=self.rules.taken, close=True)):
            self._work.wrong("J12 taken and refused", self.name)

    async def kill(self) -> None:
        self._is_killed = True
        await self._runner.end(self.name, purge=False)

    def _pickle(self, *, is_open: bool) -> list[Block]:
        items = draw_items(self._draws, self._work.tokens, self._shared)
        self.items += items
        if is_open:
            calls = CallMaker(Sharer(copies=True), {})
            return self._maker.of_calls([calls.pickled(perform, tuple(item), {}) for item in items])
        return self._maker.of_items(perform, [tuple(item) for item in items])

    def _store(self, parts: Sequence[Part]) -> str:
        data = b"".join(parts)
        url = blob_url(chunk_list_of(data).id)
        self._unsent[url] = self.blobs[url] = data
        return url

    async def _upload(self) -> None:
        """Upload the new blobs, and add them to the job's input tag.

        This is repeated if their lease expires before they are in the tag.
        """
        unsent, self._unsent = self._unsent, {}
        listing = Append(urls=tuple((url,) for url in unsent), unique=True, owner=self.name)
        while unsent:
            for data in unsent.values():
                await self._post(f"blobs?owner={self.name}", data)
            if await self._post(f"tags/{input_tag(self.name)}", listing, may_get=404):
                return

    async def _offer(self, request: NewItems) -> bool:
        self._client.avoid()
        self._work.operations += 1
        return await self._post(f"jobs/{self.name}/items", request, may_get=409)

    async def _post(self, path: str, body: object, *, may_get: int = 0) -> bool:
        """Repeat a POST request until a node responds.

        `may_get` is an error status that is expected. Returns False if the response has that
        status.
        """
        is_raw = isinstance(body, bytes)
        try:
            await self._client.request(
                "POST",
                f"{API}/{path}",
                body=body if isinstance(body, bytes) else msgspec.json.encode(body),
                headers={} if is_raw else {"Content-Type": "application/json"},
                retry_for_s=WATCH_TIMEOUT_S,
                repeatable=True,
            )
        except Refused as error:
            if error.status == may_get:
                return False
            self._work.wrong("J1 items refused", f"{path}: {error}")
        except ClientError as error:
            self._work.timed_out(path, error)
        return True

    # -- reading -----------------------------------------------------------------------------

    async def read(self) -> None:
        """Follow the job to its end, and check each result as soon as it is shown."""
        after = 0
        end = self._work.now + RUN_S_MAX
        while (page := await self._page(after)) is not None:
            for batch in page.batches:
                await self._judge(batch)
            after = page.next
            if page.is_last:
                break
            if self._work.now > end:
                self._work.wrong("J3 not ended", f"{self.name} after {RUN_S_MAX:.0f} s")
                break
        self._is_read = True

    async def until_idle(self) -> None:
        """Wait until all accepted items have results, or the job has ended."""
        while not self._is_read and self._count_results() < self.rules.taken:  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    def _count_results(self) -> int:
        return sum(batch.count for batch in self.rules.batches)

    async def finish(self) -> None:
        """Check the job's final status, then reread results as another program would.

        By then, the results often come from the job's archive.
        """
        if (view := await self._runner.wait(self.name)) is None:
            return
        self._work.operations += 1
        self._judge_end(view)
        await self._work.pause(self._draws, self._draws.choice((0.05, 5.0)))
        self._client.avoid()
        page = await self._page(self._draws.choice((0, len(self.rules.batches) // 2)))
        if page is not None and page.batches:
            await self._judge(self._draws.choice(page.batches))
        if self._draws.random() < PURGE_CHANCE:
            await self._runner.end(self.name, purge=True)

    async def _page(self, after: int) -> DoneBatches | None:
        path = f"{API}/jobs/{self.name}/batches?after={after}&wait_s={WAIT_S:.0f}"
        try:
            page = await self._client.call(
                "GET", path, DoneBatches, timeout_s=WAIT_S + 15.0, retry_for_s=WATCH_TIMEOUT_S
            )
        except Refused as error:
            self._work.wrong("J5 job lost", f"{self.name}: {error}")
            return None
        except ClientError as error:
            self._work.timed_out(f"reading {self.name}", error)
            return None
        self.rules.shown(after, page)
        return page

    async def _judge(self, batch: DoneBatch) -> None:
        """Check the result of each item in a batch.

        An error is acceptable only if the item itself or an injected fault has caused it. See rule
        J1.
        """
        items = self.items[batch.first : batch.first + batch.count]
        events = self._work.arena.recorder.events
        if (error := batch.error) is not None:
            is_own = [item.fate for item in items] == [CRASHES] and "SIGSEGV" in error.message
            self._work.marks["items.crashed"] += is_own
            if not is_own and not is_excused(error, events, self._began):
                self._work.wrong("J1 item failed without a fault", f"{self.name}: {batch}")
        elif (body := await self._runner.blob(self.name, batch.url)) is not None:
            results: list[Any] = item_results(BytesIO(body), trusted=True)
            self.results[batch.url] = body
            if len(results) != batch.count:
                self._work.wrong("J1 wrong result", f"{self.name}: {len(results)} in {batch}")
            for item, result in zip(items, results, strict=False):
                if not isinstance(result, Failure):
                    self.values[item.token] = None
                # Workers map large values, and trust a copy that their node has read recently.
                if not (self._explains(item, result) or (item.has_blob and has_rotted(events))):
                    self._work.wrong("J1 wrong result", f"{self.name}: {result} for {item[:3]}")

    def _explains(self, item: Item, result: Any) -> bool:
        return item.explains(result)

    def _judge_end(self, view: JobView) -> None:
        self.rules.ended(view.state, view.items, view.items_done)
        if view.state is JobState.READY:
            ordered = sorted(self.rules.batches, key=lambda batch: batch.first)
            if view.results != tuple((batch.url,) for batch in ordered if batch.url):
                self._work.wrong("J1 wrong result", f"{self.name}: its URLs are not its batches")
        elif view.error is not None or not self._is_killed:
            self._runner.judge_death(view, SampleProgram({}, ()), self._began)
