"""The invariants of a cluster: checked immediately where that costs O(1), otherwise at the end.

The rules are pure (`rules/`) and are fed with events; the checkers here observe the real nodes from
outside, through `taps.py`, and read the disks themselves. A violation goes to `arena.fail`, never
as an exception into a node's code.

    membership   M1 M2 M3 M4 M5 M6 M7
    raft         R1 R2 R3 R4 R5 R6 R9 R10
    registers    T1 T2 (acceptors keep their promises, across restarts too); T3 T4 J16 of what is
                 forgotten, by the workload `tombstones`
    tags         B5 R7 R8 of tags
    blobs        B1 B3 B4 B6 B9; B2 is checked by all clients that read a blob, B10 of the earlier
                 versions of tags by the workload `versions`
    fullness     B9, that a full node stays readable
    lookups      B7
    jobs         F1 J2 J3 J4 J5 J6 J7 J8 J9, R7 of jobs; J1, J12 J13 J14 of items, and J17 J18 J19
                 J20 of calls with limits, by the workloads, which know the results
    purges       J15
    resources    J10 J11
    ephemeral    E1 E2
    traffic      M6 B8
    hygiene      N1 N2 N5 N8; N3 by `crash_points.py`, N4 by the fault `clock_jump` under all
                 others, which nodes that trust wall time do not survive (tested); N6 by
                 `campaign.py`
    progress     N6, that clients are served in the recovery phase

`run/trust.py` destroys machines when the cluster reports that it can lose them (V1: no data may be
lost with them, which all of the above check) and checks V2: the recovered cluster soon reports it
again. `run/outage.py` checks V3: nothing needs a zone that the cluster reports it can lose.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from peerdisco_sim.checkers.blobs import BlobChecker
from peerdisco_sim.checkers.ephemeral import EphemeralChecker
from peerdisco_sim.checkers.fullness import FullnessChecker
from peerdisco_sim.checkers.hygiene import HygieneChecker
from peerdisco_sim.checkers.jobs import JobChecker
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

CHECKERS: Mapping[str, Callable[[], Checker]] = {
    "membership": MembershipChecker,
    "raft": RaftChecker,
    "registers": RegisterChecker,
    "tags": TagChecker,
    "blobs": BlobChecker,
    "fullness": FullnessChecker,
    "lookups": LookupChecker,
    "jobs": JobChecker,
    "purges": PurgeChecker,
    "resources": ResourceChecker,
    "ephemeral": EphemeralChecker,
    "traffic": TrafficChecker,
    "hygiene": HygieneChecker,
    "progress": ProgressChecker,
}
