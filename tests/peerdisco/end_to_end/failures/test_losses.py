"""What a cluster of three survives, and what a single node can still do."""

import random
import time
from collections import Counter
from collections.abc import Callable

import pytest

from peerdisco import DDFS, Job, Unavailable, result_iterator
from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.demo.nodes import DaemonProcess
from peerdisco.util import kvgroup
from tests.peerdisco.end_to_end.conftest import forked_daemons

Connect = Callable[[DaemonProcess], Cluster]
Until = Callable[..., None]
DATA = random.Random(1).randbytes(2 << 20)
LINES = [f"the line {number} of the text" for number in range(12)]
COUNTS = sorted(Counter(" ".join(LINES).split()).items())


def split_slowly(line, params):
    time.sleep(0.4)
    for word in line.split():
        yield word, 1


def count_words(pairs, params):
    for word, counts in kvgroup(sorted(pairs)):
        yield word, sum(counts)


def impatient(node):
    return Cluster(Session(parse_target(node.http), retry_timeout_s=3.0))


@pytest.fixture
def after_one_loss(tmp_path, connect_to, until):
    """Yield three nodes, the two that survive, and a job whose coordinator was just killed."""
    (tmp_path / "data").write_bytes(DATA)
    with forked_daemons(tmp_path / "nodes", 3, ("--slots", "2")) as nodes:
        cluster = connect_to(nodes[0])
        files = DDFS(cluster)
        files.push("kept:data", [tmp_path / "data"])
        for number in range(20):
            files.tag(f"kept:{number:02}", [f"raw://{number}"])

        job = Job("survives", cluster).run(
            input=[f"raw://{line}" for line in LINES], map=split_slowly, reduce=count_words
        )
        until(lambda: job.status().stages[0].done >= 1, "the first maps are done")
        # The node that accepted the job normally coordinates it, so the client must move too.
        coordinator = job.status().coordinator
        (killed,) = (node for node in nodes if node.name == coordinator)
        killed.kill()
        yield nodes, [node for node in nodes if node is not killed], job


@pytest.mark.quick
def test_a_cluster_survives_one_loss(after_one_loss, tmp_path, connect_to):
    _, survivors, job = after_one_loss
    assert COUNTS == sorted(result_iterator(job.wait(timeout=60)))
    assert job.status().coordinator in [node.name for node in survivors]

    for node in survivors:
        other = DDFS(connect_to(node))
        assert [DATA] == [file.read() for file in other.pull("kept:data")]
        assert [["raw://7"]] == other.urls("kept:07")
        assert 21 == len(list(other.list("kept:")))

    two = DDFS(connect_to(survivors[0]))
    (tmp_path / "more").write_bytes(DATA[::-1])
    blob = connect_to(survivors[0]).put_blob(DATA[::-1])
    assert 2 == blob.copies
    two.push("kept:more", [tmp_path / "more"])
    again = Job("again", connect_to(survivors[1])).run(input=["raw://x"], map=split_slowly)
    assert [("x", 1)] == list(result_iterator(again.wait(timeout=60)))


@pytest.mark.ci
def test_reads_survive_two_losses(after_one_loss, connect_to, until):
    nodes, survivors, job = after_one_loss
    job.wait(timeout=60)
    blob = connect_to(survivors[0]).put_blob(DATA[::-1])

    survivors[0].kill()
    last = impatient(survivors[1])
    with pytest.raises(Unavailable, match="cannot reach enough replicas of tag 'kept:data'"):
        DDFS(last).tag("kept:data", ["raw://late"])
    url = f"blob:{blob.id}"
    with last.open_blob(url.removeprefix("blob:")) as file:
        assert DATA[::-1] == file.read()
    last.session.close()
    until(lambda: 2 == connect_to(survivors[1]).status().dead, "the last node knows of the loss")
    verdict = connect_to(survivors[1]).status().verdict
    assert "1 node alive" in verdict.headline or "1 of 3" in verdict.headline

    for node in nodes[:2]:
        node.start()
    for node in nodes:
        node.wait_ready(members=3)
    back = DDFS(connect_to(nodes[0]))
    until(lambda: [["raw://3"]] == back.urls("kept:03"), "tags can be read again")
    back.tag("kept:03", ["raw://new"])
    assert [["raw://new"], ["raw://3"]] == DDFS(connect_to(nodes[2])).urls("kept:03")
    assert COUNTS == sorted(result_iterator(Job(job.name, connect_to(nodes[0])).wait(timeout=30)))
