"""Whole clusters that survive two lost nodes, or a lost zone."""

import pytest

from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco_common.rest.messages import Level
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.messages import Copy, Stored
from peerdisco_dht.blobs.service import BlobService
from peerdisco_dht.layout.layout import Placement, RequestRegisterReplicas
from peerdisco_sim.measure.big_job import follow
from peerdisco_sim.measure.small_job import small_pack
from peerdisco_sim.network.addresses import node_ip
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.outage import RULE, check_outage
from peerdisco_sim.run.schedule import Place, Schedule
from peerdisco_sim.run.stored import has_intact, is_cache
from peerdisco_sim.run.trust import status_of
from peerdisco_sim.world.world import World
from tests.simulated import frozen_heap  # noqa: F401 - a fixture

DEAD_AFTER_S = 40.0
KNOBS = {"layout.dead_after_s": DEAD_AFTER_S, "storage.repair_interval_s": 600.0}
"""Scans are as rare as in a real cluster, so that none hides a missed repair."""


class Large(Arena):
    def __init__(self, world, count, zones=""):
        super().__init__(world, Schedule(knobs=KNOBS, places=tuple(map(Place, zones))))
        for number in range(1, count + 1):
            self.add_node(f"n{number}")
        self.until(lambda: len(self.up) == count == len(self.storage.layout.nodes))

    @property
    def first(self):
        return self.node(self.up[0])

    @property
    def storage(self):
        return self.first.storage

    @property
    def verdict(self):
        self.do(self.first.api.cluster.refresh())
        return status_of(self.first)[1]

    def do(self, work, on=None):
        return self.world.run_until_done(self.cluster.node(on or self.up[0]).spawn(work), 60.0)

    def until(self, condition, seconds=30.0):
        end = self.world.now + seconds
        while not condition():
            assert not self.world.failures
            assert self.world.now < end, self.verdict
            self.world.run_for(0.25)

    def until_it_can_lose(self, count, seconds=30.0):
        self.until(lambda: f"can lose {count} of them" in self.verdict.headline, seconds)

    def kill(self, *names):
        for name in names:
            self.cluster.cut_power(name)

    def fill(self, count=20):
        """Store tags of one blob each, whose content is the tag's name."""
        blobs = {}
        for tag in (f"t{number}" for number in range(count)):
            blobs[tag] = self.do(self.storage.blobs.put_bytes(tag.encode())).id
            self.do(self.storage.tags.append(tag, [[f"blob:{blobs[tag]}"]]))
        return blobs

    def check(self, blobs):
        for tag, blob in blobs.items():
            assert ((f"blob:{blob}",),) == self.do(self.storage.tags.get(tag)).urls
            assert tag.encode() == self.do(self.storage.blobs.read(blob, limit_bytes=99))

    def holders(self, blob):
        machines = {name: self.cluster.node(name) for name in self.up}
        return [n for n, m in machines.items() if has_intact(m, blob) and not is_cache(m, blob)]

    def replicas(self, blob):
        return [self.name_of(node) for node in self.storage.blobs.replica_set(blob)]

    def waiting_job(self):
        """Submit a job that gets no slot until `finish_job`."""
        for node in map(self.node, self.up):
            node.members.paused = node.members.alive
        self.do(self.first.coordination.jobs.submit(small_pack("j")))

    def job_voters(self):
        groups = filter(None, (self.node(name).groups.get("job/j") for name in self.up))
        return [self.name_of(v) for group in groups if group.is_leader for v in group.voters]

    def finish_job(self):
        for node in map(self.node, self.up):
            vars(node.members).pop("paused", None)
        assert JobPhase.READY is self.do(follow(self.first, "j")).status

    def request(self, replicas):
        request = LayoutRequest(action=LayoutAction.REGISTER_REPLICAS, replicas=replicas)
        return self.do(self.first.api.storage.change(request))


@pytest.fixture
def world():
    with World(48) as world:
        yield world


