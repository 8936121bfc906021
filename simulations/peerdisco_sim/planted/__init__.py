"""Deliberate bugs that are injected into peerdisco to test whether the simulator finds them.

Each bug is a function that replaces one of peerdisco's methods with a plausible but wrong version,
and lists the rules that must report it. The function is called in a forked process that runs one
seed and exits. If a bug is not found within `search.SEEDS_MAX` seeds, the simulator's coverage is
too weak.
"""

from collections.abc import Mapping

from peerdisco_sim.planted import (
    archives,
    blobs,
    calls,
    health,
    items,
    jobs,
    notifications,
    overlap,
    raft,
    registers,
    reuse,
    schedules,
    sharing,
    versions,
    writes,
)
from peerdisco_sim.planted.bug import Bug

_MODULES = (
    *(blobs, registers, raft, jobs, items, calls, reuse, writes, versions),
    *(schedules, notifications, sharing, health, archives, overlap),
)

BUGS: Mapping[str, Bug] = {
    bug.name: bug
    for module in _MODULES
    for bug in vars(module).values()
    if isinstance(bug, Bug) and bug is not registers.canary
}

CANARY = registers.canary
