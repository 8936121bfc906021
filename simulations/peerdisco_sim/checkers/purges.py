"""Inspects the simulated disks to check that purging a job releases all of its blobs.

See rule J15 in `simulations/RULES.md`.

A machine is checked if its node was told of the purge, or if no fault can have prevented that. It
is excused if it has restarted since, if its disk has failed, or if the job's name may be available
again. In those cases, remaining copies wait for garbage collection. Rule B6 checks that a purge
deletes nothing else.
"""

from collections.abc import Iterator, Sequence
from itertools import product

from peerdisco.node.assembly import Node
from peerdisco_common.urls import PINNED_INPUTS_TAG
from peerdisco_dht.blobs.pins import owners_that_end
from peerdisco_sim.checkers import taps
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.run.excuses import hides_data
from peerdisco_sim.run.stored import blob_rows
from peerdisco_sim.world.machine import disk_of

LATE_S = 30.0


class PurgeChecker(Checker):
    """Checks that purging a job releases every blob that the job held.

    See rule J15.
    """

    def begin(self) -> None:
        self._freed: dict[str, dict[str, int]] = {}
        """For each machine, the purged owners, each with the disk's error count at the purge."""
        self._seen: dict[str, float] = {}
        self._arena.observe(self._observe)

    def _observe(self, name: str, node: Node) -> None:
        self._freed[name] = {}

        def purge(jobs: Sequence[str], **_options: object) -> taps.Observer:
            began = self._arena.world.now

            def purged(_: object) -> None:
                if not hides_data(self._arena.recorder.events, began):
                    for machine, job in product(self._freed, jobs):
                        self._expect_freed(machine, job)
                        self._expect_freed(machine, PINNED_INPUTS_TAG + job)

            return purged

        node.storage.on_forgetting(self._excuse_all)
        taps.around_async(node.coordination.jobs, "purge_all", purge)
        taps.before(
            node.storage.blobs._pin_releaser,
            "_release",
            lambda owner: self._expect_freed(name, owner),
        )

    def _excuse_all(self) -> None:
        for freed in self._freed.values():
            freed.clear()

    def _expect_freed(self, name: str, owner: str) -> None:
        self._freed[name].setdefault(owner, disk_of(self._arena.cluster.node(name)).errors)

    def waiting_for(self) -> str:
        """Describe a blob copy that a purged job has not released yet.

        Returns "" if there is none.

        The recovery phase waits for each such copy for at most `LATE_S` after it was first noticed.
        """
        left = next(self._describe_leftovers(), "")
        now = self._arena.world.now
        return f"J15: {left}" if left and now < self._seen.setdefault(left, now) + LATE_S else ""

    def at_rest(self) -> None:
        """Report a violation if a purged job has still not released a blob copy.

        See rule J15.
        """
        if left := next(self._describe_leftovers(), ""):
            self._arena.fail("J15 not freed by a purge", left)

    def _describe_leftovers(self) -> Iterator[str]:
        for name, freed in self._freed.items():
            if not freed or name not in self._arena.core or self._arena.node(name) is None:
                continue
            machine = self._arena.cluster.node(name)
            for blob, row in blob_rows(machine):
                for owner in owners_that_end(row.pins):
                    if freed.get(owner) == disk_of(machine).errors:
                        yield f"{owner} still holds {blob[:15]} on {name}"
