"""Checks every response of the Paxos acceptors that store tags and job records.

The rules are in `rules/registers.py`.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from peerdisco.node.node import Node
from peerdisco_dht.registers.acceptor import BLANK
from peerdisco_dht.registers.messages import (
    Accept,
    AcceptorRequest,
    AcceptorResponse,
    AcceptorRow,
    Prepare,
)
from peerdisco_sim.checkers import taps
from peerdisco_sim.rules.registers import AcceptorRules, Ballot
from peerdisco_sim.run.arena import Arena


class RegisterChecker:
    """Checks that Paxos acceptors keep their promises.

    It also checks that an acceptor never goes back to an older version (epoch) of the storage
    layout. See rules T1 and T2.
    """

    name = "registers"

    def begin(self, arena: Arena) -> None:
        self._arena = arena
        self.rules = AcceptorRules(self._fail)
        self.marks: Counter[str] = Counter()
        arena.observe(self._observe)

    def at_rest(self) -> None:
        """Do nothing, because these rules are checked at every response."""

    def _observe(self, _: str, node: Node) -> None:
        # Go by node id: a machine that lost its disk returns as another acceptor.
        me = node.identity.node_id
        layouts = node.storage._layouts
        wipes = 0

        def asked(asks: Sequence[AcceptorRequest]) -> taps.Observer:
            epoch = layouts.epoch
            wipes_before = wipes
            self.rules.asked(me, epoch)
            self.marks["register.joint"] += bool(layouts.layout.previous)

            def responded(held: Sequence[AcceptorResponse]) -> None:
                self.rules.responded(me, epoch)
                for ask, response in zip(asks, held, strict=True):
                    if response.granted:
                        self._granted(me, ask)
                    else:
                        self.marks["register.outdone"] += 1
                if wipes > wipes_before:
                    # A wipe that began during the sync also deletes these promises.
                    self.rules.forget_all(me)

            return responded

        def rewriting(changed: Mapping[str, AcceptorRow]) -> None:
            for name in (name for name, row in changed.items() if row is BLANK):
                self.marks["register.forgotten"] += 1
                self.rules.forget(me, name)

        def wiping() -> None:
            nonlocal wipes
            if rows.is_outdated:
                wipes += 1
                self.rules.forget_all(me)

        rows = node.storage._rows
        taps.around_async(rows, "respond", asked)
        taps.before(rows, "rewrite", rewriting)
        taps.before(rows, "wipe_if_outdated", wiping)

    def _granted(self, me: str, ask: AcceptorRequest) -> None:
        if isinstance(ask, Prepare):
            self.rules.promise(me, ask.name, _ballot(ask))
        elif isinstance(ask, Accept):
            upcoming = (ask.upcoming.round, ask.upcoming.node)
            self.rules.accept(me, ask.name, _ballot(ask), upcoming)

    def _fail(self, rule: str, detail: str, node: str) -> None:
        self._arena.fail(rule, detail, self._arena.name_of(node))


def _ballot(ask: Prepare | Accept) -> Ballot:
    return (ask.ballot.round, ask.ballot.node)
