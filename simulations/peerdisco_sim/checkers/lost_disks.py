"""Nodes that lost their disk: the loss of their durable data is not a violation."""

from __future__ import annotations

from peerdisco_sim.run.arena import Arena
from peerdisco_sim.world.recorder import TimedEvent


class LostDisks:
    """Collects the `ids` of nodes that lost their disk; these ids never return."""

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self.ids: dict[str, None] = {}
        arena.recorder.subscribe(self._happened)

    def _happened(self, event: TimedEvent) -> None:
        if event.kind == "fault" and event.data.get("kind") == "disk_loss":
            names = str(event.data.get("nodes", "")).split(",")
            ids = [node for node, name in self._arena.ready.names.items() if name in names]
            self.ids.update(dict.fromkeys(ids))
