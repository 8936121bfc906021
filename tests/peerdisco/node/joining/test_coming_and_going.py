"""Ephemeral, joining and drained nodes, in simulated clusters."""

import pytest

from peerdisco.messages import RunOptions
from peerdisco_common.rest.messages import Level
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_dht import Durability
from peerdisco_gossip import addresses_in
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.run.schedule import Fault, Place, Schedule, WorkloadSpec
from peerdisco_sim.run.stored import has_intact
from peerdisco_sim.run.trust import status_of
from peerdisco_sim.workloads import programs
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.processes import computing
from tests.peerdisco.node.scenes import count_slowly
from tests.simulated import frozen_heap  # noqa: F401 - a fixture

EPHEMERAL = Place(stores=False, ephemeral=True)
FORGETFUL = {"gossip.remember_ephemeral_s": 10.0}
THREE = ("a", "b", "c")


def add_up_slowly(pairs, params):
    computing().spend(20.0)
    return programs.add_up(pairs, params)


@pytest.mark.parametrize("lasting", [("a",), THREE])
def test_a_job_survives_the_loss_of_the_ephemeral_node_that_accepted_it(scene, lasting):
    spots = ("x", "y", "z")
    scene.start(*lasting)
    scene.start(*spots, place=EPHEMERAL)
    scene.world.run_for(8.0)
    before = scene.verdict()
    handle = scene.submit("x", options=RunOptions(retries=0))
    scene.until(lambda: all(scene.node(name).runner.running() for name in spots))
    assert {scene.ready.names[one] for one in handle.voters} <= {*lasting}
    assert not any(scene.node(name).groups.names() for name in spots)
    for name in spots:
        scene.cluster.cut_power(name)
    for _ in range(30):
        scene.world.run_for(0.2)
        assert before.headline == scene.verdict().headline
    assert "ready" == scene.outcome()


def test_an_ephemeral_node_replaces_no_voter(scene):
    scene.start(*THREE)
    scene.start("x", place=EPHEMERAL)
    scene.settle()
    scene.submit("a", temporary=True)
    scene.cluster.kill("c")
    scene.world.run_for(20.0)
    assert not scene.node("x").groups.names()


def test_workers_that_are_killed_just_before_their_node_cost_no_retry(scene):
    scene.start("a")
    scene.start("x", place=EPHEMERAL)
    scene.submit("a", options=RunOptions(retries=0))
    scene.until(scene.node("x").runner.running)
    scene.world.run_for(1.0)
    for worker in [*scene.cluster.node("x").devices["processes"].running.values()]:
        worker.kill()
    scene.world.run_for(1.0)
    scene.cluster.node("x").stop()
    assert "ready" == scene.outcome()


def test_ephemeral_nodes_never_change_the_verdict_and_are_forgotten(scene):
    scene.start(*THREE, settings=FORGETFUL)
    scene.settle()
    scene.world.run_for(5.0)
    levels = set()

    def look():
        levels.add(scene.verdict().level)
        scene.world.after(0.05, look)

    look()
    scene.start("x", "y", place=EPHEMERAL)
    scene.world.run_for(1.0)
    assert ["x", "y"] == [name for name, one in scene.listed().items() if one.ephemeral]
    assert "2 ephemeral nodes" in scene.verdict().detail
    membership, gone = scene.node("a").membership, scene.node("x").identity.node_id
    assert 3 == len(addresses_in(membership.encode_members()))
    scene.cluster.cut_power("x")
    scene.cluster.node("y").stop()
    scene.until(lambda: [*THREE] == [*scene.listed()], 10.0)
    scene.until(lambda: all(len(scene.node(one).membership.members()) == 3 for one in THREE), 20.0)
    scene.world.run_for(10.0)
    assert 3 == len(membership.members())
    assert {Level.GOOD} == levels
    assert "x" == scene.node("a")._name_of(gone), "jobs still show where their tasks ran"


def test_a_forgotten_node_returns_after_its_partition(scene):
    scene.start("a", settings=FORGETFUL)
    scene.start("x", place=EPHEMERAL)
    scene.cluster.isolate("x")
    scene.until(lambda: len(scene.node("a").membership.members()) == 1)
    scene.cluster.heal()
    scene.until(lambda: "x" in scene.listed(), 30.0)


def test_ephemeral_nodes_with_wrong_clocks_do_not_outvote_a_lasting_one(scene):
    scene.start("a")
    scene.start("x", "y", place=EPHEMERAL)
    for name in ("x", "y"):
        scene.cluster.node(name).wall_skew_s += 3600.0
    scene.world.run_for(35.0)
    (notice,) = status_of(scene.node("a"))[0].notices
    assert "x is" in notice
    assert "behind" not in notice


def test_a_blob_is_never_on_an_ephemeral_node_alone(scene):
    scene.start("a")
    scene.start("x", place=EPHEMERAL)
    put = scene.node("x").storage.blobs.put_bytes(b"precious", durability=Durability.LOCAL)
    assert has_intact(scene.cluster.node("a"), scene.do("x", put).id)


@pytest.mark.ci
def test_an_ephemeral_node_founds_no_cluster(scene):
    scene.cluster.start("a", (), scene.ready, None, EPHEMERAL)
    scene.until(lambda: scene.ended)
    assert "cannot found a cluster" in scene.ended["a"]
    assert [] == list(disk_of(scene.cluster.node("a")).files.paths("identity"))[1:]


