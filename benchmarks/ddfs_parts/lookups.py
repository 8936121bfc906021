"""Simulates Kademlia lookups among many routing tables in virtual time, with some nodes dead."""

import heapq
import itertools
import random

from peerdisco_dht.kademlia.crawl import Crawl, Query
from peerdisco_dht.kademlia.messages import Contact
from peerdisco_dht.kademlia.table import BUCKET_SIZE, RoutingTable

RTT_S = 0.0005
TRUE_NEAREST = 3


class Network:
    """A simulated Kademlia network, whose routing tables are filled as the nodes join in turn."""

    def __init__(self, size: int, seed: int) -> None:
        self._rng = random.Random(seed)
        self._dead: dict[bytes, None] = {}
        self._contacts = [
            Contact(self._rng.randbytes(20), f"10.0.{i >> 8}.{i & 255}", 8990) for i in range(size)
        ]
        self._tables = {contact.key: RoutingTable(contact.key) for contact in self._contacts}
        for number, contact in enumerate(self._contacts[1:], start=1):
            table = self._tables[contact.key]
            table.note_contact(self._contacts[self._rng.randrange(number)])
            self._lookup(contact, contact.key)
            for low, high in table.ranges():
                self._lookup(contact, self._rng.randint(low, high).to_bytes(20, "big"))

    def measure(self, dead_share: float, lookups: int) -> tuple[float, float]:
        """Kill a fraction of the nodes, and run random lookups.

        Return the percentage of lookups that found the nearest live nodes, and the 95th percentile
        of their duration in seconds.
        """
        count = int(dead_share * len(self._contacts))
        self._dead = dict.fromkeys(
            contact.key for contact in self._rng.sample(self._contacts, count)
        )
        living = [contact for contact in self._contacts if contact.key not in self._dead]
        hits = 0
        times = []
        for _ in range(lookups):
            origin = self._rng.choice(living)
            target = self._rng.randbytes(20)
            nearest, took = self._lookup(origin, target)
            target_number = int.from_bytes(target, "big")
            expected = heapq.nsmallest(
                TRUE_NEAREST,
                (contact for contact in living if contact != origin),
                key=lambda contact: int.from_bytes(contact.key, "big") ^ target_number,
            )
            hits += nearest[:TRUE_NEAREST] == expected
            times.append(took)
        return 100 * hits / lookups, sorted(times)[int(0.95 * lookups)]

    def _lookup(self, me: Contact, target: bytes) -> tuple[list[Contact], float]:
        table = self._tables[me.key]
        crawl = Crawl(me.key, target, table.nearest(target, BUCKET_SIZE))
        order = itertools.count()
        now = 0.0
        arriving: list[tuple[float, int, Contact]] = []

        def send(queries: list[Query]) -> None:
            for query in queries:
                if query.contact.key not in self._dead:
                    arrival = now + RTT_S * self._rng.uniform(0.5, 1.5)
                    heapq.heappush(arriving, (arrival, next(order), query.contact))

        send(crawl.start(now))
        while not crawl.done:
            deadline = crawl.deadline
            assert deadline is not None
            if arriving and arriving[0][0] < deadline:
                now, _, contact = heapq.heappop(arriving)
                answering = self._tables[contact.key]
                answering.note_contact(me)
                table.note_contact(contact)
                nearest = answering.nearest(target, BUCKET_SIZE, exclude=me.key)
                send(crawl.on_response(contact.key, nearest, now))
            else:
                now = deadline
                send(crawl.tick(now))
        return crawl.result(BUCKET_SIZE), now
