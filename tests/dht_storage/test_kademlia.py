"""Kademlia: lookups find the nearest living nodes, whichever are dead."""

import asyncio
import heapq
import itertools
import random

import pytest

from peerdisco_common.codec import decode, encode
from peerdisco_dht import AddNodes, Kademlia, LookupResult, StorageNode, Unavailable
from peerdisco_dht.kademlia.crawl import GIVE_UP_S, HEDGE_S, Crawl
from peerdisco_dht.kademlia.messages import (
    NODES_BYTES_MAX,
    Contact,
    Datagram,
    FindNode,
    Nodes,
    Ping,
    encode_nodes,
)
from peerdisco_dht.kademlia.table import BUCKET_SIZE, RoutingTable
from peerdisco_dht.keys import key_of_node, node_of_key
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.layout.layout import Layout, change
from tests.dht_storage.conftest import Bus, in_cluster

RTT_S = 0.0005


def distance(contact, target):
    return int.from_bytes(contact.key, "big") ^ int.from_bytes(target, "big")


class Network:
    """Tables that answer each other in virtual time; the dead stay silent."""

    def __init__(self, size, seed):
        self.rng = random.Random(seed)
        self.loss = 0.0
        self.dead: dict[bytes, None] = {}
        self.contacts = [
            Contact(self.rng.randbytes(20), f"10.0.{i >> 8}.{i & 255}", 8990) for i in range(size)
        ]
        self.tables = {contact.key: RoutingTable(contact.key) for contact in self.contacts}
        for number, contact in enumerate(self.contacts[1:], start=1):
            table = self.tables[contact.key]
            table.note_contact(self.contacts[self.rng.randrange(number)])
            self.lookup(contact, contact.key)
            for low, high in table.ranges():
                self.lookup(contact, self.rng.randint(low, high).to_bytes(20, "big"))
        for contact in self.contacts:
            self.lookup(contact, contact.key)

    def lookup(self, me, target):
        """One crawl; its result and how long it took."""
        table = self.tables[me.key]
        crawl = Crawl(me.key, target, table.nearest(target, BUCKET_SIZE))
        order = itertools.count()
        now = 0.0
        arriving: list[tuple[float, int, Contact]] = []

        def send(asks):
            for ask in asks:
                alive = ask.contact.key not in self.dead
                if alive and self.rng.random() >= 2 * self.loss:
                    arrival = now + RTT_S * self.rng.uniform(0.5, 1.5)
                    heapq.heappush(arriving, (arrival, next(order), ask.contact))

        send(crawl.start(now))
        while not crawl.done:
            deadline = crawl.deadline
            assert deadline is not None
            if arriving and arriving[0][0] < deadline:
                now, _, contact = heapq.heappop(arriving)
                answering = self.tables[contact.key]
                answering.note_contact(me)
                table.note_contact(contact)
                found = answering.nearest(target, BUCKET_SIZE, exclude=me.key)
                send(crawl.on_response(contact.key, found, now))
            else:
                now = deadline
                send(crawl.tick(now))
        return crawl.result(BUCKET_SIZE), now

    def truth(self, me, target, count):
        living = [c for c in self.contacts if c.key not in self.dead and c != me]
        return sorted(living, key=lambda c: distance(c, target))[:count]


@pytest.fixture(scope="module")
def network():
    return Network(200, 7)


@pytest.mark.parametrize(("dead", "loss"), [(0.0, 0.0), (0.1, 0.0), (0.3, 0.0), (0.0, 0.01)])
def test_the_three_nearest_living_nodes_are_always_found(network, dead, loss):
    rng = random.Random(f"{dead}/{loss}")
    network.dead = dict.fromkeys(
        c.key for c in rng.sample(network.contacts, int(dead * len(network.contacts)))
    )
    network.loss = loss
    living = [c for c in network.contacts if c.key not in network.dead]
    times = []
    for _ in range(60):
        me, target = rng.choice(living), rng.randbytes(20)
        found, took = network.lookup(me, target)
        assert found[:3] == network.truth(me, target, 3)
        assert not any(contact.key in network.dead for contact in found)
        times.append(took)
    network.dead, network.loss = {}, 0.0
    assert sorted(times)[int(0.95 * len(times))] < 0.25


