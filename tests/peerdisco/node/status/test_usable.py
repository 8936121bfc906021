"""A faulty node loses its duties and its clients, and a false alarm stops nothing."""

import pytest

from peerdisco.node.status import faults
from peerdisco.node.status.faults import Findings
from peerdisco_common.codec import encode
from peerdisco_dht import NodeState, SetState
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.swarm import RARE_SCANS, with_lasting_fault
from peerdisco_sim.run.daemon import PEER_PORT
from peerdisco_sim.run.faults import NODE_FAULTS
from peerdisco_sim.run.schedule import Fault, Place, Schedule, WorkloadSpec
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.world import World
from tests.peerdisco.node.recovery.disasters import Disasters


class Site(Disasters):
    def __init__(self, world, names):
        super().__init__(world, names, RARE_SCANS)
        world.run_for(5.0)
        self.order = [self.ready.names[node.id] for node in self.node("a").storage.layout.nodes]

    def announce(self, name, key, value):
        async def announce():
            self.node(name).membership.set_metadata(key, encode(value))

        self.do(name, announce())
        self.world.run_for(2.0)

    def blame(self, *names):
        for name in names:
            self.announce(name, faults.KEY, Findings(own="a false alarm"))

    def block(self, name, rules):
        for other in set(self.cluster.names) - {name}:
            link = self.cluster.node(name).ip, self.cluster.node(other).ip
            rules.update([link, link[::-1]])

    def list_performers(self):
        nodes = {name: self.node(name) for name in self.cluster.running}
        for node in nodes.values():
            chosen = {node.scheduler._find_first(), node.notifier._find_first()}
            assert node.storage.collector.is_first() == (chosen == {node.identity.node_id})
        return [name for name, node in nodes.items() if node.storage.collector.is_first()]

    def list_unready(self):
        return [name for name in self.cluster.running if not self.status(name).facts.ready]


@pytest.fixture
def site(request):
    with World(7) as world:
        yield Site(world, getattr(request, "param", "abc"))
        assert not world.failures


@pytest.mark.ci
def test_a_blocked_node_loses_its_duty_and_its_clients_until_the_fault_ends(site):
    first, second, _ = site.order
    site.do(first, site.node(first).storage.blobs.put_bytes(b"stored three times"))
    site.world.run_for(1.0)
    site.block(first, site.world.network.tcp_cuts)
    site.world.run_for(25.0)
    assert (site.list_performers(), site.list_unready()) == ([second], [first])
    assert site.status(second).facts.copies == 2, "the blocked node finds only its own copy"
    site.world.network.tcp_cuts.clear()
    site.world.run_for(25.0)
    assert (site.list_performers(), site.list_unready()) == ([first], [])
    assert site.status(second).verdict.can_lose == 1


@pytest.mark.ci
@pytest.mark.parametrize(
    ("site", "blamed", "dead"),
    [("ab", [0], []), ("abc", [0], [2]), ("abc", [0, 1], []), ("abc", [0, 1, 2], [])],
    indirect=["site"],
)
def test_a_false_alarm_stops_nothing_if_the_blamed_node_is_needed(site, blamed, dead):
    site.stop([site.order[index] for index in dead])
    site.world.run_for(10.0)
    site.blame(*(site.order[index] for index in blamed))
    assert len(site.list_performers()) == 1
    assert not site.list_unready()
    for name in site.cluster.running:
        site.write(name, name)
        site.do(name, site.node(name).storage.blobs.put_bytes(name.encode()))
        assert site.read(site.order[1]) == name


@pytest.mark.ci
@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ({"read_only_folder": "dht"}, "its folder dht/blobs refuses writes: Read-only file system"),
        (
            {"create_error": 28},
            "its disk refuses writes: No space left on device; check the inodes",
        ),
        ({"create_error": 122}, "its disk refuses writes: Disk quota exceeded"),
    ],
)
def test_the_status_names_what_refuses_writes(site, fault, cause):
    for name, value in fault.items():
        setattr(disk_of(site.cluster.node("c")).faults, name, value)
    site.world.run_for(17.0)
    assert f"(c: {cause}" in site.status("a").verdict.headline


@pytest.mark.ci
def test_blocked_udp_is_named_and_makes_no_other_node_flap(site):
    site.block("c", site.world.network.udp_cuts)
    site.world.run_for(30.0)
    for _ in range(20):
        site.world.run_for(0.5)
        status = site.status("a")
        assert "(c: " in status.verdict.headline
        assert " over UDP" in status.verdict.headline
        assert status.alive >= 2
    assert len(site.list_performers()) == 1


