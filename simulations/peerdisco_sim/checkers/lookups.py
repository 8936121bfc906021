"""B7: at rest every node of the core finds the node nearest to any key: see `rules/lookups.py`."""

from __future__ import annotations

from collections.abc import Sequence

from peerdisco.node.node import Node
from peerdisco_dht.kademlia.crawl import Crawl
from peerdisco_dht.kademlia.messages import Contact
from peerdisco_dht.kademlia.service import CHANNEL
from peerdisco_dht.keys import KEY_BYTES, key_of_node
from peerdisco_sim.checkers import taps
from peerdisco_sim.rules.lookups import Trail, wrong_with
from peerdisco_sim.run.arena import Arena

KEYS_PER_NODE = 2
TRIES, LEARNING_S = 4, 10.0
"""Lookups are retried: few nodes know a node that has just returned, and routing tables are rarely
refreshed."""

LOOKUP_S_MAX = 30.0


class LookupChecker:
    """Checks B7."""

    name = "lookups"

    def begin(self, arena: Arena) -> None:
        self._arena = arena
        self._sent: dict[str, int] = {}
        self._key = b""
        self._trail = Trail()
        arena.observe(self._observe)

    def _observe(self, name: str, node: Node) -> None:
        def sent(address: object, channel: int, payload: bytes) -> None:
            del address, payload
            if channel == CHANNEL:
                self._sent[name] = self._sent.get(name, 0) + 1

        taps.before(node.membership._datagrams, "send", sent)
        if node.storage.kademlia is not None:
            taps.before(node.storage.kademlia, "_drive", lambda crawl, *_: self._follow(crawl))

    def _follow(self, crawl: Crawl) -> None:
        """Record how this checker's lookup learns of each node; nodes run other lookups."""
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
                    wrong = self._look(name, key)
                    if not wrong:
                        break
                    self._arena.world.run_for(LEARNING_S)
                if wrong and not self._arena.world.failures:
                    self._arena.fail("B7 lookup failed", wrong, name)

    def _look(self, name: str, key: bytes) -> str:
        """Look up a key from a node, and return what was wrong; empty if nothing was."""
        arena = self._arena
        node = arena.node(name)
        if node is None or node.storage.kademlia is None or arena.world.failures:
            return ""
        nodes = [
            arena.node(each) for each in arena.core if each != name and each in arena.permanent
        ]
        live = [key_of_node(each.identity.node_id) for each in nodes if each is not None]
        if not live:
            return ""
        before = self._sent.get(name, 0)
        self._key, self._trail = key, Trail()
        task = arena.cluster.node(name).spawn(node.storage.kademlia.lookup(key))
        found = [contact.key for contact in arena.world.run_until_done(task, LOOKUP_S_MAX)]
        found = [each for each in found if each in live]
        wrong = wrong_with(key, live, found, self._trail, self._sent.get(name, 0) - before)
        return f"{key.hex()[:8]}: {wrong}" if wrong else ""
