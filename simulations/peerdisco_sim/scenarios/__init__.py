"""The scenarios that `peerdisco simulate run --scenario` knows: one schedule file each.

A schedule with a `script` is run by a function here instead of by its workloads and faults: it
starts the nodes itself, which may run only a part of the daemon, and reports with `world.fail`.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.schedule import Schedule, read_schedule
from peerdisco_sim.scenarios import raft, rebuild, swim

SCRIPTS: Mapping[str, Callable[[Arena], int]] = {
    "raft": raft.run,
    "rebuild": rebuild.run,
    "swim": swim.run,
}
"""The script functions by name. Each returns the number of operations that it has checked."""

SCENARIOS: Mapping[str, Schedule] = {
    path.stem: read_schedule(path) for path in sorted(Path(__file__).parent.glob("*.json"))
}