@pytest.mark.quick
def test_neighbours_are_exact_and_buckets_split_by_range():
    rng = random.Random(3)
    me = rng.randbytes(20)
    table = RoutingTable(me)
    full = 0
    for number in range(1000):
        full += table.note_contact(Contact(rng.randbytes(20), "h", number)) is not None
    assert full
    everybody = table.nearest(me, 10_000)
    assert len(everybody) == len(table) > 150
    for _ in range(20):
        target = rng.randbytes(20)
        expected = sorted(everybody, key=lambda c: distance(c, target))[:BUCKET_SIZE]
        assert table.nearest(target, BUCKET_SIZE) == expected
    ranges = table.ranges()
    assert ranges[0][0] == 0
    assert ranges[-1][1] == 2**160 - 1
    assert all(a[1] + 1 == b[0] for a, b in itertools.pairwise(ranges))


@pytest.mark.quick
def test_a_full_bucket_keeps_the_old_contact_until_it_is_lost():
    me = bytes(20)
    table = RoutingTable(me)
    far = [Contact(b"\xff" + bytes([i]) + bytes(18), "h", i) for i in range(60)]
    oldest = next(o for o in (table.note_contact(contact) for contact in far) if o is not None)
    assert oldest in table.nearest(oldest.key, 1)
    before = len(table)
    table.remove_contact(oldest.key)
    assert oldest not in table.nearest(oldest.key, 1)
    assert len(table) == before
    assert table.note_contact(Contact(me, "h", 1)) is None
    assert len(table) == before


@pytest.mark.quick
def test_lookup_hedges_around_a_silent_contact_and_omits_it():
    silent, living = Contact(b"\x01" * 20, "a", 1), Contact(b"\x02" * 20, "b", 2)
    crawl = Crawl(b"\xff" * 20, bytes(20), [silent, living])
    assert [ask.contact for ask in crawl.start(0.0)] == [silent, living]
    assert crawl.on_response(living.key, [], 0.001) == []
    assert (crawl.done, crawl.deadline) == (False, HEDGE_S)
    assert crawl.tick(HEDGE_S) == []
    repeated = crawl.tick(crawl.deadline or 0.0)
    assert [ask.contact for ask in repeated] == [silent]
    assert crawl.tick(GIVE_UP_S) == []
    assert (crawl.done, crawl.result(9)) == (True, [living])
    crawl.on_response(silent.key, [], 0.2)
    assert crawl.result(9) == [silent, living]


@pytest.mark.quick
def test_an_unexpected_answer_is_ignored():
    crawl = Crawl(b"\xff" * 20, bytes(20), [])
    assert crawl.done
    assert crawl.on_response(b"\x09" * 20, [Contact(b"\x08" * 20, "x", 1)], 0.0) == []
    assert crawl.result(9) == []


@pytest.mark.quick
def test_answers_fit_into_a_datagram():
    contacts = [Contact(b"\x77" * 20, "2001:db8:aaaa:bbbb:cccc:dddd:eeee:ffff", 8990)] * 20
    assert len(encode_nodes(2**62, contacts)) <= NODES_BYTES_MAX
    for i in range(3):
        assert len(encode_nodes(i, [])) < 20


class Alone:
    """A membership without other members."""

    def __init__(self, me):
        self.me = me

    def alive(self):
        return [self.me]

    def address_of(self, node):
        return None


@in_cluster(0)
async def test_a_node_that_knows_one_address_finds_the_replica_set_of_a_key(cluster, store):
    bus, rng = Bus(), random.Random(5)
    names = [node_of_key(rng.randbytes(20)) for _ in range(40)]
    layout = change(Layout(), AddNodes(tuple(StorageNode(name) for name in names))).layout
    informed = LayoutCache(store())
    informed.adopt(layout)
    kademlias: list[Kademlia] = []
    async with asyncio.TaskGroup() as group:
        tasks = []
        for number, name in enumerate([*names, node_of_key(rng.randbytes(20))]):
            layouts = informed if number < len(names) else LayoutCache(store())
            port = bus.port(name, ("10.0.0.1", number))
            kademlia = Kademlia(name, port, Alone(name), layouts, random.Random(number))
            kademlias.append(kademlia)
            tasks.append(group.create_task(kademlia.run()))
            if number:
                kademlia.introduce(("10.0.0.1", rng.randrange(number)))
        await asyncio.sleep(60)
        client = kademlias[-1]
        for _ in range(10):
            key = rng.randbytes(20)
            found = await client.find(key)
            nearest = sorted(
                names,
                key=lambda n: int.from_bytes(key_of_node(n), "big") ^ int.from_bytes(key, "big"),
            )
            assert found == LookupResult(
                1, informed.replica_set_of_key(key), nearest[0], found.nearest
            )
            assert list(found.nearest[:3]) == nearest[:3]
        bus.handlers[("10.0.0.1", 40)][1](names[0], ("10.0.0.1", 0), b"\xffgarbage")
        short = encode(Nodes(1, (Contact(b"short", "h", 1),)))
        bus.handlers[("10.0.0.1", 40)][1](names[0], ("10.0.0.1", 0), short)
        assert client.malformed == 2
        for task in tasks:
            task.cancel()


