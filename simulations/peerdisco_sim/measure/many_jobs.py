"""Measures the throughput of many concurrent small jobs on three simulated nodes.

Other work on the machine hardly changes these figures, unlike those of real processes. Each
simulated machine has a core for its event loop, and tasks take no time.
"""

import msgspec

from peerdisco.node.assembly import Node
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.worker.service import Service
from peerdisco_sim.measure.big_job import JOB_S_MAX, Plan, follow, start_cluster
from peerdisco_sim.measure.meter import Meter
from peerdisco_sim.measure.small_job import NODES, small_pack
from peerdisco_sim.world.processes import WorkerCosts
from peerdisco_sim.world.world import World


class Throughput(msgspec.Struct, frozen=True):
    """The time and CPU that a batch of small jobs took.

    Attributes:
        makespan_s: From the submissions to the end of the last job.
        cpu_ms: CPU time of all event loops per job.
    """

    makespan_s: float
    cpu_ms: float


def measure(jobs: int, meter: Meter) -> Throughput:
    """Submit all jobs at once and wait for them. Raises AssertionError if a job fails."""
    with World(1) as world:
        free = WorkerCosts(frame_s=0.0, byte_s=0.0, jitter=0.0)
        cluster, ready = start_cluster(world, Plan(nodes=len(NODES), slots=2), Service, free)
        packs = {name: small_pack(name) for name in (f"small@1:{n}" for n in range(jobs))}
        meter.start(world)
        began = world.now
        nodes = [NODES[number % len(NODES)] for number in range(jobs)]
        clients = [
            cluster.node(node).spawn(_run(ready.nodes[node], name, pack))
            for node, (name, pack) in zip(nodes, packs.items(), strict=True)
        ]
        for client in clients:
            world.run_until_done(client, JOB_S_MAX)
        cpu_s = sum(meter.busy_s.values())
        return Throughput(round(world.now - began, 2), round(1000 * cpu_s / jobs, 1))


async def _run(node: Node, name: str, pack: bytes) -> None:
    await node.coordination.jobs.submit(pack)
    status = await follow(node, name)
    assert status.status is JobPhase.READY, status.error
