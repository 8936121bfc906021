"""What a node knows of the members of its cluster."""

import asyncio
import errno
import os
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from peerdisco.messages import JobSpec, RunInfo
from peerdisco.node.joining import seed_joiner as subject
from peerdisco.node.joining.members import ClusterMembers
from peerdisco.node.status.facts import FACTS_KEY, NodeFacts
from peerdisco_common.codec import encode
from peerdisco_common.codec import encode as encode_own
from peerdisco_dht import Layout, NodeState, StorageNode
from peerdisco_gossip import GossipConfig, Membership, MemberState
from peerdisco_gossip.messages import Entry, MemberList, Row

pytestmark = pytest.mark.quick

ME, A, B, C = "m" * 32, "a" * 32, "b" * 32, "c" * 32


class Silence:
    """A network without any response."""

    def send(self, address: tuple[str, int], channel: int, payload: bytes) -> bool:
        return True

    def subscribe(
        self, channel: int, handler: Callable[[str, tuple[str, int], bytes], None]
    ) -> None:
        pass


async def unreachable(address: tuple[str, int], request: bytes, *, timeout: float) -> bytes:
    raise ConnectionRefusedError


async def test_storage_nodes_are_known_before_contact_and_until_they_leave() -> None:
    membership = Membership(
        ME, 1, ("10.0.0.1", 8990), Silence(), unreachable, GossipConfig(), random.Random(1)
    )
    layout = Layout(epoch=3, nodes=tuple(StorageNode(node) for node in (A, B, ME)))
    members = ClusterMembers(membership, lambda: layout)
    assert members.alive() == [ME]
    assert members.known() == [A, B, ME]
    row = Row(B, 1, 0, MemberState.LEFT, "10.0.0.2", 8990)
    await membership.serve_exchange(A, encode(MemberList(A, (row,))))
    assert members.known() == [A, ME]


async def test_only_nodes_that_keep_data_have_a_zone() -> None:
    nodes = (StorageNode(A, "rack"), StorageNode(B), StorageNode(C, state=NodeState.DRAINING))
    membership = Membership(
        ME, 1, ("10.0.0.1", 8990), Silence(), unreachable, GossipConfig(), random.Random(1)
    )
    assert ClusterMembers(membership, lambda: Layout(3, nodes)).zones() == {A: "rack", B: B}


async def test_the_size_of_a_cluster_excludes_removed_nodes() -> None:
    """Otherwise jobs would wait for voters that were removed or only joined for a while."""
    membership = Membership(
        ME, 1, ("10.0.0.1", 8990), Silence(), unreachable, GossipConfig(), random.Random(1)
    )
    layout = Layout(epoch=3, nodes=(StorageNode(A, state=NodeState.GONE), StorageNode(ME)))
    members = ClusterMembers(membership, lambda: layout)

    async def hear(node: str, state: MemberState, absent_s: float) -> list[str]:
        incarnation = int(state is MemberState.ALIVE)
        row = Row(node, 1, incarnation, state, "10.0.0.2", 8990, absent_s=absent_s)
        await membership.serve_exchange(B, encode(MemberList(B, (row,))))
        return members.known()

    assert await hear(A, MemberState.DEAD, 1.0) == [ME]
    assert await hear(B, MemberState.DEAD, 599.0) == [B, ME], "it may be restarting"
    assert await hear(C, MemberState.DEAD, 601.0) == [B, ME]
    assert await hear(A, MemberState.ALIVE, 0.0) == [A, B, ME]


async def test_a_job_runs_on_nodes_with_its_python_version() -> None:
    """Regression: nodes with a newer Python took all tasks first, and failed each of them."""
    membership = Membership(
        ME, 1, ("10.0.0.1", 8990), Silence(), unreachable, GossipConfig(), random.Random(1)
    )
    pythons = {A: "3.14", B: "3.15"}
    facts = {
        node: encode_own(NodeFacts(python=python, slots=1, wire=(1, 99)))
        for node, python in pythons.items()
    }
    rows = [
        Row(node, 1, 0, MemberState.ALIVE, "10.0.0.2", 8990, metadata=(Entry(FACTS_KEY, 1, value),))
        for node, value in facts.items()
    ]
    await membership.serve_exchange(A, encode(MemberList(A, tuple(rows))))
    members = ClusterMembers(membership, Layout)
    job = JobSpec("j", "me", (), (), 0, "3.14")
    assert members.unfit(job) == [B], "who has not told its own may be fit"
    membership.set_metadata(FACTS_KEY, facts[B])
    assert members.unfit(job) == [B, ME]
    assert members.unfit(replace(job, python="3.9")) == [A, B, ME]
    run = replace(job, run=RunInfo("load.py"))
    assert members.unfit(replace(run, python="3.9")) == [B, ME], "the oldest that can run it"
    assert members.unfit(replace(run, python="3.15")) == [A]