@pytest.mark.quick
@in_cluster(0)
async def test_a_small_network_is_found_by_looking_oneself_up(cluster, store):
    """Nodes that know all others must not continue with random keys."""
    bus, rng = Bus(), random.Random(3)
    names = [node_of_key(rng.randbytes(20)) for _ in range(4)]
    asked: dict[bytes, None] = {}
    async with asyncio.TaskGroup() as group:
        tasks = []
        for number, name in enumerate(names):
            port = bus.port(name, ("10.0.0.1", number))
            layouts = LayoutCache(store())
            kademlia = Kademlia(name, port, Alone(name), layouts, random.Random(number))
            receive = bus.handlers[port.local_address][1]

            def heard(
                sender,
                address,
                payload,
                receive=receive,
            ):
                message: object = decode(payload, Datagram)
                if isinstance(message, FindNode):
                    asked[message.target] = None
                receive(sender, address, payload)

            bus.handlers[port.local_address] = (name, heard)
            tasks.append(group.create_task(kademlia.run()))
            if number:
                kademlia.introduce(("10.0.0.1", 0))
        await asyncio.sleep(60)
        assert sorted(asked) == sorted(map(key_of_node, names))
        for task in tasks:
            task.cancel()


class Introduced(Alone):
    """Members that know each other's addresses."""

    def __init__(self, me, names):
        super().__init__(me)
        self.names = list(names)

    def alive(self):
        return self.names

    def address_of(self, node):
        return ("10.0.0.1", self.names.index(node))


@pytest.mark.quick
@in_cluster(0)
async def test_small_cluster_fills_its_tables_with_pings_only(cluster, store):
    bus, rng = Bus(), random.Random(3)
    names = [node_of_key(rng.randbytes(20)) for _ in range(4)]
    kademlias = []
    async with asyncio.TaskGroup() as group:
        tasks = []
        for number, name in enumerate(names):
            port = bus.port(name, ("10.0.0.1", number))
            members, layouts = Introduced(name, names), LayoutCache(store())
            kademlias.append(Kademlia(name, port, members, layouts, random.Random(number)))
            tasks.append(group.create_task(kademlias[-1].run()))
        await asyncio.sleep(0.5)
        assert [3, 3, 3, 3] == [len(kademlia._table) for kademlia in kademlias]
        bus.handlers.clear()
        sent = bus.sent
        await asyncio.sleep(60)
        assert sent == bus.sent
        for task in tasks:
            task.cancel()


class Known(Alone):
    """Members of whom one is known."""

    def address_of(self, node):
        return ("10.0.0.7", 8990) if node == "b" * 32 else None


@pytest.mark.quick
@in_cluster(0)
async def test_replayed_datagram_does_not_change_a_members_address(cluster, store):
    """Regression: lookups were sent to the address from which a datagram was replayed."""
    bus, me = Bus(), "a" * 32
    port = bus.port(me, ("10.0.0.1", 1))
    kademlia = Kademlia(me, port, Known(me), LayoutCache(store()), random.Random(1))
    ping = encode(Ping(1))
    for name in ("b" * 32, "c" * 32):
        bus.handlers[port.local_address][1](name, ("6.6.6.6", 666), ping)
    nearest = kademlia._table.nearest(key_of_node(me), 9)
    where = {contact.key: (contact.host, contact.port) for contact in nearest}
    assert where == {
        key_of_node("b" * 32): ("10.0.0.7", 8990),
        key_of_node("c" * 32): ("6.6.6.6", 666),
    }


@pytest.mark.quick
@in_cluster(0)
async def test_finding_fails_when_no_node_has_a_layout(cluster, store):
    name = node_of_key(b"\x01" * 20)
    port = Bus().port(name, ("10.0.0.1", 1))
    kademlia = Kademlia(name, port, Alone(name), LayoutCache(store()), random.Random(1))
    with pytest.raises(Unavailable):
        await kademlia.find(b"\x05" * 20)
