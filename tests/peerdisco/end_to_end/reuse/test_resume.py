"""A failed job is resumed on real daemons."""

import pytest

from peerdisco import Job, JobError
from peerdisco.functions import sum_reduce


def inverse(entry, params):
    yield "sum", 12 // int(entry)


def test_finished_tasks_outlast_the_group_and_a_restart(nodes, connect_to, until):
    node = nodes("ada", "--slots", "1", "--set", "coordination.garbage_interval_s=0.05")
    options = {"input": [f"raw://{n}" for n in (2, 3, 4, 0)], "reduce": sum_reduce}
    first = Job("inverse", connect_to(node)).run(map=inverse, **options)
    with pytest.raises(JobError):
        first.wait()
    until(lambda: not any(nodes.root.glob("**/spool/inverse*")), "the spool is deleted")
    node.kill()
    node.start()
    node.wait_ready()
    job = Job("inverse", connect_to(node)).run(map=lambda *_: [], resume=first, **options)
    assert list(job.result()) == [("sum", 6 + 4 + 3)]
    for ended in (first, job):
        Job(ended.name, job.cluster).purge()
    until(lambda: not any(nodes.root.glob("**/segments/inverse*")), "the segments are deleted")
