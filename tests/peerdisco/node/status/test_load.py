"""How busy the nodes are, as one of them shows it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from peerdisco.node.status.facts import LOAD_KEY, NodeLoad
from peerdisco.node.status.load import CHANNEL, Loads
from peerdisco.spec.resources import Reserved
from peerdisco_common.codec import encode
from peerdisco_gossip import Member, MemberState

pytestmark = pytest.mark.ci

NAMES = ("ada", "bob", "eve", "old")


class Network:
    """Delivers at once."""

    def __init__(self):
        self.handlers = {}
        self.sent = 0

    def of(self, name):
        def send(address, channel, payload):
            self.sent += 1
            if handler := self.handlers.get(address[0]):
                handler(name, (name, 1), payload)

        def subscribe(channel, handler):
            assert channel == CHANNEL
            self.handlers[name] = handler

        return SimpleNamespace(send=send, subscribe=subscribe)


@pytest.fixture
def network():
    return Network()


def announced(slots_busy):
    return {LOAD_KEY: encode(NodeLoad(slots_busy=slots_busy, since=5))}


@pytest.fixture
def members():
    return [Member(name, (name, 1), MemberState.ALIVE, 1, 0, announced(7)) for name in NAMES]


@pytest.fixture
def loads(network, members):
    """Three nodes; one of a release that only gossips is a member too."""
    membership = SimpleNamespace(members=lambda: members, subscribe=None)
    return {
        name: Loads(
            name, membership, network.of(name), runner(), taking(0), None, None, bool, lambda: 99
        )
        for name in NAMES[:3]
    }


def runner(ended=(0, 0, 0)):
    return SimpleNamespace(ended=ended)


def taking(slots):
    return lambda: Reserved(slots, 0, ())


async def test_a_node_shows_how_busy_the_others_are_now(loads):
    loads["bob"]._taken = taking(2)
    await loads["ada"].refresh()
    shown = {member.id: loads["ada"].of(member) for member in loads["ada"].members()}
    assert {"ada": 7, "bob": 2, "eve": 0, "old": 7} == {
        name: load.slots_busy for name, load in shown.items()
    }
    assert [99, 99, 99, 0] == [load.memory_used_bytes for load in shown.values()]
    assert all(load.since == 5 for load in shown.values())


async def test_gossip_that_is_newer_than_the_last_poll_takes_precedence(loads, members):
    loads["bob"]._runner = runner(ended=(3, 1, 0))
    await loads["ada"].refresh()
    assert loads["ada"].of(members[1]).slots_busy == 0
    members[1] = replace(members[1], metadata=announced(9))
    shown = loads["ada"].of(members[1])
    assert (9, (3, 1, 0)) == (shown.slots_busy, shown.ended)


async def test_polls_are_rate_limited_regardless_of_the_number_of_viewers(
    loads, network, monkeypatch
):
    monkeypatch.setattr("peerdisco.node.status.load.POLLED_NODES_PER_S", 1)
    await loads["ada"].refresh()
    sent = network.sent
    await loads["ada"].refresh()
    assert sent == network.sent
