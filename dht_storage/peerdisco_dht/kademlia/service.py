"""`Kademlia`: answers peers' queries, maintains the routing table, and looks up keys.

A read tries a blob's computed replica set first. If the blob is not there, `find_holders` runs a
value lookup, which ends at the first node to which the blob was announced (`locations.py`).

`find` serves `peerdisco dht find`. It finds the nearest responding node that has the layout, and
returns the replica set that this node computes.

This module does the I/O for `table.py` and `crawl.py`.
"""

import asyncio
import logging
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import batched

import msgspec

from peerdisco_common.background import loop_time
from peerdisco_common.backoff import Backoff
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.kademlia.crawl import Crawl
from peerdisco_dht.kademlia.locations import Locations, assign_to_nearest
from peerdisco_dht.kademlia.messages import (
    STORE_KEYS_MAX,
    Contact,
    Datagram,
    FindNode,
    FindReplicas,
    FindValue,
    Holders,
    Nodes,
    Ping,
    Pong,
    Replicas,
    Store,
    check_key,
    encode_nodes,
)
from peerdisco_dht.kademlia.table import BUCKET_SIZE, RoutingTable
from peerdisco_dht.keys import KEY_BYTES, key_of_node, node_of_key
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.ports import Address, Datagrams, Members, NodeId

logger = logging.getLogger(__name__)

CHANNEL = 1
REFRESH_FIRST_S = 1.0
REFRESH_S = 600.0
PING_TIMEOUT_S = 1.0
REPLICAS_TIMEOUT_S = 0.25
LOOKUP_S_MAX = 5.0
WAITING_MAX = 10_000
"""Maximum number of requests in flight; beyond it the oldest is forgotten."""
PINGS_MAX = 64
REFRESHED_BUCKETS_MAX = 20

type _Response = tuple[bytes, Datagram]


class LookupResult(msgspec.Struct, frozen=True):
    """The nodes that store a key, as found by a Kademlia lookup.

    Attributes:
        epoch: The layout version of the node that answered.
        replicas: The nodes that store the key, in order of preference.
        reported_by: The node that answered.
        nearest: The responding nodes that are nearest to the key.
    """

    epoch: int
    replicas: tuple[NodeId, ...]
    reported_by: NodeId
    nearest: tuple[NodeId, ...]


