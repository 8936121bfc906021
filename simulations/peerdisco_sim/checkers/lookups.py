"""Checks that each repaired node can look up the node nearest to a key.

See rule B7 in `simulations/RULES.md`.

The check runs at the end of a run. The rule is in `rules/lookups.py`.
"""

from collections.abc import Sequence

from peerdisco.node.assembly import Node
from peerdisco_dht.kademlia.crawl import Crawl
from peerdisco_dht.kademlia.messages import Contact
from peerdisco_dht.kademlia.service import CHANNEL
from peerdisco_dht.keys import KEY_BYTES, key_of_node
from peerdisco_sim.checkers import taps
from peerdisco_sim.rules.lookups import Trail, describe_lookup_error
from peerdisco_sim.run.arena import Checker

KEYS_PER_NODE = 2
TRIES, LEARNING_S = 4, 10.0
"""How often a lookup is tried, and the seconds between the tries.

Retries are needed because few nodes know a node that has just returned, and routing tables are
rarely refreshed.
"""

LOOKUP_S_MAX = 30.0


class LookupChecker(Checker):
    """Checks that Kademlia lookups find the nearest node with few hops and datagrams.

    See rule B7.
    """

    def begin(self) -> None:
        self._sent: dict[str, int] = {}
        self._key = b""
        self._trail = Trail()
        self._arena.observe(self._observe)

    def _observe(self, name: str, node: Node) -> None:
        def sent(_address: object, channel: int, _payload: bytes) -> None:
            if channel == CHANNEL:
                self._sent[name] = self._sent.get(name, 0) + 1

        taps.before(node.membership._datagrams, "send", sent)
        if node.storage.kademlia is not None:
            taps.before(node.storage.kademlia, "_drive", lambda crawl, *_: self._follow(crawl))

    def _follow(self, crawl: Crawl) -> None:
        """Record how the checker's own lookup discovers each node.

        Lookups of other keys are ignored.
        """
        if crawl.target != self._key:
            return
        trail = self._trail
        trail.begun(list(crawl._candidates))

        def responded(key: bytes, contacts: Sequence[Contact], _: float) -> None:
            trail.reported(key, [contact.key for contact in contacts])

        taps.before(crawl, "on_response", responded)

    def at_rest(self) -> None:
        draws = self._arena.world.stream("lookups")
        for name in self._arena.core:
            for _ in range(KEYS_PER_NODE):
                key = draws.randbytes(KEY_BYTES)
                for _ in range(TRIES):
                    wrong = self._try_lookup(name, key)
                    if not wrong:
                        break
                    self._arena.world.run_for(LEARNING_S)
                if wrong and not self._arena.world.failures:
                    self._arena.fail("B7 lookup failed", wrong, name)

    def _try_lookup(self, name: str, key: bytes) -> str:
        """Look up `key` from the named node. Return a description of any error, or ""."""
        arena = self._arena
        node = arena.node(name)
        if node is None or node.storage.kademlia is None or arena.world.failures:
            return ""
        nodes = [
            arena.node(peer) for peer in arena.core if peer != name and peer in arena.permanent
        ]
        live = [key_of_node(peer.identity.node_id) for peer in nodes if peer is not None]
        if not live:
            return ""
        before = self._sent.get(name, 0)
        self._key = key
        self._trail = Trail()
        task = arena.cluster.node(name).spawn(node.storage.kademlia.lookup(key))
        returned = [contact.key for contact in arena.world.run_until_done(task, LOOKUP_S_MAX)]
        returned = [peer for peer in returned if peer in live]
        wrong = describe_lookup_error(
            key, live, returned, self._trail, self._sent.get(name, 0) - before
        )
        return f"{key.hex()[:8]}: {wrong}" if wrong else ""
