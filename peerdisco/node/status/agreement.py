"""Whether other nodes see the cluster as this one does.

News takes a few seconds to reach all nodes, so only the same difference, with the same node, in
every comparison over DISAGREEMENT_S is a disagreement.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

from peerdisco.node.status.reports import Outlook
from peerdisco_common.rest.activity import Agreement, Disagreement

WITNESSES = 3
DISAGREEMENT_S = 15.0
PAUSE_S_MAX = 70.0
"""After a longer gap between comparisons, all differences count as new."""
_LAYOUT = ""
"""The key that stands for the layout in a map of differences, whose other keys are node ids."""


class Comparison:
    """Compares this node's view of the cluster with others', and tracks how long they differ."""

    def __init__(self, me: str, name_of: Callable[[str], str]) -> None:
        self._me = me
        self._name_of = name_of
        self._began: dict[tuple[str, str, object], float] = {}
        self._compared_at = -math.inf

    def witnesses(self, own: Outlook) -> list[str]:
        """The nodes to compare with: the next ones by id, so that the choice is stable."""
        others = sorted(set(own.living) - {self._me}, key=lambda node: (node < self._me, node))
        return others[:WITNESSES]

    def judge(self, own: Outlook, theirs: Mapping[str, Outlook | str], now: float) -> Agreement:
        """Compare other nodes' views with ours; a `str` says why a node has sent none."""
        before = self._began if now <= self._compared_at + PAUSE_S_MAX else {}
        self._began, self._compared_at = {}, now
        living = set(own.living)
        agree: list[str] = []
        disagree, undecided = [], []
        for node, other in sorted(theirs.items(), key=lambda item: self._name_of(item[0])):
            name = self._name_of(node)
            if isinstance(other, str):
                undecided.append(name)
                continue
            differences: dict[str, object] = {
                one: one in living for one in living.symmetric_difference(other.living)
            }
            if other.epoch != own.epoch:
                differences[_LAYOUT] = min(other.epoch, own.epoch)
            disputed = set()
            for about, how in differences.items():
                began = self._began[node, about, how] = before.get((node, about, how), now)
                if now >= began + DISAGREEMENT_S:
                    disputed.add(about)
            if disputed:
                disagree.append(
                    Disagreement(
                        name=name,
                        lacks=tuple(sorted(map(self._name_of, sorted(disputed & living)))),
                        adds=tuple(
                            sorted(map(self._name_of, sorted(disputed - living - {_LAYOUT})))
                        ),
                        epoch=other.epoch if _LAYOUT in disputed else None,
                    )
                )
            else:
                (undecided if differences else agree).append(name)
        return Agreement(agree=tuple(agree), disagree=tuple(disagree), undecided=tuple(undecided))
