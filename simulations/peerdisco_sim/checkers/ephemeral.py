"""Checks that an ephemeral node is never a Raft voter, and never stores data.

See rules E1 and E2 in `simulations/RULES.md`.

The schedule says which machines are ephemeral, so the check does not rely on what the nodes
believe. Merely naming such a node as a voter violates E1, because the node refuses to join and its
group then lacks a voter.
"""

from collections.abc import Iterable

from peerdisco.node.assembly import Node
from peerdisco_dht import Layout
from peerdisco_dht.blobs.messages import Role
from peerdisco_sim.checkers import taps
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.run.stored import blob_rows


class EphemeralChecker(Checker):
    """Checks that ephemeral nodes are never Raft voters, and store no replicas.

    See rules E1 and E2.
    """

    def begin(self) -> None:
        if any(place.ephemeral for place in self._arena.schedule.places):
            self._arena.observe(self._observe)

    def at_rest(self) -> None:
        """Check that ephemeral nodes hold only cached copies of blobs, and no replicas."""
        arena = self._arena
        for name in arena.up:
            rows = blob_rows(arena.cluster.node(name)) if arena.place(name).ephemeral else ()
            if blobs := [blob for blob, row in rows if row.role is Role.REPLICA]:
                arena.fail("E2 ephemeral node stores data", f"a replica of {blobs[0]}", name)

    def _observe(self, name: str, node: Node) -> None:
        me = node.identity.node_id

        def creates(group: str, voters: Iterable[str], *_: object, **__: object) -> None:
            self._check_voters(group, (me, *voters), name)

        def adopted(layout: Layout) -> None:
            self._check_voters("layout", layout.voters, name)
            for other in self._filter_ephemeral(entry.id for entry in layout.nodes):
                self._arena.fail("E2 ephemeral node stores data", f"{other} is in the layout", name)

        records = node.coordination.groups.job_records
        taps.before(node.groups, "create", creates)
        taps.before(
            records, "create", lambda job, entry: self._check_voters(job, entry.voters, name)
        )
        node.storage.subscribe(adopted)

    def _check_voters(self, group: str, voters: Iterable[str], seen_on: str) -> None:
        for name in self._filter_ephemeral(voters):
            self._arena.fail("E1 ephemeral voter", f"{name} is a voter of {group}", seen_on)

    def _filter_ephemeral(self, nodes: Iterable[str]) -> list[str]:
        names = map(self._arena.name_of, nodes)
        return [name for name in names if self._arena.place(name).ephemeral]
