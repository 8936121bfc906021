"""Jobs with libraries and environments, on clusters whose nodes differ in what they have."""

import asyncio
from collections import Counter, defaultdict
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from peerdisco.machine import NoEnvironment, Prepared
from peerdisco.messages import GPU, Environment, Library, Need
from peerdisco.node.coordination import JobPhase
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, TaskError

INSTALLERS = {
    "n1": "peerdisco deploy --upgrade ada@n1",
    "n2": "/venv/bin/python -m pip install",
    "n3": "peerdisco deploy --upgrade n3",
}
"""The other nodes name none, like those of earlier releases."""
SKLEARN = Library("sklearn", "scikit-learn", "1.5", Need.LOAD)
ENVIRONMENT = Environment("3.11", "scikit-learn==1.5 --hash=sha256:0\n")
WITH_GPU = [StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL, gpus=GPU)]


class Site:
    """Nodes with `installed` modules, whose environments take `build_s` and may be `broken`."""

    def __init__(self, world, pack):
        self.world, self.pack = world, pack
        self.installed = defaultdict(dict)
        self.build_s = defaultdict(float)
        self.broken = {}
        self.held = Counter()

    async def start(self, **versions):
        """Start or restart nodes, each with that version of sklearn or none."""
        for name, version in versions.items():
            self.installed[name] = {"sklearn": version} if version else {}
            await self.world.start(name)
            self._equip(name, self.world.nodes[name].execution)

    def _equip(self, name, execution):
        async def find(_libraries):
            await asyncio.sleep(0.001)
            if self.installed[name] is None:
                raise TimeoutError
            return self.installed[name]

        @asynccontextmanager
        async def prepare(_job, _environment, on_progress):
            self.held[name] += 1
            try:
                on_progress("Installing 1 package")
                await asyncio.sleep(self.build_s[name])
                if name in self.broken:
                    raise NoEnvironment(self.broken[name])
                yield Prepared(None, "3.11.0", {"scikit-learn": "1.5"})
            finally:
                self.held[name] -= 1

        execution.installation, execution.find, execution.prepare = execution, find, prepare
        execution.installer = INSTALLERS.get(name, "")

    async def submit(self, name="a", tasks=8, libraries=(SKLEARN,), **more):
        inputs = [f"raw://w{number} all" for number in range(tasks)]
        await self.world.nodes["n0"].jobs.submit(
            self.pack(name, inputs, libraries=libraries, **more)
        )

    async def after(self, seconds, name="a"):
        """The status of a job at its end, or after that time."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while True:
            node = next(one for one in self.world.nodes.values() if one.alive)
            status = await node.jobs.status(name)
            if status.status is not JobPhase.ACTIVE or loop.time() >= deadline:
                return status
            await asyncio.sleep(min(0.5, seconds / 10))

    def used(self, job="a"):
        nodes = self.world.nodes.items()
        return {name for name, one in nodes if any(job == task.job for task in one.execution.ran)}


@pytest.fixture
async def site(world, pack):
    await world.start_storage()
    world.effort = lambda: 0.3
    world.config = replace(world.config, all_failing_s=1.0, rest_max_s=0.2)
    return Site(world, pack)


def texts(status, part):
    return [event.message for event in status.events if part in event.message]


@pytest.mark.parametrize("need", [Need.LOAD, Need.ITEMS])
async def test_only_the_node_with_a_needed_library_gets_tasks(site, need):
    await site.start(n0="", n1="", n2="", n3="", n4="1.5")
    await site.submit(libraries=(Library("sklearn", "scikit-learn", "1.5", need),))
    status = await site.after(4)
    assert (JobPhase.READY, {"n4"}) == (status.status, site.used())
    assert 4 == len(texts(status, "lacks sklearn (package scikit-learn)"))
    assert not texts(status, "WARNING")


@pytest.mark.parametrize("need", [Need.RUN, Need.ITEMS])
async def test_an_optional_library_missing_on_all_nodes_excludes_no_node(site, need):
    await site.start(n0="", n1="", n2="")
    await site.submit(libraries=(Library("sklearn", "scikit-learn", "1.5", need),))
    assert JobPhase.READY is (await site.after(2)).status
    assert {"n0", "n1", "n2"} == site.used()


@pytest.mark.ci
async def test_a_job_fails_at_once_if_no_node_has_its_library(site):
    await site.start(**{f"n{number}": "" for number in range(8)})
    await site.world.crash("n7")
    await site.submit(tasks=1)
    assert (
        "the job can run on no node: n0, n1, n2, n3, n4 and 2 more cannot import sklearn (package "
        "scikit-learn). Install it there (peerdisco deploy --upgrade ada@n1 n3 --with "
        "scikit-learn==1.5; /venv/bin/python -m pip install scikit-learn==1.5; pip install "
        "scikit-learn==1.5), or let the job bring its "
        'libraries with packages="same"\n(Not asked, since down or unreachable: n7)'
    ) == (await site.after(0.5)).error.message
    assert not site.used()


async def test_a_node_that_cannot_list_its_libraries_gets_tasks(site):
    await site.start(n0="")
    site.installed["n0"] = None
    await site.submit()
    assert JobPhase.READY is (await site.after(5)).status


async def test_a_job_waits_for_a_paused_node_that_has_its_library(site):
    await site.start(n0="", n1="1.5")
    site.world.nodes["n1"].pauses.change(True)
    await site.submit()
    assert texts(await site.after(2), "paused")
    site.world.nodes["n1"].pauses.change(False)
    assert JobPhase.READY is (await site.after(5)).status


@pytest.mark.ci
async def test_a_paused_node_without_the_library_is_not_waited_for(site):
    await site.start(n0="", n1="")
    site.world.nodes["n1"].pauses.change(True)
    await site.submit()
    assert "n0, n1 cannot import" in (await site.after(0.5)).error.message


@pytest.mark.ci
async def test_a_later_stage_whose_only_node_lacks_the_library_fails_the_job_at_once(site):
    site.world.equipment["n1"] = {"gpus": 1}
    await site.start(n0="1.5", n1="", n2="1.5")
    await site.submit(tasks=100, stages=WITH_GPU, wire=3)
    message = (await site.after(0.5)).error.message
    assert "no node that has the resources it asks for: n1 cannot import" in message


@pytest.mark.parametrize("help_comes_by", ["installing", "returning", "joining"])
async def test_a_job_that_loses_its_only_node_and_coordinator_waits(site, help_comes_by):
    await site.start(n0="1.5", n1="", n2="")
    await site.submit(tasks=10)
    await asyncio.sleep(0.5)
    await site.world.crash("n0")
    (warning,) = (await site.after(2)).lacks
    assert "the job waits for a node that is down or gone, since n1, n2 cannot import" in warning
    if help_comes_by == "installing":
        site.installed["n2"]["sklearn"] = "1.5"
    else:
        await site.start(**{"n0" if help_comes_by == "returning" else "n3": "1.5"})
    assert 10 == (await site.world.counts(await site.after(20)))["all"]


@pytest.mark.ci
async def test_a_job_that_has_begun_fails_if_no_ready_node_can_return(site, monkeypatch):
    monkeypatch.setattr("peerdisco.node.coordination.scheduling.readiness.GONE_WAIT_S", 3.0)
    await site.start(n0="1.5", n1="", n2="")
    await site.submit(tasks=100)
    await asyncio.sleep(0.5)
    await site.world.crash("n0")
    assert JobPhase.ACTIVE is (await site.after(6)).status
    site.world.are_strangers = True  # the others have forgotten it
    assert JobPhase.ACTIVE is (await site.after(1)).status
    assert "no node: n1, n2 cannot import" in (await site.after(10)).error.message


@pytest.mark.ci
async def test_a_failing_job_does_not_wait_for_nodes_that_lack_what_its_items_need(site):
    await site.start(n0="1.5", n1="", n2="")
    site.world.misbehave = lambda *_: Failed(TaskError(ErrorKind.NODE, "disk full", node="n0"))
    await site.submit(libraries=(Library("sklearn", "scikit-learn", "1.5", Need.ITEMS),))
    assert "disk full" in (await site.after(10)).error.message


async def test_library_version_mismatches_warn_once_across_a_coordinator_change(site):
    await site.start(n0="1.4", n1="1.4", n2="1.6", n3="1.5")
    await site.submit(tasks=60)
    await asyncio.sleep(1.5)
    await site.world.crash("n0")
    (warning,) = texts(await site.after(30), "other versions")
    assert [
        "  library       client  nodes",
        "  scikit-learn  1.5     1.4 on n0, n1",
        "  scikit-learn  1.5     1.6 on n2",
    ] == warning.splitlines()[1:]


@pytest.mark.ci
async def test_the_shortest_job_is_warned_too(site):
    site.world.effort = None
    await site.start(n0="1.4", n1="1.4")
    await site.submit(tasks=1, stages=WITH_GPU[:1])
    assert 1 == len(texts(await site.after(0.5), "WARNING: nodes have other versions"))


async def test_other_jobs_have_all_slots_while_an_environment_is_built(site):
    site.build_s["n0"] = 5
    await site.start(n0="")
    await site.submit(environment=ENVIRONMENT, wire=3)
    await site.submit("plain", libraries=())
    assert JobPhase.READY is (await site.after(2.5, "plain")).status
    status = await site.after(1)
    assert ["Preparing the environment: Installing 1 package"] == texts(status, "Installing")
    assert not site.used()
    assert JobPhase.READY is (await site.after(15)).status
    await site.world.until(lambda: not site.held["n0"])


async def test_ready_nodes_start_at_once_and_the_end_of_the_job_cancels_other_builds(site):
    site.build_s["n0"], site.broken["n1"], site.world.pythons["n2"] = 200, "no uv", "3.9"
    await site.start(n0="", n1="", n2="")
    await site.submit(environment=ENVIRONMENT, wire=3)
    status = await site.after(4)
    assert (JobPhase.READY, {"n2"}) == (status.status, site.used())
    assert ["This node gets no tasks: no uv"] == texts(status, "no uv")
    await site.world.until(lambda: not site.held.total())


@pytest.mark.ci
async def test_a_job_fails_with_the_reasons_of_all_nodes_when_the_last_has_given_up(site):
    site.broken = {"n0": "turned off", "n1": "no wheel", "n2": "no wheel"}
    site.build_s["n2"] = 4
    await site.start(n0="", n1="", n2="")
    await site.submit(environment=ENVIRONMENT, wire=3)
    assert JobPhase.ACTIVE is (await site.after(3)).status
    lines = (await site.after(2)).error.message.splitlines()
    assert ["on n0: turned off", "on n1, n2: no wheel"] == lines[1:]


@pytest.mark.ci
async def test_a_node_that_restarts_unnoticed_while_it_builds_builds_again(site):
    site.build_s["n1"], site.broken["n0"] = 2, "turned off"
    await site.start(n0="", n1="", n2="")
    site.world.nodes["n2"].pauses.change(True)
    await site.submit(environment=ENVIRONMENT, wire=3)
    await asyncio.sleep(1)
    await site.world.crash("n1", notice=False)
    await site.start(n1="")
    assert JobPhase.READY is (await site.after(40)).status


@pytest.mark.ci
async def test_a_job_that_fails_on_the_ready_node_waits_for_the_one_that_builds(site):
    full = Failed(TaskError(ErrorKind.NODE, "the disk is full"))
    site.world.misbehave = lambda node, _: full if node == "n0" else None
    site.build_s["n1"] = 4
    await site.start(n0="", n1="")
    await site.submit(environment=ENVIRONMENT, wire=3)
    assert JobPhase.READY is (await site.after(150)).status


async def test_a_failed_job_that_keeps_outputs_releases_its_environment(site):
    mistake = Failed(TaskError(ErrorKind.USER, "ValueError"))
    site.world.misbehave = lambda _, task: mistake if task.stage else None
    await site.start(n0="")
    await site.submit(environment=ENVIRONMENT, wire=3, keep_s=3600.0)
    assert JobPhase.DEAD is (await site.after(10)).status
    await site.world.until(lambda: not site.held["n0"])
