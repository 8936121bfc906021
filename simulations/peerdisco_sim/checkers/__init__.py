"""Checkers, which observe a running cluster and report violations of its invariants.

`simulations/RULES.md` explains every rule code and says where the rule is checked. A rule is
checked at each event if that takes constant time, and otherwise at the end of the run.

The rules in `rules/` are pure logic over events. The checkers here produce those events: they
observe the method calls of real nodes through `taps.py`, and read the simulated disks directly. A
checker reports a violation with `arena.fail`, and never raises an exception into a node's code.
"""

from collections.abc import Mapping

from peerdisco_sim.checkers.blobs import BlobChecker
from peerdisco_sim.checkers.claims import ClaimChecker
from peerdisco_sim.checkers.ephemeral import EphemeralChecker
from peerdisco_sim.checkers.fullness import FullnessChecker
from peerdisco_sim.checkers.health import HealthChecker
from peerdisco_sim.checkers.hygiene import HygieneChecker
from peerdisco_sim.checkers.jobs import JobChecker
from peerdisco_sim.checkers.ledger import LedgerChecker
from peerdisco_sim.checkers.lookups import LookupChecker
from peerdisco_sim.checkers.membership import MembershipChecker
from peerdisco_sim.checkers.progress import ProgressChecker
from peerdisco_sim.checkers.purges import PurgeChecker
from peerdisco_sim.checkers.raft import RaftChecker
from peerdisco_sim.checkers.registers import RegisterChecker
from peerdisco_sim.checkers.resources import ResourceChecker
from peerdisco_sim.checkers.tags import TagChecker
from peerdisco_sim.checkers.traffic import TrafficChecker
from peerdisco_sim.run.arena import Checker

CHECKERS: Mapping[str, type[Checker]] = {
    "membership": MembershipChecker,
    "raft": RaftChecker,
    "registers": RegisterChecker,
    "tags": TagChecker,
    "claims": ClaimChecker,
    "health": HealthChecker,
    "blobs": BlobChecker,
    "fullness": FullnessChecker,
    "lookups": LookupChecker,
    "jobs": JobChecker,
    "purges": PurgeChecker,
    "resources": ResourceChecker,
    "ledger": LedgerChecker,
    "ephemeral": EphemeralChecker,
    "traffic": TrafficChecker,
    "hygiene": HygieneChecker,
    "progress": ProgressChecker,
}
