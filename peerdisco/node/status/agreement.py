"""Detects whether other nodes disagree with this node about the members or storage nodes.

Gossip takes a few seconds to reach all nodes, so short differences are normal. A difference counts
as a disagreement only if every comparison with the same node has shown it for `DISAGREEMENT_S`.
"""

import math
from collections.abc import Callable, Mapping

from peerdisco.node.status.reports import MembershipView
from peerdisco_common.rest.activity import Agreement, Disagreement

COMPARED_NODES = 3
DISAGREEMENT_S = 15.0
PAUSE_S_MAX = 70.0
"""After a longer gap between two comparisons, all differences count as new."""
_LAYOUT = ""
"""The subject of a difference in the layout. Every other subject is a node's ID."""


class Comparison:
    """Detects nodes that keep disagreeing with this node about the members or storage nodes."""

    def __init__(self, me: str, name_of: Callable[[str], str]) -> None:
        self._me = me
        self._name_of = name_of
        self._first_seen: dict[tuple[str, str, object], float] = {}
        self._compared_at = -math.inf

    def choose_peers(self, own: MembershipView) -> list[str]:
        """Return the nodes with which to compare cluster membership: the next few by ID."""
        others = sorted(set(own.living) - {self._me}, key=lambda node: (node < self._me, node))
        return others[:COMPARED_NODES]

    def judge(
        self, own: MembershipView, views: Mapping[str, MembershipView | str], now: float
    ) -> Agreement:
        """Classify other nodes by whether they see the same cluster membership as this node.

        A node agrees, disagrees, or is undecided if the difference is still recent. A string in
        `views` means that the node has not responded, so it is undecided too.
        """
        earlier = self._first_seen if now <= self._compared_at + PAUSE_S_MAX else {}
        self._first_seen = {}
        self._compared_at = now
        agreeing, disagreeing, undecided = [], [], []
        for node, view in sorted(views.items(), key=lambda item: self._name_of(item[0])):
            name = self._name_of(node)
            if isinstance(view, str):
                undecided.append(name)
                continue
            differences = _find_differences(own, view)
            lasting = set()
            for subject, detail in differences.items():
                first_seen = earlier.get((node, subject, detail), now)
                self._first_seen[node, subject, detail] = first_seen
                if now >= first_seen + DISAGREEMENT_S:
                    lasting.add(subject)
            if lasting:
                disagreeing.append(self._describe(name, lasting, own, view))
            elif differences:
                undecided.append(name)
            else:
                agreeing.append(name)
        return Agreement(
            agree=tuple(agreeing), disagree=tuple(disagreeing), undecided=tuple(undecided)
        )

    def _describe(
        self, name: str, subjects: set[str], own: MembershipView, other: MembershipView
    ) -> Disagreement:
        missing = sorted(subjects & set(own.living))
        extra = sorted(subjects - set(own.living) - {_LAYOUT})
        return Disagreement(
            name=name,
            lacks=tuple(sorted(map(self._name_of, missing))),
            adds=tuple(sorted(map(self._name_of, extra))),
            epoch=other.epoch if _LAYOUT in subjects else None,
        )


def _find_differences(own: MembershipView, other: MembershipView) -> dict[str, object]:
    """Return how two nodes' views of the live members and the storage node list differ.

    Each key is a member's ID, or a constant for the storage node list. Its value identifies the
    difference, so that a changed difference counts as new. That happens while a node is catching up
    with the storage node list.
    """
    living = set(own.living)
    differences: dict[str, object] = {
        node: node in living for node in living.symmetric_difference(other.living)
    }
    if other.epoch != own.epoch:
        differences[_LAYOUT] = min(other.epoch, own.epoch)
    return differences
