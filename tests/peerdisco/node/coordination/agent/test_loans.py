"""Tasks that wait for jobs, and jobs that get no slot."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

import pytest

from peerdisco.client.jobs.progress import show_new
from peerdisco.messages import GPU, Capacity
from peerdisco.node.coordination.agent.claims import SlotClaim
from peerdisco.node.coordination.agent.ledger import Ledger
from peerdisco.node.coordination.agent.slots import SlotQueue
from peerdisco.node.coordination.scheduling.config import Policy
from peerdisco.node.coordination.state.history import select_urgent
from peerdisco.node.coordination.state.status_messages import Event
from tests.peerdisco.node.coordination.scheduling.sites import GB, Site


class Nest(Site):
    """Each task of a job in `inner` submits jobs with those options, and waits for them.

    Attributes:
        busiest: The most slots in which tasks worked at a time, on one node.
    """

    def __init__(self, world, pack):
        super().__init__(world, pack)
        self.inner, self.busiest, self._busy = {}, 0, Counter()

    async def start(self, name, slots=2, **equipment):
        await super().start(name, slots, **equipment)
        node = self.world.nodes[name]
        work, agent = node.execution.run, node.coordination.agent

        async def run(task, devices=()):
            if inner := self.inner.get(task.job.partition("-")[0]):
                jobs = {f"{kind}-{task.job}-{task.attempt}": inner[kind] for kind in inner}
                for job, options in jobs.items():
                    await self._as_client(self.submit(job, 2, is_nested=True, **options))
                agent.lend(task, tuple(jobs))
                await self._as_client(self.ready(*jobs))
                agent.lend(task, ())
            self._busy[name] += task.resources.slots
            self.busiest = max(self.busiest, self._busy[name])
            try:
                return await work(task, devices)
            finally:
                self._busy[name] -= task.resources.slots

        node.execution.run = run

    async def _as_client(self, work):
        await self.world.loop.on(self.world.loop, work)

    async def hold(self, job, tasks, **options):
        """Submit a job whose tasks go on, and wait until they run."""
        self.seconds[job] = 1000
        await self.submit(job, tasks, **options)
        await self.world.until(lambda: len(self.of(job)) == tasks)

    async def lend(self, run, *jobs):
        async def lend():
            node.coordination.agent.lend(run.task, jobs)

        node = self.world.nodes[run.node]
        await node.do(lend())


@pytest.fixture
def site(world, pack):
    world.config = type(world.config)()
    return Nest(world, pack)


@pytest.mark.parametrize(("nodes", "slots"), [(1, 1), (2, 2)])
async def test_jobs_within_jobs_end_and_never_work_in_more_slots_than_there_are(site, nodes, slots):
    for number in range(nodes):
        await site.start(f"n{number}", slots)
    site.inner = {"outer": {"middle": {}}, "middle": {"left": {}, "right": {}}}
    await site.submit("outer", nodes * slots + 1, backups=False)
    await site.ready("outer")
    assert slots == site.busiest


@pytest.mark.ci
async def test_a_slot_is_lent_to_the_awaited_job_only_and_only_during_the_wait(site):
    await site.start("n0", 1)
    await site.hold("outer", 1)
    await site.submit("other", 1, priority=9)
    for job in ("inner", "late"):
        await site.submit(job, 2, is_nested=True)
    await site.lend(site.runs[0], "late")
    await site.lend(site.runs[0], "inner")
    await site.ready("inner")
    await asyncio.sleep(5)
    assert ["outer", "inner", "inner"] == [one.task.job for one in site.runs]


async def test_a_lent_slot_is_free_only_when_lender_and_borrower_have_ended(site):
    await site.start("n0", 1)
    await site.hold("outer", 1)
    await site.lend(site.runs[0], "inner")
    await site.hold("inner", 1, is_nested=True)
    await site.submit("other", 4)
    await site.world.nodes["n0"].jobs.kill("outer")
    await asyncio.sleep(5)
    assert not site.of("other")
    await site.world.nodes["n0"].jobs.kill("inner")
    await site.ready("other")
    assert 1 == site.most("other")


@pytest.mark.quick
async def test_a_queued_attempt_does_not_get_the_slot_of_a_borrower():
    ledger = Ledger(Capacity(1), 0, float)
    queue = SlotQueue(ledger, Policy.FAIR)
    outer, inner, other = (SlotClaim(name=name, submitted=0) for name in ("a", "b", "c"))
    async with AsyncExitStack() as borrower:
        async with queue.slot(outer, 1) as lender:
            with ledger.changing(lender):
                lender.awaited = ("b",)
            await borrower.enter_async_context(queue.slot(inner, 1))
        async with queue.slot(other, 1, wait_s=1) as holder:
            assert holder is None
    async with queue.slot(other, 2, wait_s=1) as holder:
        assert holder is not None


async def test_a_borrower_leaves_the_free_slots_to_others(site):
    await site.start("n0", 2)
    await site.hold("outer", 1)
    await site.lend(site.runs[0], "inner")
    await site.hold("inner", 1, is_nested=True)
    await site.submit("other", 1)
    await site.ready("other")


@pytest.mark.quick
async def test_a_wide_task_adds_free_slots_to_a_lent_one(site):
    await site.start("n0", 2, gpus=1)
    site.inner = {"outer": {"inner": {"cpus": 2, "gpus": GPU}}}
    await site.submit("outer", 1)
    await site.ready("outer")


@pytest.mark.ci
async def test_memory_and_gpus_are_not_lent_and_the_job_says_so_after_a_minute(site, capsys):
    await site.start("n0", 1, gpus=1, memory_bytes=4 * GB)
    await site.hold("outer", 1, gpus=GPU, memory_bytes=3 * GB)
    await site.lend(site.runs[0], "gpu", "large")
    await site.submit("gpu", 1, gpus=GPU, is_nested=True)
    await site.submit("large", 1, memory_bytes=2 * GB)
    await asyncio.sleep(70)
    assert 1 == len(site.runs)
    (warning,) = (await site.status("gpu")).lacks
    assert "on n0 by job outer (1 slot, memory=3072M, gpus=1, waiting for this job)" in warning
    assert "it waits forever" in warning
    shown = [f"WARNING: {warning}"]
    for job in ("gpu@7:a", "middle@7:b"):  # each client in a task prints it for the job above
        show_new(job, shown, ())
        printed = [Event(0.0, "n0", f"MSG: [map:0] {capsys.readouterr().err[:200]}")]
        shown = select_urgent(printed, is_active=True)
        assert "a task has waited for job gpu@7:a, which has had no slot" in shown[0]
        assert not select_urgent(printed, is_active=False)


@pytest.mark.ci
async def test_a_job_without_a_slot_for_a_minute_reports_who_holds_the_slots(site):
    await site.start("n0", 2)
    await site.hold("long", 2)
    site.seconds["other"] = 1000
    await site.submit("other", 3)
    await asyncio.sleep(55)
    assert not (await site.status("other")).lacks
    await asyncio.sleep(15)
    (warning,) = (await site.status("other")).lacks
    assert "no slot for a minute. Slots are held on n0 by job long (2 slots)." in warning
    await site.world.nodes["n0"].jobs.kill("long")
    await asyncio.sleep(80)
    assert not (await site.status("other")).lacks
