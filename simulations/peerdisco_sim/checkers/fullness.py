"""Checks that a node with a full or nearly full disk still serves its blobs.

See rule B9 in `simulations/RULES.md`.

Whenever a disk fills up, a client reads one of the blobs that are stored on that node. Only an
error response is a violation, and only if nothing else went wrong with the node or its disk in the
meantime.
"""

import functools

from peerdisco.node.assembly import Node
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.run.client import ClientError, Refused
from peerdisco_sim.run.stored import blob_rows, has_intact
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.recorder import TimedEvent

KINDS = ("disk_low", "disk_full")
NOTICED_S = 1.5
"""The time within which a node checks its free space again."""

CLIENT = "client-reader"


class FullnessChecker(Checker):
    """Checks that a node with a full disk still serves its blobs.

    See rule B9.
    """

    def begin(self) -> None:
        self._arena.recorder.subscribe(self._on_event)

    def _on_event(self, event: TimedEvent) -> None:
        if event.kind == "fault" and event.data.get("kind") in KINDS:
            for name in str(event.data["nodes"]).split(","):
                self._arena.world.after(NOTICED_S, functools.partial(self._start_read, name))

    def _start_read(self, name: str) -> None:
        node, machine = self._arena.node(name), self._arena.cluster.node(name)
        if node is None or not disk_of(machine).files.foreign_bytes:
            return
        blobs = (blob for blob, _ in blob_rows(machine) if _has_good_copy(machine, node, blob))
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


def _has_good_copy(machine: SimNode, node: Node, blob: str) -> bool:
    """Return True if a node has an intact, usable copy of a blob.

    A copy is unusable if the node has quarantined it after a read error.
    """
    return node.storage._blob_store.has_good(blob) and has_intact(machine, blob)
