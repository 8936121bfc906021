"""Nodes that come and go at the wish of workloads."""

import itertools
from collections.abc import Callable, Coroutine
from typing import Any

import cbor2
import pytest

from peerdisco.messages import WIRE
from peerdisco.spec.wire_versions import OLDEST_WIRE
from peerdisco_common.codec import decode, encode
from peerdisco_dht import NodeState
from peerdisco_election.messages import Envelope, Frame, VoteResponse
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.run.schedule import Fault, Place, Schedule, Value, WorkloadSpec
from peerdisco_sim.workloads.churn import speak_next_version

pytestmark = pytest.mark.slow

Run = Callable[[Coroutine[Any, Any, Any]], Any]


@pytest.mark.ci
def test_a_rolling_upgrade_stops_no_node_before_the_last_one_is_back():
    work = WorkloadSpec("upgrade", {"pause_s": 0.1})
    outcome = execute(Schedule(seed=4, nodes=4, duration_s=12.0, workloads=(work,)))
    assert [] == [failure.line() for failure in outcome.failures]
    phases = [event.at for event in outcome.events if event.kind == "phase"]
    turns = [
        (event.kind, event.node)
        for event in outcome.events
        if event.kind in ("stop", "ready") and phases[1] < event.at < phases[2]
    ]
    stopped = [name for kind, name in turns if kind == "stop"]
    assert ["n1", "n2", "n3", "n4"] == sorted(stopped[:4])
    assert len(stopped) == 6, "half of them are taken back"
    expected = itertools.chain.from_iterable((("stop", n), ("ready", n)) for n in stopped)
    assert list(expected) == turns


class Absences:
    """Watches whom the newest layout has sent away, and what they still have to do."""

    def __init__(self):
        self.seen: list[list[NodeState]] = []

    def begin(self, arena):
        """Look ten times a second."""
        nodes = [node for name in arena.cluster.names if (node := arena.node(name))]
        if nodes:
            newest = max((node.storage.layout for node in nodes), key=lambda each: each.epoch)
            away: list[NodeState] = [
                node.state for node in newest.nodes if node.state is not NodeState.UP
            ]
            if [away] != self.seen[-1:]:
                self.seen.append(away)
        arena.world.after(0.1, lambda: self.begin(arena))


def test_operator_drains_one_node_at_a_time_however_long_its_return_takes():
    work = WorkloadSpec("operator", {"pause_s": 0.5})
    cut = Fault(5.0, "degrade", params={"for_s": 25.0, "loss": 1.0})
    absences = Absences()
    schedule = Schedule(seed=6, nodes=5, duration_s=40.0, workloads=(work,), faults=(cut,))
    outcome = execute(schedule, watchers=[absences])
    assert [] == [failure.line() for failure in outcome.failures]
    assert 1 == max(map(len, absences.seen))
    assert {"layout.drained", "layout.removed", "layout.returned"} <= outcome.marks.keys()


@pytest.mark.ci
def test_a_node_that_is_drained_when_the_fault_phase_ends_stays_drained():
    work = WorkloadSpec("operator", {"pause_s": 100.0})
    absences = Absences()
    execute(Schedule(nodes=5, duration_s=5.0, workloads=(work,)), watchers=[absences])
    assert [NodeState.DRAINING] == absences.seen[-1]


def test_an_operator_drains_no_node_when_fewer_than_five_have_data():
    absences = Absences()
    work = WorkloadSpec("operator", {"pause_s": 0.5})
    places = (Place(stores=False),)
    schedule = Schedule(nodes=5, places=places, duration_s=10.0, workloads=(work,))
    outcome = execute(schedule, watchers=[absences])
    assert [[]] == absences.seen
    assert outcome.operations


@pytest.mark.ci
def test_the_simulated_next_version_appends_a_field_to_every_nested_message(world, node, run):
    frame = Frame((Envelope("layout", VoteResponse(3, True)),))

    async def say():
        return encode(frame)

    upgraded: dict[str, None] = {}
    restore = speak_next_version(world, upgraded)
    try:
        before = run(say())
        upgraded[node.name] = None
        after = run(say())
    finally:
        restore()
    assert [[["to", "layout", ["vote", 3, True, False, 0, 0], 0]]] == cbor2.loads(before)
    assert [[["to", "layout", ["vote", 3, True, False, 0, 0, 0], 0, 0]], 0] == cbor2.loads(after)
    assert frame == decode(before, Frame) == decode(after, Frame)


class Wires:
    """Notes the wire version that each new job gets, in order."""

    def __init__(self):
        self.seen: list[int] = []

    def begin(self, arena):
        arena.observe(self.observe)

    def observe(self, _name, node):
        job_records = node.coordination.groups.job_records
        create = job_records.create

        async def noted(job, record):
            self.seen.append(record.wire)
            return await create(job, record)

        job_records.create = noted


def test_once_a_cluster_is_upgraded_new_jobs_have_the_newest_wire():
    """Jobs from before the upgrade keep their wire version, under any coordinator."""
    work = (WorkloadSpec("upgrade", {"pause_s": 0.5}), WorkloadSpec("small_jobs", {"users": 2}))
    knobs: dict[str, Value] = {"coordination.wire": OLDEST_WIRE}
    wires = Wires()
    schedule = Schedule(seed=5, nodes=4, duration_s=16.0, workloads=work, knobs=knobs)
    outcome = execute(schedule, watchers=[wires])
    assert [] == [failure.line() for failure in outcome.failures]
    assert sorted(wires.seen) == wires.seen
    assert {OLDEST_WIRE, WIRE} == set(wires.seen)
