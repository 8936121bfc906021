"""Checks that the repaired nodes report the true number of copies. See `run/claims.py`."""

from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.claims import ClaimWatch


class ClaimChecker:
    """Makes the recovery phase wait until the status agrees with the disks. See rule V4."""

    name = "claims"

    def begin(self, arena: Arena) -> None:
        self._arena = arena
        self._watch = ClaimWatch(arena)

    def waiting_for(self) -> str:
        return self._watch.describe_wrong_claim(self._arena.core)

    def at_rest(self) -> None:
        """Do nothing, because `waiting_for` reports the violations."""
