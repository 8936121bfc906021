"""Checks that the repaired nodes report the true number of copies. See `run/claims.py`."""

from peerdisco_sim.run.arena import Checker
from peerdisco_sim.run.claims import ClaimWatch


class ClaimChecker(Checker):
    """Makes the recovery phase wait until the status agrees with the disks. See rule V4."""

    def begin(self) -> None:
        self._watch = ClaimWatch(self._arena)

    def waiting_for(self) -> str:
        return self._watch.describe_wrong_claim(self._arena.core)
