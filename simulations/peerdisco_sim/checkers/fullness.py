"""Whether a node with a full disk, or nearly so, still serves its blobs (B9).

Whenever a disk fills up, a client reads a blob from that node that is stored there. Only an error
response counts, and only when nothing else was wrong with the node or its disk meanwhile.
"""

from __future__ import annotations

import functools

from peerdisco.node.node import Node
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.client import ClientError, Refused
from peerdisco_sim.run.stored import blob_rows, has_intact
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.recorder import TimedEvent

KINDS = ("disk_low", "disk_full")
NOTICED_S = 1.5
"""The time within which a node checks its free space again."""

CLIENT = "client-reader"


class FullnessChecker:
    """Checks that a node with a full disk still serves its blobs (B9)."""

    name = "fullness"

    def begin(self, arena: Arena) -> None:
        self._arena = arena
        arena.recorder.subscribe(self._happened)

    def at_rest(self) -> None:
        """Nothing to check: disks have free space again."""

    def _happened(self, event: TimedEvent) -> None:
        if event.kind == "fault" and event.data.get("kind") in KINDS:
            for name in str(event.data["nodes"]).split(","):
                self._arena.world.after(NOTICED_S, functools.partial(self._ask, name))

    def _ask(self, name: str) -> None:
        node, machine = self._arena.node(name), self._arena.cluster.node(name)
        if node is None or not disk_of(machine).files.foreign_bytes:
            return
        blobs = (blob for blob, _ in blob_rows(machine) if _has(machine, node, blob))
        if blob := next(blobs, ""):
            self._arena.spawn(functools.partial(self._read, name, node, blob), CLIENT)

    async def _read(self, name: str, node: Node, blob: str) -> None:
        machine = self._arena.cluster.node(name)
        errors = disk_of(machine).errors
        try:
            await self._arena.client(CLIENT).attempt(name, "GET", f"/api/v1/blobs/{blob}")
        except ClientError as error:
            # Only the error's text tells a 5xx response from a node that is cut off.
            responded = isinstance(error, Refused) or str(error).startswith(f"{name}: 5")
            ending = machine.main is None or machine.main.cancelling()
            same = self._arena.node(name) is node and not ending
            if (
                responded
                and same
                and errors == disk_of(machine).errors
                and has_intact(machine, blob)
            ):
                self._arena.fail("B9 unreadable on a full disk", f"{blob[:15]}: {error}", name)


def _has(machine: SimNode, node: Node, blob: str) -> bool:
    """Whether the node has a good copy, which it has not set aside after a read error."""
    return node.storage._blob_store.has_good(blob) and has_intact(machine, blob)
