"""A task that needs more memory than any node has."""

import re

import pytest

from peerdisco import Job
from peerdisco.client import JobError


def map(line, params):  # noqa: A001 - Disco's name
    if line == "large":
        raise MemoryError
    yield line, 1


def test_the_job_fails_after_three_nodes_and_says_what_to_do(cluster):
    job = Job("greedy", cluster).run(input=["raw://small", "raw://large"], map=map)
    with pytest.raises(JobError) as caught:
        job.wait(timeout=60)
    said = re.search(r"map:1 ran out of memory 3 times, on (.*?)\. ", str(caught.value))
    assert said is not None, str(caught.value)
    assert ["node-1", "node-2", "node-3"] == sorted(said[1].split(", "))
    assert "--slots" in str(caught.value)
    assert caught.value.error is not None
    assert ("map", 1) == (caught.value.error.stage, caught.value.error.task)
