"""The segments of failed jobs on the disk of a simulated node."""

import errno
import io
import os

from peerdisco.dataflow import read_records
from peerdisco.messages import Reuse, RunOptions
from peerdisco.node.output_cache.names import resume_tag
from peerdisco_common.urls import blob_id
from peerdisco_sim.run.schedule import Place
from peerdisco_sim.workloads.programs import add_up
from peerdisco_sim.world.machine import disk_of

SWEEP_S = 20.0


def once(text, params):
    yield text, 1


def failing(pairs, params):
    raise ValueError


def out_of_space(pairs, params):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_segments_stay_until_a_purge_a_drop_the_expiry_or_a_short_disk(scene):
    def run(job, reduce=failing, **more):
        functions, options = {"map": once, "reduce": reduce}, RunOptions(retries=0, backups=False)
        scene.submit(
            "a", job, functions=functions, texts=("x", "y"), options=options, partitions=1, **more
        )
        return scene.outcome(job)

    def kept_after(seconds):
        scene.world.run_for(seconds)
        return set(files.list("segments"))

    settings = {"coordination.garbage_interval_s": SWEEP_S}
    scene.start("a", place=Place(slots=0), settings=settings)
    scene.start("b", place=Place(stores=False), settings=settings)
    node, files = scene.node("a"), disk_of(scene.cluster.node("b")).files
    seconds = {"purged": 900, "dropped": 900, "expired": 100, "newer": 600, "older": 500, "none": 0}
    for job, resumable_s in seconds.items():
        assert "dead" == run(job, resumable_s=resumable_s)
    assert {"purged", "dropped", "expired", "older", "newer"} == kept_after(SWEEP_S)

    scene.do("a", node.coordination.jobs.purge("purged"))
    assert {"dropped", "expired", "older", "newer"} == kept_after(1.0)
    scene.do("a", node.entries.drop(resume_tag("dropped", 0)))
    for name in ("a", "b"):
        scene.cluster.node(name).wall_skew_s += 200.0
    assert {"older", "newer"} == kept_after(SWEEP_S + 1)

    files.foreign_bytes = files.free_bytes
    scene.until(lambda: "older" not in files.list("segments"))
    files.foreign_bytes = 0
    assert {"newer"} == kept_after(SWEEP_S)
    run("full", out_of_space)
    assert set() == kept_after(1.0)

    assert "ready" == run("resumed", add_up, reuse=Reuse(resumes="newer", resumed_stages=2))
    [(url,)] = scene.do("a", node.coordination.jobs.status("resumed")).results
    result = scene.do("a", node.storage.blobs.read(blob_id(url), limit_bytes=1000))
    assert {"x": 1, "y": 1} == dict(read_records(io.BytesIO(result)))