@pytest.mark.ci
def test_a_blocked_ephemeral_node_blames_only_itself_and_its_slots_do_not_count(site):
    seeds = ((site.cluster.node("a").ip, PEER_PORT),)
    site.cluster.start("e", seeds, site.ready, RARE_SCANS, Place(stores=False, ephemeral=True))
    site.world.run_for(5.0)
    slots = site.status("a").slots
    site.block("e", site.world.network.tcp_cuts)
    site.world.run_for(40.0)
    status = site.status("a")
    assert (status.slots, status.faulty, status.verdict.can_lose) == (slots - 2, 0, 1)
    assert "Faulty among them: e: it cannot reach" in status.verdict.detail


@pytest.mark.parametrize("site", ["abcd"], indirect=True)
@pytest.mark.parametrize(
    ("drained", "expected"), [("d", "data is still moving off d"), ("c", "can lose 1 of them")]
)
def test_the_status_of_a_drain_beside_a_blocked_node(site, drained, expected):
    for number in range(10):
        site.do("d", site.node("d").storage.blobs.put_bytes(bytes([number])))
    site.block("c", site.world.network.tcp_cuts)
    site.world.run_for(20.0)
    drain = SetState(site.node(drained).identity.node_id, NodeState.DRAINING)
    assert not site.do("a", site.node("a").layout_group.change(drain))
    site.world.run_for(30.0)
    verdict = site.status("a").verdict
    assert expected in verdict.headline + verdict.detail


@pytest.mark.ci
@pytest.mark.parametrize("site", ["abcd"], indirect=True)
def test_the_status_promises_nothing_about_a_drain_that_cannot_end(site):
    site.block("c", site.world.network.tcp_cuts)
    site.world.run_for(20.0)
    drain = SetState(site.node("c").identity.node_id, NodeState.DRAINING)
    assert not site.do("a", site.node("a").layout_group.change(drain))
    for _ in ("while c is faulty", "while c is stopped"):
        site.world.run_for(30.0)
        verdict = site.status("a").verdict
        assert verdict.headline.endswith("some files may be only on c")
        assert "Every file" not in verdict.detail
        site.cluster.cut_power("c")


def test_a_faulty_node_that_responds_is_counted(site):
    site.blame("c")
    assert not site.do("a", site.node("a").storage.health.inventory()).silent


def test_jobs_finish_while_an_overloaded_disk_raises_the_alarm():
    slow = Fault(2.0, "disk_slow", "n1", {"for_s": 100.0, "factor": 2500.0})
    work = (WorkloadSpec("wordcount", {"pause_s": 8.0}),)
    outcome = execute(
        Schedule(
            seed=1, nodes=3, duration_s=100.0, faults=(slow,), workloads=work, checkers=("jobs",)
        )
    )
    assert not outcome.failures
    assert any("node_faulty" in event.detail for event in outcome.events)
    assert any(60 < event.at < 100 and event.detail.endswith(": ready") for event in outcome.events)


@pytest.mark.ci("tcp_blocked-performer", "disk_stalled-worker")
@pytest.mark.parametrize("target", ["performer", "coordinator", "worker"])
@pytest.mark.parametrize("kind", NODE_FAULTS)
def test_all_duties_are_done_while_a_node_is_faulty(kind, target):
    outcome = execute(with_lasting_fault(1, nodes=3, kind=kind, target=target))
    assert not outcome.failures
    assert outcome.fired[kind]


@pytest.mark.parametrize("seed", [1, 3])
def test_a_blocked_coordinator_loses_its_job_among_nine_nodes(seed):
    blocked = with_lasting_fault(
        seed, nodes=9, kind="tcp_blocked", target="coordinator", what="all"
    )
    assert not execute(blocked).failures


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_jobs_finish_while_every_sync_takes_up_to_a_second(seed):
    slow = Fault(10.0, "disk_slow", "all", {"for_s": 90.0, "factor": 200.0})
    work = (WorkloadSpec("wordcount", {"pause_s": 2.0}),)
    outcome = execute(
        Schedule(
            seed=seed, nodes=3, duration_s=100.0, faults=(slow,), workloads=work, checkers=("jobs",)
        )
    )
    assert not outcome.failures
    ends = [event.at for event in outcome.events if event.detail.endswith(": ready")]
    assert sum(35 < at < 100 for at in ends) >= 2
