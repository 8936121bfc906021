"""Measures how many sequential disk syncs a user waits for in a small job.

Every sync takes the same time, and other disk operations take none. The same job runs with fast and
with slow syncs; the difference in its duration, divided by the difference per sync, is the result.
Callbacks cost nothing here.
"""

from peerdisco.jobpack import PYTHON, build
from peerdisco.messages import JobSpec
from peerdisco.node.assembly import Node
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.worker.service import Service
from peerdisco_common.urls import RAW
from peerdisco_sim.measure.big_job import JOB_S_MAX, Plan, follow, start_cluster
from peerdisco_sim.run.daemon import ReadyNodes
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.processes import WorkerCosts
from peerdisco_sim.world.world import World

NODES = ("n1", "n2", "n3")
SYNC_S = (0.05, 0.15)
"""The fast and the slow sync time: far above network latency, and below an election timeout."""
FORK_S = 0.03
"""Several times what a real node takes to fork a task's process and run a trivial task."""
JOBS = 5
"""The number of jobs to average, since a job's name determines which nodes are involved."""


def measure() -> float:
    """Return how many sequential disk syncs a small job needs from submission to result."""
    with World(1) as world:
        free = WorkerCosts(start_s=FORK_S, frame_s=0.0, byte_s=0.0, jitter=0.0)
        cluster, ready = start_cluster(world, Plan(nodes=len(NODES), slots=2), Service, free)
        fast, slow = (_seconds(world, cluster, ready, sync_s) for sync_s in SYNC_S)
    return round((slow - fast) / (SYNC_S[1] - SYNC_S[0]), 1)


def _seconds(world: World, cluster: Cluster, ready: ReadyNodes, sync_s: float) -> float:
    """Return the mean duration of a small job when each disk sync takes `sync_s`."""

    def duration(operation: str, size: int = 0) -> float:
        del size
        return sync_s if operation.startswith("sync") else 0.0

    for name in NODES:
        disk_of(cluster.node(name)).duration = duration  # type: ignore[method-assign]
    total_s = 0.0
    for number in range(JOBS):
        world.run_for(5.0)  # the previous job is archived meanwhile
        began = world.now
        name = f"small@{round(1000 * sync_s)}:{number}"
        run_job(world, cluster.node("n1"), ready.nodes["n1"], name, small_pack(name))
        total_s += world.now - began
    return total_s / JOBS


def run_job(world: World, machine: SimNode, node: Node, name: str, pack: bytes) -> None:
    """Submit a job on a node, and run the world until the job has succeeded."""
    world.run_until_done(machine.spawn(node.coordination.jobs.submit(pack)), JOB_S_MAX)
    status = world.run_until_done(machine.spawn(follow(node, name)), JOB_S_MAX)
    assert status.status is JobPhase.READY, status.error


def small_pack(name: str) -> bytes:
    """Build a serialized job that counts a few words with two map tasks and one reduce task."""
    spec = JobSpec(
        name=name,
        owner="measured",
        stages=(StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_ALL)),
        inputs=((f"{RAW}one two",), (f"{RAW}two",)),
        partitions=0,
        python=PYTHON,
    )
    functions = {
        "map": lambda line, _params: [(word, 1) for word in line.split()],
        "reduce": lambda pairs, _params: [("words", sum(count for _, count in pairs))],
    }
    return build(spec, functions)
