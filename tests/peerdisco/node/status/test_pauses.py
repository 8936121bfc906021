"""Paused nodes: kept across restarts, known to all, and few of their own accord."""

import asyncio

import pytest

from peerdisco.node.status import pauses as subject
from peerdisco.node.status.facts import FACTS_KEY, NodeFacts
from peerdisco.node.status.pauses import (
    FAULT_METHOD,
    FAULTY_JOBS,
    Fault,
    Pauses,
    warn_of_paused_nodes,
)
from peerdisco.node.status.slots import Slots
from peerdisco_common.codec import encode
from peerdisco_gossip import Member, MemberState

pytestmark = pytest.mark.quick


class Cluster:
    """Nodes with files that survive restarts, calls, gossip without delay, and a calendar."""

    def __init__(self, *names):
        self.files = {name: {} for name in names}
        self.told = {name: {} for name in names}
        self.handlers = {name: {} for name in names}
        self.now = 0.0
        self.nodes = {name: _start(self, name) for name in names}

    def members(self):
        where = ("10.0.0.1", 8990)
        return [
            Member(name, where, MemberState.ALIVE, 1, 0, told) for name, told in self.told.items()
        ]

    def member(self, node):
        return next(member for member in self.members() if member.id == node)

    async def call(self, peer, method, body, *, timeout):
        return await self.handlers[peer][method](peer, body)

    async def faults(self, node, jobs):
        for job in jobs:
            await self.call(node, FAULT_METHOD, encode(Fault(job)), timeout=1.0)

    async def restart(self, name):
        self.nodes[name] = _start(self, name)
        await self.nodes[name].load()

    def paused(self):
        return [name for name, node in self.nodes.items() if node.own]


class Part:
    """What one node sees of it."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.members, self.member, self.call = cluster.members, cluster.member, cluster.call
        cluster.told[name] = {}

    def serve(self, method, handler):
        self.cluster.handlers[self.name][method] = handler

    def metadata_of(self, node, key):
        return self.cluster.told[node].get(key)

    def set_metadata(self, key, value):
        self.cluster.told[self.name] = {**self.cluster.told[self.name], key: value}

    async def size(self, path):
        data = self.cluster.files[self.name].get(path)
        return None if data is None else len(data)

    async def read(self, path):
        return self.cluster.files[self.name][path]

    async def write(self, path, data):
        self.cluster.files[self.name][path] = data

    async def remove(self, path):
        self.cluster.files[self.name].pop(path, None)


def _start(cluster, name):
    part = Part(cluster, name)
    return Pauses(name, part, part, part, lambda: cluster.now)


async def test_a_pause_survives_restarts_until_any_node_ends_it():
    cluster = Cluster("a", "b", "c")
    await cluster.nodes["a"].order("b", "new disk")
    await cluster.restart("b")
    assert ["b"] == cluster.paused()
    (notice,) = warn_of_paused_nodes(cluster.members())
    assert "b (new disk)" in notice
    await cluster.nodes["c"].order("b", "")
    await cluster.restart("b")
    assert [] == cluster.paused()
    assert () == warn_of_paused_nodes(cluster.members())


async def test_a_slot_override_persists_until_the_configured_count_changes():
    cluster = Cluster("a", "b")

    async def start(name, count):
        async def announce():
            part.set_metadata(FACTS_KEY, encode(NodeFacts(slots=slots.count)))

        part = Part(cluster, name)
        slots = Slots(count, part, part, part, announce)
        await slots.load()
        return slots

    a, b = await start("a", 2), await start("b", 2)
    await a.order("b", 5)
    assert (2, 5) == (a.count, b.count)
    assert [5, 3, 2] == [(await start("b", count)).count for count in (2, 3, 2)]


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(subject, "FAULTS_SPAN_S", 0.0)


async def test_a_node_that_fails_the_tasks_of_many_jobs_pauses_itself(quick):
    cluster = Cluster("a", "b", "c")
    jobs = [f"job{number}" for number in range(FAULTY_JOBS)]
    await cluster.faults("a", jobs[1:] * 3)
    assert [] == cluster.paused(), "these are too few jobs"
    cluster.nodes["a"].note_success()
    await cluster.faults("a", jobs[:1])
    assert [] == cluster.paused(), "a task has succeeded meanwhile"
    await cluster.faults("a", jobs)
    assert ["a"] == cluster.paused()
    assert "tasks of 5 jobs failed here" in cluster.nodes["a"].own.reason


async def test_faults_of_one_moment_pause_no_node():
    cluster = Cluster("a", "b", "c")
    await cluster.faults("a", [f"job{number}" for number in range(2 * FAULTY_JOBS)])
    assert [] == cluster.paused()


async def test_a_fault_of_all_machines_pauses_a_third_of_them(quick, monkeypatch):
    """Even if all notice it at the same time, before they hear of each other."""
    monkeypatch.setattr(subject, "CHECK_INTERVAL_S", 0.001)
    cluster = Cluster("a", "b", "c", "d", "e", "f")
    jobs = [f"job{number}" for number in range(FAULTY_JOBS)]
    with monkeypatch.context() as patch:
        patch.setattr(Pauses, "_may_pause_itself", lambda *_: True)
        for name in cluster.nodes:
            await cluster.faults(name, jobs)
    assert 6 == len(cluster.paused())
    running = [asyncio.ensure_future(node.run()) for node in cluster.nodes.values()]
    async with asyncio.timeout(10):
        while len(cluster.paused()) > 2:  # noqa: ASYNC110 - there is nothing to wait for
            await asyncio.sleep(0.001)
    await asyncio.sleep(0.02)
    assert ["a", "b"] == cluster.paused()
    for task in running:
        task.cancel()


async def test_no_node_pauses_itself_in_a_cluster_of_two(quick):
    cluster = Cluster("a", "b")
    await cluster.faults("a", [f"job{number}" for number in range(FAULTY_JOBS)])
    assert [] == cluster.paused()