def test_nine_nodes_lose_two_serve_everything_and_heal_alone(world):
    large = Large(world, 9)
    blobs = large.fill()
    large.waiting_job()
    large.until_it_can_lose(2)
    assert 5 == len(large.job_voters()) == len(large.storage.layout.voters)
    assert {3} == {len(large.holders(blob)) for blob in blobs.values()}
    blob = next(blob for blob in blobs.values() if "n1" in large.replicas(blob))
    large.kill("n1", next(name for name in large.replicas(blob) if name != "n1"))
    large.until(lambda: "2 not responding" in large.verdict.headline)
    assert (Level.WARNING, 0) == (large.verdict.level, large.verdict.can_lose)
    large.until(lambda: len(large.holders(blob)) == 2, 20.0)
    large.do(large.storage.tags.append("again", [[f"blob:{blob}"]]))
    assert 9 == len(large.storage.layout.nodes), "the last copy did not wait for the layout"
    large.check(blobs)
    large.until_it_can_lose(2, DEAD_AFTER_S + 30.0)
    assert all({*large.replicas(one)} <= {*large.holders(one)} for one in blobs.values())
    assert not status_of(large.first)[0].lost_blobs
    large.finish_job()


def put_without_third_copy(large):
    """Put a blob that only two nodes accept, and whose writer requests no repair."""
    blob = chunk_list_of(b"x").id
    writer, second, third = large.replicas(blob)
    storage = large.node(writer).storage
    putter = storage.blobs._putter
    send = putter._start_sending

    def send_only_to_second(node, sent, pins, results, whole):
        if node == large.id_of(second):
            send(node, sent, pins, results, whole)
        else:
            results.put_nowait((node, Stored(Copy.FULL)))

    putter._start_sending = send_only_to_second
    large.do(storage.blobs.put_bytes(b"x"), writer)
    putter._start_sending = send
    large.do(storage.tags.append("new", [[f"blob:{blob}"]]), writer)
    assert {writer, second} == {*large.holders(blob)}
    return blob, writer, second, third


def test_a_third_copy_follows_within_seconds_although_the_writer_has_died(world):
    large = Large(world, 7)
    large.until_it_can_lose(2)
    blob, writer, _, third = put_without_third_copy(large)
    large.cluster.kill(writer)
    large.until(lambda: third in large.holders(blob), 5.0)


@pytest.mark.slow
def test_the_status_names_a_blob_with_two_copies_and_then_its_loss(world):
    large = Large(world, 7)
    large.until_it_can_lose(2)
    blob, *holders, _ = put_without_third_copy(large)
    for name in holders:
        large.node(name).storage._repair._backlog.take = lambda: None
    large.until(lambda: f"lack copies: {blob}" in large.verdict.detail, 8.0)
    assert 1 == large.verdict.can_lose
    large.kill(*holders)
    large.until(lambda: f"without a copy: {blob} in new" in large.verdict.detail)
    assert "1 file in 1 tag is on no responding node" in large.verdict.headline
    for name in holders:
        large.boot(name)
    large.until(lambda: (large.verdict.level, large.verdict.can_lose) == (Level.GOOD, 2), 60.0)


@pytest.mark.slow
def test_a_lost_blob_stays_in_the_status_after_repair_and_a_restart_of_its_reporter(world):
    large = Large(world, 7)
    large.until_it_can_lose(2)
    blob, *holders, _ = put_without_third_copy(large)
    large.kill(*holders)
    large.until(lambda: len(large.storage.layout.nodes) == 5, 2 * DEAD_AFTER_S)
    large.boot(next(name for name in large.up if large.node(name).storage.lost_blobs.findings))
    world.run_for(15.0)
    assert f"without a copy: {blob} in new" in large.verdict.detail
    large.do(large.storage.tags.delete("new"))
    large.until(lambda: large.verdict.level is Level.GOOD, 45.0)


@pytest.mark.ci
@pytest.mark.slow
def test_replica_sets_do_not_shrink_over_deaths_that_gossip_has_not_noticed(world):
    large = Large(world, 7)
    blobs = large.fill()
    large.until_it_can_lose(2)
    large.kill(*(name for name in large.up if large.id_of(name) not in large.storage.layout.voters))
    assert not large.do(large.first.layout_group.change(RequestRegisterReplicas(3)))
    world.run_for(10.0)
    assert 5 == large.storage.layout.register_replicas
    large.check(blobs)