@pytest.mark.quick
def test_an_ephemeral_node_takes_only_its_own_directory(scene):
    scene.start("a", "b")
    scene.start("x", place=EPHEMERAL)
    for name in ("b", "x"):
        scene.cluster.restart(name, (), scene.ready, None, EPHEMERAL)
    scene.until(lambda: scene.ended and scene.node("x"))
    assert ["b"] == [*scene.ended]
    assert "belongs to a permanent node" in scene.ended["b"]


def test_a_node_is_not_idle_while_a_job_needs_its_outputs(scene):
    scene.start("a")
    scene.start("x", place=EPHEMERAL, exit_when_idle_s=5.0)
    scene.submit("a", partitions=1, functions={"map": count_slowly, "reduce": add_up_slowly})
    scene.until(scene.node("x").runner.running)
    scene.do("a", scene.node("a").api.nodes.pause("x"))  # so the reduce runs elsewhere
    assert "ready" == scene.outcome()
    assert scene.runs("x")
    scene.until(lambda: not scene.runs("x"), 10.0)


@pytest.mark.quick
def test_temporary_results_keep_a_node_until_they_are_purged(scene):
    scene.start("a")
    scene.start("x", place=EPHEMERAL, exit_when_idle_s=5.0)
    scene.submit("a", temporary=True)
    assert "ready" == scene.outcome()
    scene.world.run_for(70.0)
    assert scene.runs("x")
    scene.do("a", scene.node("a").coordination.jobs.purge("job"))
    scene.until(lambda: not scene.runs("x"), 10.0)


@pytest.mark.ci
def test_a_node_takes_no_tasks_shortly_before_its_time_is_up(scene):
    scene.start("a")
    scene.start("x", place=EPHEMERAL, exit_after_s=50.0)
    scene.world.run_for(46.0)
    runner = scene.node("x").runner
    scene.submit("a")
    assert "its time is almost up" == scene.listed()["x"].paused
    assert () == status_of(scene.node("a"))[0].notices
    scene.world.run_for(2.0)
    assert scene.runs("x")
    assert not runner.running()
    scene.until(lambda: not scene.runs("x"), 5.0)


@pytest.mark.ci
def test_jobs_survive_when_all_ephemeral_nodes_are_reclaimed_at_once():
    faults = tuple(Fault(at, "reclaim", params={"back_s": 1.0}) for at in (1.0, 4.0))
    outcome = execute(
        Schedule(
            nodes=5,
            places=(*[Place()] * 3, *[EPHEMERAL] * 2),
            duration_s=6.0,
            workloads=(WorkloadSpec("wordcount", {"pause_s": 0.5}),),
            faults=faults,
        )
    )
    assert [] == [failure.line() for failure in outcome.failures]
    assert {"reclaim": 2} == outcome.fired


def test_the_status_asks_for_no_nodes_that_have_just_joined(scene):
    settings = {"layout.join_after_s": 30.0}
    scene.start("a", "b", settings=settings)
    scene.world.run_for(1.0)
    assert "add 1 node " in scene.verdict("b").headline
    assert "lost if node a or its disk fails" in scene.verdict("b").detail
    scene.start("c", settings=settings)
    scene.world.run_for(1.0)
    assert "cannot lose a node yet: waiting to store data on b" in scene.verdict().headline
    scene.settle()


def drain(scene):
    scene.start(*THREE, "d", settings={"storage.repair_bytes_per_s": 1 << 16})
    scene.until(lambda: scene.listed()["d"].storage)
    scene.settle()
    blobs = scene.node("a").storage.blobs
    for number in range(16):
        scene.do("a", blobs.put_bytes(bytes([number]) * 100_000, replicas=1 + number % 3))
    api = scene.node("a").api.storage
    scene.do("a", api.change(LayoutRequest(action=LayoutAction.DRAIN, node="d")))
    return api, LayoutRequest(action=LayoutAction.REMOVE, node="d")


@pytest.mark.ci("True")
@pytest.mark.parametrize("is_graceful", [True, False])
def test_a_drained_node_leaves_when_it_is_stopped(scene, is_graceful):
    api, removal = drain(scene)
    scene.settle()
    assert [] == scene.node("d").storage.blobs.list_local()
    assert "drained" == scene.listed()["d"].drain
    assert "can be stopped: d" in status_of(scene.node("a"))[0].notices[0]
    scene.cluster.node("d").stop() if is_graceful else scene.cluster.kill("d")
    scene.until(lambda: "d" not in scene.listed(), 10.0)
    assert "" == scene.do("a", api.plan(removal)).needs_force
    scene.world.run_for(5.0)
    for name in THREE:
        scene.cluster.restart(name)
    scene.until(lambda: all(map(scene.node, THREE)))
    scene.settle()
    assert [*THREE] == [*scene.listed()]
    scene.do("a", scene.node("a").api.storage.change(removal))
    scene.until(lambda: len(scene.node("a").storage.layout.nodes) == 3, 5.0)


def test_a_node_that_is_stopped_while_it_drains_is_reported_as_down(scene):
    api, removal = drain(scene)
    scene.cluster.kill("d")
    scene.world.run_for(15.0)
    assert "dead" == scene.listed()["d"].state
    assert "its data is unknown" in scene.do("a", api.plan(removal)).needs_force


def test_absent_nodes_keep_their_names_after_a_restart(scene):
    scene.start(*THREE)
    scene.settle()
    scene.world.run_for(3.0)
    for name in THREE:
        scene.cluster.kill(name)
    scene.cluster.restart("a")
    scene.until(lambda: scene.node("a"))
    assert [*THREE] == [*scene.listed()]
    layout = scene.do("a", scene.node("a").api.storage.layout())
    assert [*THREE] == [node.name for node in layout.nodes]
