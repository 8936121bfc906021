"""A real nginx counts a job's calls while nodes are killed, stopped and cut off."""

import os
import signal
import sys
import time
import urllib.request
from collections import defaultdict
from contextlib import contextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

import cloudpickle
import pytest

import peerdisco
from tests.peerdisco.end_to_end.conftest import forked_daemons
from tests.provider import NGINX, most_within, nginx, provider

cloudpickle.register_pickle_by_value(sys.modules[__name__])
pytestmark = [pytest.mark.slow, pytest.mark.skipif(NGINX is None, reason="needs nginx")]

RATE, CALL_S = 40, 0.2
AWAY_S = 4


def fetch(url, text):
    with urllib.request.urlopen(f"{url}/{text}?s={CALL_S}") as response:
        return response.read().decode()


def tree(process):
    """A process and its descendants."""
    yield process
    with suppress(OSError):
        for children in list(Path(f"/proc/{process}/task").glob("*/children")):
            for child in children.read_text().split():
                yield from tree(int(child))


@contextmanager
def stopped(processes):
    def send(number):
        for process in processes:
            with suppress(ProcessLookupError):
                os.kill(process, number)

    send(signal.SIGSTOP)
    try:
        yield
    finally:
        send(signal.SIGCONT)


@pytest.mark.timeout(300)
def test_the_rate_the_cap_and_the_bill_hold(tmp_path, connect_to, until):
    texts = [f"t{number}" for number in range(1000)]
    with (
        provider() as server,
        nginx(tmp_path / "nginx", server.url, RATE) as (url, logged),
        forked_daemons(tmp_path, 3, ("--slots", "2")) as nodes,
    ):
        options = {"concurrency": 30, "rate": f"{RATE}/s", "remember": "kept"}
        cluster, faults = connect_to(nodes[0]), []
        results = peerdisco.map(partial(fetch, url), texts, max_calls=700, peer=cluster, **options)

        def next_fault():
            """Once calls go on, return the coordinator's node and the others."""
            count = len(server.calls)
            until(lambda: len(server.calls) > count + 80, "calls go on")
            name = results.job.status().coordinator
            faults.append(time.time())
            return sorted(nodes, key=lambda node: node.name != name)

        leader, *others = next_fault()
        with stopped([process for node in others for process in tree(node.pid)]):  # it is cut off
            time.sleep(AWAY_S)
            assert time.monotonic() - server.calls[-1][0] > 1, "it calls without its cluster"
        with stopped([next_fault()[1].pid]):  # its tasks are cut off
            time.sleep(AWAY_S)
        with stopped(list(tree(next_fault()[0].pid))):
            time.sleep(AWAY_S)
        leader, other, _ = next_fault()
        leader.kill()
        error = peerdisco.Job(results.name, connect_to(other)).exception()
        assert "reached max_calls=700" in str(error)
        assert 500 < len(logged()) <= 700

        again = peerdisco.map(partial(fetch, url), texts, peer=connect_to(other), **options)
        assert [one.upper() for one in texts] == list(again)
        calls = logged()

    assert {status for _, _, status, _ in calls} <= {200, 499}  # 499: the caller has died
    assert most_within([start for start, *_ in calls], 1.0) <= 2 * RATE
    ends = defaultdict(list)
    for _, end, _, text in calls:
        ends[text].append(end)
    for repeated, _ in (pair for some in ends.values() for pair in pairwise(some)):
        assert any(at - 2 < repeated < at + AWAY_S + 1 for at in faults), (repeated, faults)


def test_a_job_without_a_rate_finds_that_of_the_server(tmp_path, cluster):
    texts = [f"t{number}" for number in range(400)]
    with provider() as server, nginx(tmp_path / "nginx", server.url, RATE) as (url, logged):
        results = peerdisco.map(partial(fetch, url), texts, concurrency=100, peer=cluster)
        assert [one.upper() for one in texts] == list(results)
        assert len(texts) == len(server.calls) < len(logged()) < 3 * len(texts)
