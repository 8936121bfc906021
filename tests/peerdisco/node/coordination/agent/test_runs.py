"""How runs share a node with tasks, and with each other."""

import asyncio

import pytest

from peerdisco.messages import GPU, WIRE, RunInfo, RunOptions
from peerdisco.node.coordination import CoordinationConfig, NoNodeFits
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from tests.peerdisco.node.coordination.scheduling.sites import GB, Site

pytestmark = pytest.mark.ci


class RunSite(Site):
    async def submit_run(self, name, **options):
        self.seconds[name] = 1000
        await self._submit(name, options, run=RunInfo("program.py"))

    async def start_run(self, name, **options):
        await self.submit_run(name, **options)
        await self.world.until(lambda: self.of(name))

    async def submit_child(self, name, run="run", **options):
        await self._submit(name, options, parent_run=run)

    async def _submit(self, name, options, **fields):
        stages = [StageSpec("map", Grouping.SPLIT)]
        options = RunOptions(backups=False, **options)
        pack = self.pack(name, ["raw://a"], stages, wire=WIRE, options=options, **fields)
        await self.world.nodes["n0"].jobs.submit(pack)

    async def kill(self, name):
        await self.world.nodes["n0"].jobs.kill(name)


@pytest.fixture
def site(world, pack):
    world.config = CoordinationConfig(runs_max=2)
    return RunSite(world, pack)


async def test_a_run_starts_on_a_full_node_and_leaves_the_only_slot_to_its_jobs(site):
    await site.start("n0", 1)
    site.seconds["long"] = 1000
    await site.submit("long", 3, priority=5)
    await site.start_run("run", cpus=4)
    await site.kill("long")
    await site.submit_child("child")
    await site.ready("child")


async def test_a_run_beyond_the_limit_waits_and_says_why(site):
    await site.start("n0", 1)
    await site.start_run("run")
    await site.start_run("second")
    await site.submit_run("third", priority=5)
    await site.submit_child("child")
    await site.ready("child")
    await asyncio.sleep(10)
    (warning,) = (await site.status("third")).lacks
    assert "runs_max" in warning
    assert "job second (a run)" in warning
    await site.kill("second")
    await site.world.until(lambda: site.of("third"))


@pytest.mark.parametrize(("resource", "unit"), [("memory_bytes", GB), ("gpus", GPU)])
async def test_a_task_that_waits_for_a_run_does_not_block_the_jobs_of_the_run(site, resource, unit):
    await site.start("n0", 2, memory_bytes=2 * GB, gpus=2)
    await site.start_run("run", **{resource: unit})
    await site.submit("big", 1, priority=5, **{resource: 2 * unit})
    await site.submit_run("big_run", priority=5, **{resource: 2 * unit})
    await site.submit_child("child", **{resource: unit})
    await site.ready("child")
    assert not site.of("big") + site.of("big_run")
    await site.kill("big_run")
    await site.kill("run")
    await site.ready("big")


@pytest.mark.quick
@pytest.mark.parametrize("options", [{"memory_bytes": 2 * GB}, {"gpus": 600}])
async def test_a_job_that_cannot_fit_beside_its_run_needs_another_node(site, options):
    await site.start("n0", memory_bytes=3 * GB, gpus=1)
    await site.start_run("run", **options)
    with pytest.raises(NoNodeFits, match="but the run run reserves"):
        await site.submit_child("child", **options)
    await site.submit_child("small", memory_bytes=GB, gpus=400)
    await site.ready("small")
    await site.start("n1", memory_bytes=3 * GB, gpus=1)
    await site.submit_child("child", **options)
    await site.ready("child")
    assert site.nodes("child") == {"n1"}


@pytest.mark.quick
async def test_a_run_uses_an_ephemeral_node_only_if_no_other_node_fits(site):
    await site.start("n0")
    await site.start("spot", gpus=1)
    members = site.world.nodes["n0"].members
    members.without_ephemeral = lambda nodes: [node for node in nodes if node != "spot"]
    for name in ("first", "second", "third"):
        await site.submit_run(name)
    await site.start_run("gpu", gpus=GPU)
    await asyncio.sleep(3)
    assert [one.task.job for one in site.runs if one.node == "spot"] == ["gpu"]


async def test_if_runs_block_each_others_jobs_then_the_newest_job_fails(site):
    await site.start("n0", memory_bytes=5 * GB)
    await site.start_run("run", memory_bytes=2 * GB)
    await site.start_run("second", memory_bytes=2 * GB)
    await site.submit_child("older", memory_bytes=2 * GB)
    await asyncio.sleep(100)  # The second run may still end, so this is no deadlock yet.
    await site.submit_child("newer", "second", memory_bytes=2 * GB)
    await asyncio.sleep(100)
    assert "can never start" in (await site.status("newer")).error.message
    await site.kill("second")
    await site.ready("older")
