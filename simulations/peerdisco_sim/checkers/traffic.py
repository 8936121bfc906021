"""Checks that each node's datagrams, bytes, calls and blob copies stay bounded.

See rules M6 and B8 in `simulations/RULES.md`.
"""

from peerdisco.node.assembly import Node
from peerdisco_dht.blobs.messages import Copy, Keep, Offer, Stored
from peerdisco_sim.checkers import taps
from peerdisco_sim.rules.traffic import CopyLimit, RateLimit
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.world.recorder import TimedEvent

DATAGRAMS_PER_S = 400.0
DATAGRAM_BYTES_PER_S = 256 * 1024.0
CALLS_PER_S = 2000.0
"""The maximum calls per second from one node. A busy node with ten clients makes about 300."""


class TrafficChecker(Checker):
    """Checks that gossip traffic, calls and blob copies stay within their limits.

    See rules M6 and B8.
    """

    def begin(self) -> None:
        self.datagrams = RateLimit(self._arena.fail, "M6 too many datagrams", DATAGRAMS_PER_S)
        self.bytes = RateLimit(self._arena.fail, "M6 too many bytes", DATAGRAM_BYTES_PER_S)
        self.calls = RateLimit(self._arena.fail, "B8 too many calls", CALLS_PER_S)
        self.copying = CopyLimit(self._arena.fail)
        self._arena.observe(self._observe)
        self._arena.recorder.subscribe(self._on_event)

    def _observe(self, name: str, node: Node) -> None:
        world = self._arena.world
        storage = node.storage

        def datagram(_address: object, _channel: int, payload: bytes) -> None:
            self.datagrams.add(name, world.now)
            self.bytes.add(name, world.now, len(payload))

        def call(*_: object, **__: object) -> None:
            self.calls.add(name, world.now)

        taps.before(node.membership._datagrams, "send", datagram)
        for method in ("call", "fetch", "push"):
            taps.before(node.peers, method, call)

        sender = storage.blobs._putter._sender
        taps.before(storage.blobs._putter, "_spread", lambda blob, *_: self.copying.put(name, blob))
        for method in ("_remove", "_forget", "suspect"):
            taps.before(storage._blob_store, method, lambda blob, *_: self.copying.lost(name, blob))
        taps.around_async(
            sender, "send_small", lambda peer, keep: self._observe_copy(name, peer, keep)
        )
        for way in ("_request_pull", "_push"):
            taps.around_async(
                sender, way, lambda peer, offer, *_, **__: self._observe_copy(name, peer, offer)
            )

    def _on_event(self, event: TimedEvent) -> None:
        if event.kind == "fault" and event.data.get("kind") == "disk_loss":
            # The fault wipes only the first of the named nodes.
            self.copying.lost_all(str(event.data["nodes"]).split(",")[0])

    def _observe_copy(self, name: str, peer: str, what: Keep | Offer) -> taps.Observer:
        def finish(stored: Stored) -> None:
            if stored.copy is Copy.HELD:
                self.copying.copied(name, self._arena.name_of(peer), what.id)

        return finish
