"""Tracks the nodes whose disks a fault has destroyed.

Checkers must not report the data that such a node has lost as a violation.
"""

from peerdisco_sim.run.arena import Arena
from peerdisco_sim.world.recorder import TimedEvent


class LostDisks:
    """Collects the IDs of the nodes that have lost their disks, in `ids`.

    These IDs are never used again.
    """

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self.ids: dict[str, None] = {}
        arena.recorder.subscribe(self._on_event)

    def _on_event(self, event: TimedEvent) -> None:
        if event.kind == "fault" and event.data.get("kind") == "disk_loss":
            names = str(event.data.get("nodes", "")).split(",")
            ids = [node for node, name in self._arena.ready.names.items() if name in names]
            self.ids.update(dict.fromkeys(ids))
