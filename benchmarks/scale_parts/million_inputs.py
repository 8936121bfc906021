"""Measures how soon a job starts whose input tag lists a million blobs, on simulated machines.

A thousand blobs exist, and the tag repeats them until it has the wanted length; a job reads every
entry.
"""

from peerdisco.node.assembly import Node
from peerdisco.node.coordination.state.status_messages import JobStatus
from peerdisco_common.urls import blob_url, tag_url
from peerdisco_sim.measure.big_job import JOB, JOB_S_MAX, Plan, pack_of, start_cluster
from peerdisco_sim.measure.meter import Meter
from peerdisco_sim.world.world import World

INPUTS = 1_000_000
TAG = "long"
BLOBS = 1000
STATUS_WAIT_S = 0.2


def measure() -> dict[str, object]:
    """Submit one job on three nodes, and watch it from a node other than its coordinator.

    Each callback is charged the real CPU time that it uses.
    """
    meter = Meter()
    with World(1) as world:
        cluster, ready = start_cluster(
            world, Plan(nodes=3, slots=2, tasks=INPUTS, task_s=JOB_S_MAX)
        )
        world.run_until_done(cluster.node("n1").spawn(_fill(ready.nodes["n1"])), JOB_S_MAX)
        meter.start(world)
        began = world.now
        submission = ready.nodes["n1"].coordination.jobs.submit(pack_of([tag_url(TAG)]))
        world.run_until_done(cluster.node("n1").spawn(submission), JOB_S_MAX)
        times: dict[str, float] = {}
        version = -1
        while "listed" not in times:
            waiting = ready.nodes["n2"].coordination.jobs.wait(
                JOB, since=version, timeout_s=STATUS_WAIT_S
            )
            status: JobStatus = world.run_until_done(cluster.node("n2").spawn(waiting), JOB_S_MAX)
            assert status.error is None, status.error
            version = status.version
            if status.running:
                times.setdefault("start", world.now - began)
            if status.inputs == INPUTS:
                times["listed"] = world.now - began
    for callback in meter.top:
        print(f"{1000 * callback.cost_s:8.1f} ms  {callback.node:5} {callback.name}", flush=True)
    return {
        "inputs_million_start_s": round(times["start"], 2),
        "inputs_million_listed_s": round(times["listed"], 2),
        "inputs_million_terms": status.term,
    }


async def _fill(node: Node) -> None:
    storage = node.storage
    blobs = [
        blob_url((await storage.blobs.put_bytes(b"%d" % number)).id) for number in range(BLOBS)
    ]
    for start in range(0, INPUTS, BLOBS):
        await storage.tags.append(TAG, [(url,) for url in blobs[: INPUTS - start]])