class Kademlia:
    """A Kademlia node, which answers peers' queries and finds the nodes nearest to a key."""

    def __init__(
        self,
        me: NodeId,
        datagrams: Datagrams,
        members: Members,
        layouts: LayoutCache,
        rng: random.Random,
    ) -> None:
        self._me = key_of_node(me)
        self._datagrams = datagrams
        self._members = members
        self._layouts = layouts
        self._rng = rng
        self._table = RoutingTable(self._me)
        self._locations = Locations()
        self._waiting: BoundedDict[int, asyncio.Queue[_Response]] = BoundedDict(WAITING_MAX)
        self._pings: asyncio.Queue[Contact] = asyncio.Queue(PINGS_MAX)
        self.malformed = 0
        datagrams.subscribe(CHANNEL, self._receive)

    async def run(self) -> None:
        """Fill and refresh the routing table, and replace dead contacts, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._check_contacts())
            group.create_task(self._keep_fresh())

    def introduce(self, address: Address) -> None:
        """Ping the node at `address`, so that both nodes add each other to their routing tables."""
        self._send(address, encode(Ping(self._make_request_id())))

    async def lookup(self, key: bytes, count: int = BUCKET_SIZE) -> list[Contact]:
        """Return up to `count` other live nodes that are nearest to `key`, nearest first."""
        crawl = Crawl(self._me, key, self._choose_seeds(key))
        await self._run(crawl, FindNode)
        return crawl.result(count)

    def announce(self, keys: Sequence[bytes]) -> None:
        """Tell the nodes nearest to each key that this node has the blob with that key.

        The nearest nodes are known from gossip. A lookup for each key would make it too expensive
        to announce the millions of blobs that a new layout can displace.
        """
        if not keys:
            return
        me = node_of_key(self._me)
        for node, assigned in assign_to_nearest(keys, self._members.alive()).items():
            address = self._members.address_of(node)
            if node == me:
                for key in assigned:
                    self._locations.add(key, me)
            elif address is not None:
                for batch in batched(assigned, STORE_KEYS_MAX, strict=False):
                    self._send(address, encode(Store(batch)))

    async def find_holders(self, key: bytes) -> tuple[NodeId, ...]:
        """Return the nodes that have announced the blob with this key.

        An empty result does not prove that the blob is absent, and a listed node may have deleted
        its copy.
        """
        if holders := self._locations.get(key):
            return holders
        return await self._run(Crawl(self._me, key, self._choose_seeds(key)), FindValue)

    async def find(self, key: bytes) -> LookupResult:
        """Ask the nodes nearest to `key` which nodes store it.

        Raises Unavailable if no responding node has a storage layout.
        """
        nearest = await self.lookup(key)
        names = tuple(node_of_key(contact.key) for contact in nearest)
        for contact in nearest:
            replicas = await self._ask_replicas(contact, key)
            if replicas is not None and replicas.epoch:
                return LookupResult(replicas.epoch, replicas.nodes, node_of_key(contact.key), names)
        raise Unavailable("no reachable node has a storage layout")

    @contextmanager
    def _new_request(self) -> Iterator[tuple[int, asyncio.Queue[_Response]]]:
        """Yield a new request ID, and a queue that receives its responses until the block ends."""
        responses: asyncio.Queue[_Response] = asyncio.Queue()
        request = self._make_request_id()
        self._waiting[request] = responses
        try:
            yield request, responses
        finally:
            self._waiting.pop(request, None)

    async def _run(self, crawl: Crawl, question: type[FindNode | FindValue]) -> tuple[NodeId, ...]:
        """Run a lookup to its end, and return the holders that it has found, if any."""
        with self._new_request() as (request, responses):
            try:
                async with asyncio.timeout(LOOKUP_S_MAX):
                    return await self._drive(
                        crawl, encode(question(request, crawl.target)), responses
                    )
            except TimeoutError:
                logger.debug("event=lookup_aborted reason=too_long")
                return ()

    async def _drive(
        self, crawl: Crawl, question: bytes, responses: asyncio.Queue[_Response]
    ) -> tuple[NodeId, ...]:
        queries = crawl.start(loop_time())
        while True:
            for query in queries:
                self._send((query.contact.host, query.contact.port), question)
            if crawl.done:
                return ()
            deadline = crawl.deadline
            if deadline is not None and loop_time() >= deadline:
                queries = crawl.tick(loop_time())
                continue
            try:
                async with asyncio.timeout_at(deadline):
                    key, response = await responses.get()
            except TimeoutError:
                queries = crawl.tick(loop_time())
                continue
            if isinstance(response, Holders):
                return response.nodes
            queries = []
            if isinstance(response, Nodes):
                queries = crawl.on_response(key, response.contacts, loop_time())

    async def _ask_replicas(self, contact: Contact, key: bytes) -> Replicas | None:
        with self._new_request() as (request, responses):
            for _ in range(2):
                self._send((contact.host, contact.port), encode(FindReplicas(request, key)))
                try:
                    async with asyncio.timeout(REPLICAS_TIMEOUT_S):
                        _, response = await responses.get()
                except TimeoutError:
                    continue
                return response if isinstance(response, Replicas) else None
            return None

    def _choose_seeds(self, key: bytes) -> list[Contact]:
        """Return the known contacts nearest to `key`, or random members if there are none."""
        return self._table.nearest(key, BUCKET_SIZE) or self._member_contacts()

    def _member_contacts(self) -> list[Contact]:
        contacts = []
        for node in self._members.alive():
            address = self._members.address_of(node)
            if address is not None and key_of_node(node) != self._me:
                contacts.append(Contact(key_of_node(node), *address))
        return self._rng.sample(contacts, min(BUCKET_SIZE, len(contacts)))

    def _receive(self, sender: NodeId, address: Address, payload: bytes) -> None:
        """Handle a datagram; a malformed one is counted and dropped."""
        try:
            message: Datagram = decode(payload, Datagram)  # type: ignore[arg-type]  # mypy has no type of union types
            self._handle(key_of_node(sender), address, message)
        except BadMessage:
            self.malformed += 1

    def _handle(self, sender: bytes, address: Address, message: Datagram) -> None:
        # Datagrams are authenticated, but a recorded one can be sent again from anywhere. So the
        # address is taken from the membership, and from the datagram only for other nodes.
        where = self._members.address_of(node_of_key(sender)) or address
        oldest = self._table.note_contact(Contact(sender, *where))
        if oldest is not None and not self._pings.full():
            self._pings.put_nowait(oldest)
        match message:
            case Ping(request):
                self._send(address, encode(Pong(request)))
            case Store(keys):
                holder = node_of_key(sender)
                for key in keys:
                    self._locations.add(check_key(key), holder)
            case FindValue(request, target) if self._locations.get(target):
                self._send(address, encode(Holders(request, self._locations.get(target))))
            case FindNode(request, target) | FindValue(request, target):
                nearest = self._table.nearest(check_key(target), BUCKET_SIZE, exclude=sender)
                self._send(address, encode_nodes(request, nearest))
            case FindReplicas(request, target):
                replicas = self._layouts.replica_set_of_key(check_key(target))
                self._send(address, encode(Replicas(request, self._layouts.epoch, replicas)))
            case Nodes(request, contacts):
                for contact in contacts:
                    check_key(contact.key)
                self._deliver(request, sender, message)
            case Pong(request) | Replicas(request) | Holders(request):
                self._deliver(request, sender, message)

    def _deliver(self, request: int, sender: bytes, message: Datagram) -> None:
        responses = self._waiting.get(request)
        if responses is not None:
            responses.put_nowait((sender, message))

    def _send(self, address: Address, data: bytes) -> None:
        if not self._datagrams.send(address, CHANNEL, data):
            logger.debug(f"event=datagram_dropped to={address}")

    def _make_request_id(self) -> int:
        return self._rng.getrandbits(63)

    async def _check_contacts(self) -> None:
        """Ping the oldest contact of each full routing table bucket.

        A contact that does not respond is removed from the table.
        """
        while True:
            contact = await self._pings.get()
            with self._new_request() as (request, responses):
                self._send((contact.host, contact.port), encode(Ping(request)))
                try:
                    async with asyncio.timeout(PING_TIMEOUT_S):
                        await responses.get()
                except TimeoutError:
                    self._table.remove_contact(contact.key)

    async def _keep_fresh(self) -> None:
        """Refresh the routing table periodically, and add missing cluster members to it.

        The interval between refreshes grows over time.

        If all members fit into one bucket, they are pinged directly and no lookup is needed.
        """
        backoff = Backoff(REFRESH_FIRST_S, REFRESH_S)
        while True:
            members = self._member_contacts()
            for contact in members:
                if contact.key not in self._table:
                    self.introduce((contact.host, contact.port))
            if not 0 < len(members) < BUCKET_SIZE:
                await self._refresh()
            await asyncio.sleep(self._rng.uniform(0.5, 1.0) * backoff.pause_s)
            if len(self._table):
                backoff.next()

    async def _refresh(self) -> None:
        """Look up this node's key and, in a large cluster, a random key in each bucket."""
        neighbours = await self.lookup(self._me)
        is_small = len(neighbours) < BUCKET_SIZE
        for low, high in () if is_small else self._table.ranges()[:REFRESHED_BUCKETS_MAX]:
            await self.lookup(self._rng.randint(low, high).to_bytes(KEY_BYTES, "big"))