async def test_coordinators_are_notified_of_membership_and_not_of_load() -> None:
    membership = Membership(
        ME, 1, ("10.0.0.1", 8990), Silence(), unreachable, GossipConfig(), random.Random(1)
    )
    heard: list[object] = []
    ClusterMembers(membership, Layout).subscribe(heard.append)

    async def tell(row: Row) -> int:
        await membership.serve_exchange(A, encode(MemberList(A, (row,))))
        return len(heard)

    row = Row(B, 1, 0, MemberState.ALIVE, "10.0.0.2", 8990)
    assert 1 == await tell(row)
    assert 1 == await tell(replace(row, metadata=(Entry("load", 1, b"high"),)))
    member = membership.member(B)
    assert member is not None
    assert {"load": b"high"} == dict(member.metadata)
    assert 2 == await tell(replace(row, state=MemberState.LEFT))


async def test_a_member_counts_as_stable_after_a_call_timeout() -> None:
    """Older connections to a node that just restarted may be dead without anyone noticing."""
    config, there = GossipConfig(exchange_timeout_s=0.05), ("10.0.0.2", 8990)
    membership = Membership(
        ME, 1, ("10.0.0.1", 8990), Silence(), unreachable, config, random.Random(1)
    )
    for incarnation, state in enumerate((MemberState.ALIVE, MemberState.LEFT, MemberState.ALIVE)):
        row = Row(B, 1, incarnation, state, *there)
        await membership.serve_exchange(A, encode(MemberList(A, (row,))))
        assert membership.find_settled_member(there) is None
        await asyncio.sleep(0.06)
        assert (B if state is MemberState.ALIVE else None) == membership.find_settled_member(there)


class SeedsFile:
    """A disk with the addresses that a node joined at."""

    def __init__(self, *addresses: tuple[str, int]) -> None:
        self.data = encode_own(subject.Seeds(addresses))

    async def size(self, path: str) -> int | None:
        return len(self.data) if path == subject.SEEDS_PATH else None

    async def read(self, path: str) -> bytes:
        assert path == subject.SEEDS_PATH
        return self.data


class Partition:
    """Living members, and the addresses that were tried."""

    def __init__(self, *addresses: tuple[str, int]) -> None:
        self.tried: list[tuple[str, int]] = []
        self.living = [
            SimpleNamespace(address=address, state=MemberState.ALIVE) for address in addresses
        ]

    def alive(self) -> list[str]:
        return [str(number) for number in range(len(self.living))]

    def members(self) -> list[SimpleNamespace]:
        return self.living

    async def join(self, addresses: list[tuple[str, int]]) -> None:
        self.tried += addresses


async def test_a_partitioned_cluster_is_rejoined_through_its_seeds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After a day, both sides of a partition have forgotten each other."""
    here, there = ("10.0.0.1", 8990), ("10.0.0.2", 8990)
    partition = Partition(("10.0.0.9", 8990), here)
    monkeypatch.setattr(subject, "RETRY_ALONE_S", 0.001)
    monkeypatch.setattr(subject, "MISSING_INTERVAL_S", 0.005)
    disk = SeedsFile(here, there)
    seed_joiner = subject.SeedJoiner(cast("Any", disk), cast("Any", partition), cast("Any", None))
    await seed_joiner.enter(())
    partition.tried.clear()
    looking = asyncio.ensure_future(seed_joiner.run())
    await asyncio.sleep(0.05)
    looking.cancel()
    assert {*partition.tried} == {there}


class FullDisk:
    """A disk on which every second write of the roster fails, from the third on."""

    def __init__(self) -> None:
        self.asked = 0
        self.wrote_twice = asyncio.Event()

    async def write(self, path: str, data: bytes) -> None:
        self.asked += 1
        if self.asked < 3 or self.asked % 2 == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if self.asked == 5:
            self.wrote_twice.set()


async def test_a_full_disk_does_not_stop_a_node(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The roster is saved again later, with one warning per failure period."""
    monkeypatch.setattr(subject, "ROSTER_INTERVAL_S", 0.001)
    members = SimpleNamespace(members=lambda: [ME, A], known=list, encode_members=lambda: b"")
    disk = FullDisk()
    keeping = asyncio.ensure_future(
        subject.keep_saving_members(cast("Any", disk), cast("Any", members))
    )
    async with asyncio.timeout(5):
        await asyncio.wait(
            [keeping, asyncio.ensure_future(disk.wrote_twice.wait())],
            return_when=asyncio.FIRST_COMPLETED,
        )
    assert not keeping.done()
    keeping.cancel()
    assert 2 == sum("roster_not_saved" in record.getMessage() for record in caplog.records)


async def test_peers_that_never_return_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the times in the roster, each start would wait for them again."""
    monkeypatch.setattr(subject, "ROSTER_INTERVAL_S", 0.001)
    membership = Membership(
        ME, 2, ("10.0.0.1", 8990), Silence(), unreachable, GossipConfig(), random.Random(1)
    )
    membership.restore(encode(MemberList(ME, (Row(A, 1, 0, MemberState.ALIVE, "10.0.0.2", 8990),))))
    disk = FullDisk()
    keeping = asyncio.ensure_future(subject.keep_saving_members(cast("Any", disk), membership))
    async with asyncio.timeout(5):
        await disk.wrote_twice.wait()
    keeping.cancel()
