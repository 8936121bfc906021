"""Changes of a node's address and copies of its identity, in simulated clusters."""

import aiohttp
import pytest

from peerdisco.node.joining.identity import GENERATION_PATH, KEY_PATH
from peerdisco_gossip import MemberState
from peerdisco_sim.run.daemon import HTTP_PORT, PEER_PORT, ReadyNodes, daemon
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.machine import disk_of, open_store
from peerdisco_sim.world.world import World
from tests.simulated import frozen_heap  # noqa: F401 - a fixture

ELSEWHERE = "10.0.9.9"


def test_a_node_stays_reachable_when_its_address_changes():
    """Otherwise it would be dead for the others until a restart."""
    with World(31) as world:
        cluster, ready = Cluster(world, daemon), ReadyNodes()
        first = cluster.start("n1", (), ready)
        moving = cluster.start("n2", ((first.ip, PEER_PORT),), ready)
        world.run_for(10.0)
        del world.network.hosts[moving.ip]
        moving.ip = ELSEWHERE
        world.network.hosts[ELSEWHERE] = moving
        world.run_for(30.0)
        one, two = ready.nodes["n1"], ready.nodes["n2"]
        member = one.membership.member(two.identity.node_id)
        assert member is not None
        assert (member.address, member.state) == ((ELSEWHERE, PEER_PORT), MemberState.ALIVE)
        call = one.peers.call(two.identity.node_id, "layout/get", b"", timeout=5.0)
        assert world.run_until_done(first.spawn(call), 6.0)
        assert world.run_until_done(first.spawn(health_at(ELSEWHERE)), 6.0) == 200


async def health_at(host):
    """The response to a health check at this host name."""
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://{host}:{HTTP_PORT}/healthz") as response,
    ):
        return response.status


async def copied(sim, seeds, ready, original=None):
    """Start a node on a machine that was cloned from another one's disk."""
    if original is not None:
        for path in (KEY_PATH, GENERATION_PATH):
            await disk_of(sim).write(path, await disk_of(original).read(path))
        for name in ("log", "index"):
            rows = original.devices[f"store {name}"].scan(b"", b"~", 10_000, reverse=False)
            store = open_store(sim, name)
            await store.commit(rows)
            await store.close()
    await daemon(sim, seeds, ready)


class Story:
    """A cluster of three, and a machine cloned from the disk of "n2"."""

    def __init__(self, world):
        self.ended: dict[str, str] = {}
        self._cluster = Cluster(world, copied)
        self.ready = ReadyNodes(ended=self.ended.__setitem__)
        first = self._cluster.start("n1", (), self.ready)
        self._seeds = ((first.ip, PEER_PORT),)
        self.original = self._cluster.start("n2", self._seeds, self.ready)
        self._cluster.start("n3", self._seeds, self.ready)

    def copy(self):
        """Start the clone."""
        return self._cluster.start("copy", self._seeds, self.ready, self.original)

    def believed(self, name):
        """The address of this node as "n1" knows it."""
        member = self.ready.nodes["n1"].membership.member(self.ready.nodes[name].identity.node_id)
        assert member is not None
        return member.address, member.state


def test_a_clone_stops_and_names_the_address_of_the_original():
    """Both would vote under one id, and get each other's requests."""
    with World(32) as world:
        story = Story(world)
        world.run_for(30.0)
        assert story.ended == {}
        story.copy()
        world.run_for(5.0)
        assert list(story.ended) == ["copy"]
        assert f"{story.original.ip}:{PEER_PORT}" in story.ended["copy"]
        assert "has been a member without interruption" in story.ended["copy"]
        world.run_for(30.0)
        assert list(story.ended) == ["copy"]
        assert ((story.original.ip, PEER_PORT), MemberState.ALIVE) == story.believed("n2")


def test_a_frozen_node_stops_when_it_wakes_beside_its_successor():
    with World(33) as world:
        story = Story(world)
        world.run_for(60.0)
        story.original.pause(20.0)
        world.run_for(15.0)
        successor = story.copy()
        world.run_for(15.0)
        assert list(story.ended) == ["n2"]
        assert ((successor.ip, PEER_PORT), MemberState.ALIVE) == story.believed("copy")


@pytest.mark.ci
def test_only_the_clone_stops_even_if_the_original_has_just_started():
    with World(34) as world:
        story = Story(world)
        world.run_for(2.5)
        story.copy()
        world.run_for(15.0)
        assert ["copy"] == sorted(story.ended)
        assert "duplicate node id" in story.ended["copy"]
