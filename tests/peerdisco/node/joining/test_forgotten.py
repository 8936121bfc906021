"""A node remembers where its forgotten members were, and keeps trying those addresses."""

import asyncio

import pytest

from peerdisco.host.storage.disk import HostDisk
from peerdisco.node.joining import seed_joiner
from peerdisco.node.joining.forgotten import ADDRESSES_MAX, ForgottenAddresses, read_forgotten
from peerdisco.node.status.facts import LOAD_KEY, NodeLoad
from peerdisco_common.codec import encode
from peerdisco_gossip import MemberState
from peerdisco_gossip.messages import MemberList, Row

pytestmark = pytest.mark.ci


class Member:
    def __init__(self, number, state=MemberState.DEAD, is_drained=None):
        self.address = (f"10.0.0.{number}", 8990)
        self.state = state
        self.metadata = {LOAD_KEY: encode(NodeLoad(is_drained=is_drained))}


class Gossip:
    def __init__(self, *members):
        self.listed = list(members)
        self.tried = asyncio.Queue()

    def members(self):
        return self.listed

    def alive(self):
        return [member for member in self.listed if member.state is MemberState.ALIVE]

    def encode_members(self):
        rows = (Row("a" * 32, 1, 0, member.state, *member.address) for member in self.listed)
        return encode(MemberList("a" * 32, tuple(rows)))

    async def join(self, addresses):
        self.tried.put_nowait(addresses)
        raise OSError("no member responded")


@pytest.fixture
async def disk(tmp_path):
    disk = HostDisk(tmp_path)
    yield disk
    disk.close()


async def test_only_members_that_should_have_stayed_are_remembered_until_they_return(disk):
    dead = Member(1)
    gossip = Gossip(dead, Member(2, MemberState.LEFT), Member(3, is_drained=True))
    forgotten = ForgottenAddresses(disk, gossip)
    await forgotten.update()
    gossip.listed = []
    await forgotten.update()
    assert await read_forgotten(disk) == (dead.address,)
    gossip.listed = [dead]
    await forgotten.update()
    assert await read_forgotten(disk) == ()


async def test_the_oldest_addresses_give_way(disk):
    addresses = [Member(number).address for number in range(ADDRESSES_MAX + 2)]
    forgotten = ForgottenAddresses(disk, Gossip())
    await forgotten.load(addresses)
    await forgotten.update()
    assert forgotten.addresses == tuple(addresses[2:])


@pytest.mark.parametrize("living", [1, 2])
async def test_a_restarted_node_without_seeds_tries_a_forgotten_member(disk, monkeypatch, living):
    monkeypatch.setattr(seed_joiner, "RETRY_ALONE_S", 0.001)
    monkeypatch.setattr(seed_joiner, "FORGOTTEN_INTERVAL_S", 0.005)
    gossip = Gossip(*(Member(number, MemberState.ALIVE) for number in range(living)))
    before_restart = ForgottenAddresses(disk, gossip)
    await before_restart.load([Member(9).address])
    await before_restart.update()
    joiner = seed_joiner.SeedJoiner(disk, gossip, None)
    await joiner.enter(())
    running = asyncio.create_task(joiner.run())
    try:
        assert [await gossip.tried.get() for _ in range(2)] == [[Member(9).address]] * 2
    finally:
        running.cancel()
