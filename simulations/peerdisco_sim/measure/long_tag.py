"""Measures how quickly a job starts when its input is a very long tag.

A thousand blobs exist, and the tag repeats them until it has the wanted length; a job reads every
entry.
"""

import msgspec

from peerdisco.node.assembly import Node
from peerdisco.node.coordination.state.status_messages import JobStatus
from peerdisco_common.urls import blob_url, tag_url
from peerdisco_sim.measure.big_job import JOB, JOB_S_MAX, Plan, pack_of, start_cluster
from peerdisco_sim.measure.meter import Callback, Meter
from peerdisco_sim.world.world import World

TAG = "long"
BLOBS = 1000
STATUS_WAIT_S = 0.2


class StartTimes(msgspec.Struct, frozen=True):
    """The time that a job took to start.

    Attributes:
        start_s: From the submission until its first task runs.
        listed_s: From the submission until all its inputs are known.
        terms: How many coordinators the job has had until then.
    """

    start_s: float
    listed_s: float
    terms: int
    slowest: list[Callback]


def measure(inputs: int, meter: Meter) -> StartTimes:
    """Submit one job on three nodes and watch it from a node other than its coordinator."""
    with World(1) as world:
        cluster, ready = start_cluster(
            world, Plan(nodes=3, slots=2, tasks=inputs, task_s=JOB_S_MAX)
        )
        world.run_until_done(cluster.node("n1").spawn(_fill(ready.nodes["n1"], inputs)), JOB_S_MAX)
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
            if status.inputs == inputs:
                times["listed"] = world.now - began
        return StartTimes(
            round(times["start"], 2), round(times["listed"], 2), status.term, meter.top
        )


async def _fill(node: Node, inputs: int) -> None:
    storage = node.storage
    blobs = [
        blob_url((await storage.blobs.put_bytes(b"%d" % number)).id) for number in range(BLOBS)
    ]
    for start in range(0, inputs, BLOBS):
        await storage.tags.append(TAG, [(url,) for url in blobs[: inputs - start]])
