"""The one rule for which nodes are *usable*: those that are alive and not faulty (`faults.py`).

The rule chooses who performs a duty, which node is tried first, and whose reports count. It never
changes a quorum or the place of a copy. If none of the nodes in question is usable, all live ones
are, so a false alarm can move work but never stop it.
"""

from collections.abc import Iterable, Mapping

from peerdisco.node.status.faults import find_faults, has_findings
from peerdisco_gossip import MemberChanged, Membership


class Faults:
    """Caches the faulty members, because every storage operation asks for them."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._found: Mapping[str, str] | None = None
        self._has_findings = False
        membership.subscribe(self._on_member)

    def find(self) -> Mapping[str, str]:
        """Return the IDs of the faulty members, each with the cause."""
        if self._found is None:
            members = self._membership.members()
            self._has_findings = any(map(has_findings, members))
            self._found = find_faults(members)
        return self._found

    def _on_member(self, change: MemberChanged) -> None:
        if self._has_findings or has_findings(change.member):
            self._found = None


class UsableMembers:
    """Adds the rule to a class that lists the live nodes. Without `faults`, no node is faulty."""

    faults: Faults | None = None

    def alive(self) -> list[str]:
        raise NotImplementedError

    def find_faults(self) -> Mapping[str, str]:
        return self.faults.find() if self.faults else {}

    def usable(self, nodes: Iterable[str] | None = None) -> list[str]:
        """Return the usable nodes among `nodes` in the same order, or among all nodes."""
        return self.select_usable(self._select_live(nodes))

    def select_usable(self, live: list[str]) -> list[str]:
        faults = self.find_faults()
        return [node for node in live if node not in faults] or live

    def choose_performer(self, nodes: Iterable[str]) -> str:
        """Return the first usable node, which performs a duty, or "" if all nodes are down."""
        return next(iter(self.usable(nodes)), "")

    def _select_live(self, nodes: Iterable[str] | None) -> list[str]:
        alive = self.alive()
        return alive if nodes is None else list(filter(set(alive).__contains__, nodes))