@pytest.mark.slow
def test_a_job_with_five_voters_shrinks_to_three_when_four_nodes_remain(world):
    large = Large(world, 6)
    large.request(5)
    large.waiting_job()
    large.until_it_can_lose(2)
    large.kill(*large.job_voters()[-2:])
    large.until(lambda: len(large.job_voters()) == 3, 2 * DEAD_AFTER_S)
    large.until_it_can_lose(1)
    large.finish_job()


@pytest.mark.ci
def test_an_upload_waits_for_three_copies_if_three_nodes_accept_it(world, monkeypatch):
    large = Large(world, 7)
    large.until_it_can_lose(2)
    assert large.do(large.storage.blobs.put_bytes(b"first")).copies == 3

    full = {large.node(name).identity.node_id for name in large.up[2:]}

    async def refuse_if_full(service, *, vital=False):
        return Stored(Copy.FULL) if service._context.me in full else None

    monkeypatch.setattr(BlobService, "_refuse_if_full", refuse_if_full)
    assert large.do(large.storage.blobs.put_bytes(b"second")).copies == 2


def test_two_failure_tolerance_can_be_toggled_while_jobs_run(world):
    large = Large(world, 5)
    blobs = large.fill()
    large.waiting_job()
    large.until_it_can_lose(1)
    large.request(5)
    large.until_it_can_lose(2)
    assert 5 == len(large.job_voters())
    assert 3 == large.do(large.storage.blobs.put_bytes(b"segment", vital=True)).copies
    large.do(large.storage.tags.set_attribute("t0", "ddfs:replicas", "2"))
    large.until(lambda: large.verdict.headline.endswith("asked for two copies: t0"))
    large.request(3)
    large.until(lambda: len(large.storage.layout.voters) == 3)
    large.until_it_can_lose(1)
    large.check(blobs)


@pytest.mark.slow
def test_registers_get_five_replicas_although_a_node_dies_in_the_move(world):
    large = Large(world, 8)
    large.request(3)
    blobs = large.fill()
    large.until_it_can_lose(1)
    large.request(5)
    large.until(lambda: large.storage.layout.register_replicas)
    assert large.storage.layout.previous
    large.kill("n1")
    large.check(blobs)
    large.until(lambda: "can lose 1 more" in large.verdict.headline)
    large.kill("n2")
    large.check(blobs)


@pytest.mark.slow
def test_a_zone_that_holds_most_nodes_may_be_lost(world):
    large = Large(world, 9, "aaaaabbcc")
    blobs = large.fill(8)
    large.waiting_job()
    large.until(lambda: large.verdict.can_lose_zone and large.verdict.can_lose == 2)
    large.kill("n1", "n2", "n3", "n4", "n5")
    large.until(lambda: "5 not responding" in large.verdict.headline)
    assert "everything works" in large.verdict.headline
    assert not large.verdict.can_lose_zone
    large.check(blobs)
    large.finish_job()


@pytest.mark.parametrize("is_planted", [False, True])
def test_the_zone_outage_check_detects_registers_not_spread_over_zones(
    world, monkeypatch, is_planted
):
    if is_planted:
        monkeypatch.setattr(Placement, "register_table", Placement.blob_table)
    large = Large(world, 5, "aaabc")
    large.until(lambda: large.verdict.can_lose_zone)
    check_outage(large, ["n1", "n2", "n3"])
    assert [RULE] * is_planted == [failure.name for failure in world.failures]


def test_two_new_nodes_that_first_seed_each_other_still_find_the_cluster(world):
    large = Large(world, 3)
    seeds = large._seeds("n4")
    ports = [(node_ip(len(world.nodes) + number), seeds[0][1]) for number in (1, 2)]
    large._seeds = {"n4": (ports[1], *seeds), "n5": (ports[0], *seeds)}.get
    large.cluster.degrade(Conditions(latency_s_min=0.03, latency_s_max=0.03))
    large.add_node("n4")
    large.add_node("n5")
    world.run_for(1.5)
    assert 3 == len(large.up), "they have met only each other"
    large.until(lambda: len(large.up) == 5, 20.0)
