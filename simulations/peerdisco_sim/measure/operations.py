"""Counts the operations that a small job and a single task cause on three nodes.

The counts express fixed costs in a form that does not depend on the machine. They include the
background work of idle nodes, and the counters that busy nodes save once per second.
"""

import posixpath
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from peerdisco.jobpack import PYTHON, build
from peerdisco.messages import JobSpec
from peerdisco.node.peers.calls import Calls, OwnCalls
from peerdisco.node.peers.links import Links
from peerdisco.node.peers.service import Peers
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.worker.service import Service
from peerdisco_common.urls import RAW
from peerdisco_election import Group
from peerdisco_sim.measure.big_job import Plan, start_cluster
from peerdisco_sim.measure.small_job import NODES, run_job, small_pack
from peerdisco_sim.world.disk import SimDisk
from peerdisco_sim.world.filesystem import FileSystem
from peerdisco_sim.world.processes import SimProcesses, WorkerCosts
from peerdisco_sim.world.store import StoreFile
from peerdisco_sim.world.world import World

JOBS = 10
TASKS = 1000
TASK_S = 0.001
QUIET_S = 0.5
"""The seconds to wait after a job ends, so that it is archived and its files are removed."""

Counts = dict[str, float]


def of_small_job() -> Counts:
    """Return the mean operation counts of a job with two maps and a reduce, with cleanup."""
    names = [f"small@{number}" for number in range(JOBS)]
    counts = _count({name: small_pack(name) for name in names})
    return {kind: round(count / JOBS, 1) for kind, count in counts.items()}


def of_task() -> Counts:
    """Return the mean operation counts per task, for a job with many tasks that do nothing."""
    stages = (StageSpec("map", Grouping.SPLIT),)
    spec = JobSpec("tasks@0", "measured", stages, ((f"{RAW}x",),) * TASKS, 0, PYTHON)
    counts = _count({spec.name: build(spec, {"map": lambda _entry, _params: ()})})
    return {kind: round(count / TASKS, 3) for kind, count in counts.items()}


def _count(packs: dict[str, bytes]) -> Counter[str]:
    """Run the jobs one after the other, and return the total count of each kind of operation."""
    with World(1) as world:
        costs = WorkerCosts(start_s=0.0, frame_s=TASK_S, byte_s=0.0, jitter=0.0)
        cluster, ready = start_cluster(world, Plan(nodes=len(NODES), slots=2), Service, costs)
        machine = cluster.node(NODES[0])
        node = ready.nodes[NODES[0]]
        with _counting() as counts:
            for name, pack in packs.items():
                run_job(world, machine, node, name, pack)
                world.run_for(QUIET_S)
    return counts


@contextmanager
def _counting() -> Iterator[Counter[str]]:
    """Count operations, such as messages and disk syncs, during the `with` block.

    Each kind of operation is counted through the calls of certain methods.
    """
    counts = Counter[str]()
    folders: set[tuple[FileSystem, str]] = set()

    def new_folders(files: FileSystem, path: str) -> int:
        known = len(folders)
        while posixpath.dirname(path := posixpath.dirname(path)):  # those at the top are old
            folders.add((files, path))
        return len(folders) - known

    kinds: dict[str, list[tuple[type, str, Any]]] = {
        "messages": [(Calls, "call", _two), (Peers, "_post", _two), (Links, "send", _one)],
        "own_calls": [(OwnCalls, "call", _one)],
        "raft_entries": [(Group, "propose", _one)],
        "hand_overs": [(SimDisk, "call", _one), (StoreFile, "begin", _one)],
        "syncs": [(SimDisk, "duration", lambda _, step, *__: step.startswith("sync"))],
        "files": [(FileSystem, "create", _one)],
        "folders": [(FileSystem, "create", new_folders)],
        "processes": [(SimProcesses, "start_worker", _one)],
    }

    def counted(kind: str, method: Callable[..., Any], weight: Callable[..., int]) -> Any:
        def call(*arguments: Any, **keywords: Any) -> Any:
            counts[kind] += weight(*arguments)
            return method(*arguments, **keywords)

        return call

    with ExitStack() as patches:
        for kind, methods in kinds.items():
            counts[kind] = 0
            for owner, name, weight in methods:
                method = counted(kind, getattr(owner, name), weight)
                patches.enter_context(patch.object(owner, name, method))
        yield counts


def _one(*_: object) -> int:
    return 1


def _two(*_: object) -> int:
    """Count a call as two messages: the request and its response."""
    return 2
