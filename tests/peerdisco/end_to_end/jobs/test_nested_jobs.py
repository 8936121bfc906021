"""Tasks that submit jobs and wait for them, on a node with one slot."""

import asyncio
from concurrent import futures

import pytest

import peerdisco
from peerdisco import Job
from tests.peerdisco.end_to_end.conftest import WAIT_S, client


def one(line, params):
    yield line, 1


def wait_by(way):
    if way == "map":
        return sum(peerdisco.map(wait_by, ["result"]))
    if way == "executor":
        with peerdisco.Executor() as pool:
            (done,), _ = futures.wait([pool.submit(abs, -1)])
            return done.result()
    job = Job("inner").run(input=["raw://a"], map=one)
    if way == "await":
        return dict(asyncio.run(asyncio.wait_for(job, WAIT_S)))["a"]
    return dict(getattr(job, way)())["a"]


@pytest.mark.slow
def test_every_way_to_wait_lends_the_slot(nodes):
    cluster = client(nodes("only", "--slots", "1"))
    results = peerdisco.map(wait_by, ["map", "executor", "await", "stream"], peer=cluster)
    results.job.wait(timeout=WAIT_S)
    assert [1, 1, 1, 1] == list(results)
    cluster.session.close()
