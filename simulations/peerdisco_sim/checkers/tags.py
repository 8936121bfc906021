"""Checks tags by analyzing the responses that clients received.

Workloads record their requests and the responses in `arena.histories`. Lists that were only
appended to are judged exactly (`list_append.py`), others by a search with a budget
(`linearizability.py` with `tag_model.py`); histories that it cannot decide are counted.

    B5  no acknowledged append is lost or duplicated, and every tag is linearizable
    R7  the same for tags with replacements, deletions and conditional writes
    R8  a repeated request with the same number is applied once
"""

from peerdisco_sim.rules.histories import AppendHistory, TagHistory
from peerdisco_sim.rules.linearizability import Linearizability, decide
from peerdisco_sim.rules.list_append import judge
from peerdisco_sim.rules.tag_model import TagModel
from peerdisco_sim.run.arena import Checker


class TagChecker(Checker):
    """Checks that tag operations are linearizable, and are applied exactly once.

    See rules B5, R7 and R8.

    `undecided` counts the histories for which the search ran out of budget.
    """

    def begin(self) -> None:
        self.histories = self.undecided = 0

    def at_rest(self) -> None:
        for name, history in self._arena.histories.items():
            if isinstance(history, AppendHistory):
                self._judge_appends(name, history)
            elif isinstance(history, TagHistory):
                self._judge_tag(name, history)

    def _judge_appends(self, name: str, history: AppendHistory) -> None:
        self.histories += 1
        if history.final is None:
            self.undecided += 1
            return
        for wrong in judge(history.appends, history.reads, history.final)[:1]:
            self._arena.fail("B5 not linearizable", f"{name}: {wrong}")

    def _judge_tag(self, name: str, history: TagHistory) -> None:
        self.histories += 1
        decision = decide(history.known(), TagModel())
        if decision.verdict is Linearizability.UNDECIDED:
            self.undecided += 1
        elif decision.verdict is Linearizability.VIOLATION:
            self._arena.fail("R7 not linearizable", f"{name}: nothing explains {decision.stuck}")
