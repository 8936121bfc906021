"""Checks every response of the Paxos acceptors that store tags and job records.

The rules are in `rules/registers.py`.
"""

from collections.abc import Mapping, Sequence

from peerdisco.node.assembly import Node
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
from peerdisco_sim.run.arena import Checker


class RegisterChecker(Checker):
    """Checks that Paxos acceptors keep their promises.

    It also checks that an acceptor never goes back to an older version (epoch) of the storage
    layout. See rules T1 and T2.
    """

    def begin(self) -> None:
        self.rules = AcceptorRules(self._fail)
        self._arena.observe(self._observe)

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
            self.rules.accept(me, ask.name, _ballot(ask), (ask.upcoming.round, ask.upcoming.node))


def _ballot(ask: Prepare | Accept) -> Ballot:
    return (ask.ballot.round, ask.ballot.node)
