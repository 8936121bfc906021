"""Bugs that are planted in the product on purpose, to test whether the simulator finds them.

Each is a function that replaces a method of the product by a plausible wrong one, with the rules
that must report it. It is called in a forked process that runs one seed and ends. A simulator that
does not find them within `search.SEEDS_MAX` seeds tests too little.
"""

from __future__ import annotations

from collections.abc import Mapping

from peerdisco_sim.planted import (
    blobs,
    calls,
    items,
    jobs,
    notifications,
    raft,
    registers,
    reuse,
    schedules,
    versions,
    writes,
)
from peerdisco_sim.planted.bug import Bug

_MODULES = (
    *(blobs, registers, raft, jobs, items, calls, reuse, writes, versions),
    *(schedules, notifications),
)

BUGS: Mapping[str, Bug] = {
    bug.name: bug
    for module in _MODULES
    for bug in vars(module).values()
    if isinstance(bug, Bug) and bug is not registers.canary
}

CANARY = registers.canary
