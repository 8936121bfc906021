"""Nodes that run short of memory, in simulated clusters. An input is the MiB that its map takes."""

from collections import Counter

import pytest

from peerdisco import per_process
from peerdisco.messages import RunOptions
from peerdisco.worker.messages import decode_request
from peerdisco_sim.run.schedule import Place
from peerdisco_sim.workloads.programs import add_up
from peerdisco_sim.world.processes import computing

MIB = 1 << 20
SMALL = Place(slots=4, memory_bytes=4096 * MIB)
LARGE = Place(slots=4, memory_bytes=16384 * MIB)


def take(text, params):
    computing().held_bytes = int(text) * MIB
    computing().spend(2.0)
    yield text, 1


def take_slowly(text, params):
    computing().spend(20.0)
    return take(text, params)


@per_process
def model():
    computing().held_bytes = 3000 * MIB
    return computing().spend


def use_model(text, params):
    model(float(text))
    yield text, 1


class Node:
    """The processes of a node.

    Attributes:
        began: For each map that has begun, the MiB that it reserved and how many ran with it.
    """

    def __init__(self, scene, name="a", place=SMALL):
        scene.start(name, place=place)
        self.scene, self.began = scene, []
        self.processes = scene.cluster.node(name).devices["processes"]
        self.processes.on_task = self._note
        self.runner = scene.node(name).runner

    def _note(self, frame):
        if (task := decode_request(frame).assignment).stage == 0:
            self.began.append((task.resources.memory_bytes // MIB, len(self.runner.running())))

    def submit(self, *inputs, job="job", at="a", map=take, **options):  # noqa: A002 - Disco's name
        functions, texts = {"map": map, "reduce": add_up}, tuple(str(one) for one in inputs)
        options = RunOptions(retries=0, backups=False, **options)
        self.scene.submit(at, job, functions=functions, texts=texts, options=options, partitions=1)

    def end(self, job="job"):
        """How a job ends: its state, and its events in one text."""
        jobs = self.scene.node("a").coordination.jobs
        self.scene.until(lambda: self.scene.do("a", jobs.status(job)).status != "active")
        status = self.scene.do("a", jobs.status(job))
        return status.status, "\n".join(one.message for one in status.events)


@pytest.fixture
def node(scene):
    return Node(scene)


def test_the_largest_task_is_ended_and_its_stage_reserves_twice_its_peak(node):
    node.submit(1024, 1020, 1020, 1020, *[1000] * 6)
    state, events = node.end()
    assert "ready" == state
    assert 1 == events.count("ended the task")
    assert "[map:0] a ran out of memory and ended the task, which had 1.0 GB of its 4.0" in events
    assert "each task of map now reserves 2.0 GB" in events
    assert {0: 4, 2048: 7} == Counter(reserved for reserved, _ in node.began)
    assert 2 == max(running for _, running in node.began[-4:])


@pytest.mark.quick
def test_a_task_may_use_more_memory_than_it_reserved(node):
    node.submit(1024, 1020, 1020, 1020, 3000)
    node.scene.until(lambda: len(node.began) > 4)
    assert {0} == {one.assignment.memory_bytes for one in node.runner.running()}
    assert "ready" == node.end()[0]


@pytest.mark.ci
def test_a_task_within_its_reservation_is_spared(node):
    node.submit(2040, 2030)
    node.scene.until(lambda: len(node.began) == 3)
    node.submit(1010, 1010, job="later")
    assert 1 == node.end()[1].count("ended the task")
    assert "each task of map now reserves" in node.end("later")[1]


def test_a_nested_job_reserves_no_memory(node):
    node.submit(2040, 2030, is_nested=True)
    state, events = node.end()
    assert ("ready", [0, 0, 0]) == (state, [reserved for reserved, _ in node.began])
    assert "reserves" not in events


@pytest.mark.quick
def test_a_task_too_large_for_any_node_fails_the_job_and_reports_its_memory(node):
    node.submit(5120)
    state, events = node.end()
    assert "dead" == state
    assert (
        "ERROR: map:0 fits on no node, even alone: it ran out of memory 3 times, on a (3 times). "
        "The last time, a ran out of memory and ended the task, which had 5.0 GB of its 4.0 GB"
    ) in events


def test_a_task_moves_to_a_node_that_is_large_enough(node):
    node.submit(5120)
    node.scene.until(lambda: node.began)
    large = Node(node.scene, "b", LARGE)
    assert "ready" == node.end()[0]
    assert [(10240, 1)] == large.began


def test_a_new_coordinator_knows_what_a_stage_reserves(node):
    others = [Node(node.scene, name) for name in ("b", "c")]
    node.scene.settle()
    node.submit(*[2040] * 12, at="c")
    node.scene.until(lambda: any(reserved for reserved, _ in node.began))
    node.scene.cluster.cut_power("c")
    before = len(others[0].began)
    state, events = node.end()
    assert ("ready", True) == (state, "Took over" in events)
    assert {4080} == {reserved for reserved, _ in others[0].began[before:]}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("inputs", "machine", "options"),
    [
        ([3950], {}, {}),
        ([3000, 3000], {"swap_bytes": 4096 * MIB}, {}),
        ([1400], {"foreign_bytes": 2690 * MIB}, {}),
        ([2040, 2040], {}, {"memory_bytes": 2048 * MIB}),
    ],
    ids=["it fits", "swap is left", "others have most", "it has asked"],
)
def test_no_task_is_ended_without_need(node, inputs, machine, options):
    vars(node.processes).update(machine)
    node.submit(*inputs, **options)
    state, events = node.end()
    assert ("ready", len(inputs)) == (state, len(node.began))
    assert "a is short of memory" in events


def test_no_task_begins_while_running_ones_have_nearly_all_memory(node):
    node.submit(3900)
    node.scene.world.run_for(1.0)
    node.submit(1000, job="later")
    assert "ready" == node.end("later")[0]
    assert [(0, 1), (0, 1)] == node.began


def test_external_memory_pressure_throttles_tasks_with_one_warning_until_it_ends(node):
    node.processes.foreign_bytes = 4090 * MIB
    node.scene.world.run_for(2.0)
    node.submit(1, 1, 1)
    state, events = node.end()
    assert ("ready", [(0, 1)] * 3) == (state, node.began)
    assert 1 == events.count("WARNING: a is short of memory, and runs fewer tasks")
    node.submit(*[1] * 8, job="later")
    node.scene.until(lambda: len(node.began) == 4)
    node.processes.foreign_bytes = 0
    node.scene.world.run_for(1.0)
    assert 4 == len(node.runner.running())


def test_a_long_task_with_nearly_all_memory_does_not_hold_up_other_jobs_for_good(node):
    node.processes.foreign_bytes = 900 * MIB
    node.submit(100, map=use_model)
    node.scene.world.run_for(1.0)
    node.submit(1, job="later")
    assert "ready" == node.end("later")[0]
    assert "job" in [one.assignment.job for one in node.runner.running()]


def test_an_idle_persistent_process_is_ended_before_any_task(node):
    node.processes.swap_bytes = 4096 * MIB
    node.submit(0, 20, map=use_model)
    node.scene.world.run_for(5.0)
    node.processes.swap_bytes = 0
    state, events = node.end()
    assert ("ready", 2) == (state, len(node.began))
    assert "ended the task" not in events
    assert 1 == events.count("short of memory")


@pytest.mark.ci("node-650")
@pytest.mark.parametrize(("killer", "mib"), [("node", "650"), ("kernel", "1")])
def test_a_task_in_an_extra_slot_is_evicted_first_and_has_not_failed(node, killer, mib):
    node.submit(*[850] * 4, map=take_slowly)
    node.scene.until(lambda: len(node.began) == 4)
    functions = {"map": take, "reduce": add_up}
    options = RunOptions(retries=0, backups=False)
    node.scene.submit(
        "a", "query", functions=functions, texts=(mib,), options=options, is_small_sql=True
    )
    node.scene.until(lambda: len(node.began) == 5)
    if killer == "kernel":
        (extra,) = (one for one in node.runner._pool.busy if one.is_extra)
        extra.process._leaked = 1.0
        extra.process.kill()
    for job in ("job", "query"):
        state, events = node.end(job)
        assert state == "ready"
        assert "memory and ended" not in events
        assert "WARNING: [" not in events
    assert [reserved for reserved, _ in node.began] == [0] * 6
    assert node.began[4] == (0, 5)
