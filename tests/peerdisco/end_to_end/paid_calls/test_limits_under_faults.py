"""A real nginx counts a job's calls while nodes are killed, stopped and cut off."""

import os
import signal
import sys
import time
import urllib.request
from collections import defaultdict
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import pairwise

import cloudpickle
import pytest

import peerdisco
from peerdisco_sim.real.abilities import Abilities, find_abilities
from peerdisco_sim.real.cluster import open_cluster
from peerdisco_sim.real.namespaces import run_inside
from tests.provider import NGINX, most_within, nginx, provider

cloudpickle.register_pickle_by_value(sys.modules[__name__])
pytestmark = [pytest.mark.slow, pytest.mark.skipif(NGINX is None, reason="needs nginx")]

RATE, CALL_S = 40, 0.2
AWAY_S = 4
TEXTS, CAP = 1500, 1400  # the cap must outlast the faults, which a busy machine prolongs


def fetch(url, text):
    with urllib.request.urlopen(f"{url}/{text}?s={CALL_S}") as response:
        return response.read().decode()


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


@contextmanager
def cut_off(node, others):
    """A packet filter parts it from the other nodes; it still reaches the server."""
    node.host.block([one.host.address for one in others])
    for one in others:
        one.host.block([node.host.address])
    yield
    for one in (node, *others):
        one.host.heal()


@pytest.mark.timeout(300)
@pytest.mark.needs_extra("ip", "nft")
def test_rate_and_call_limits_hold_under_faults(tmp_path, until):
    if why := find_abilities().no_network:
        pytest.skip(f"this machine makes no network namespaces: {why}")
    with open_cluster(Abilities("", "no power is cut")) as nodes:
        calls, faults = run_inside(nodes.client_host, partial(play, nodes, tmp_path, until))

    assert {status for _, _, status, _ in calls} <= {200, 499}  # 499: the caller has died
    assert most_within([start for start, *_ in calls], 1.0) <= 2 * RATE
    ends = defaultdict(list)
    for _, end, _, text in calls:
        ends[text].append(end)
    for repeated, _ in (pair for some in ends.values() for pair in pairwise(some)):
        assert any(at - 2 < repeated < at + AWAY_S + 1 for at in faults), (repeated, faults)


def play(nodes, tmp_path, until):
    """Return what nginx has logged, and when the faults began."""
    texts, faults = [f"t{number}" for number in range(TEXTS)], []
    options = {"concurrency": 30, "rate": f"{RATE}/s", "remember": "kept"}
    nodes.start(3)
    nodes.wait_settled()
    cluster = nodes.rest()
    with (
        provider() as server,
        nginx(tmp_path / "nginx", server.url, RATE, nodes.client_host.address) as (url, logged),
        closing(cluster.session),
    ):
        results = peerdisco.map(partial(fetch, url), texts, max_calls=CAP, peer=cluster, **options)

        def next_fault():
            """Once calls go on, return the coordinator's node and the others."""
            count = len(server.calls)
            until(lambda: len(server.calls) > count + 80, "calls go on")
            name = results.job.status().coordinator
            faults.append(time.time())
            return sorted(nodes.daemons.values(), key=lambda node: node.name != name)

        leader, *others = next_fault()
        with cut_off(leader, others):
            time.sleep(AWAY_S)
        leader, worker, other = next_fault()
        with cut_off(worker, [leader, other]):
            time.sleep(AWAY_S)
        _, *others = next_fault()
        with stopped([process for node in others for process in node.host.processes()]):
            time.sleep(AWAY_S - 1)
            calls = len(server.calls)
            time.sleep(1)
            assert len(server.calls) == calls, "it calls without its cluster"
        with stopped(next_fault()[0].host.processes()):
            time.sleep(AWAY_S)
        next_fault()[0].kill()
        assert f"reached max_calls={CAP:,}" in str(results.job.exception())
        assert CAP - 200 < len(logged()) <= CAP

        again = peerdisco.map(partial(fetch, url), texts, peer=cluster, **options)
        assert [one.upper() for one in texts] == list(again)
        return logged(), faults


def test_a_job_without_a_rate_adapts_to_the_servers_rate_limit(tmp_path, cluster):
    texts = [f"t{number}" for number in range(400)]
    with provider() as server, nginx(tmp_path / "nginx", server.url, RATE) as (url, logged):
        results = peerdisco.map(partial(fetch, url), texts, concurrency=100, peer=cluster)
        assert [one.upper() for one in texts] == list(results)
        assert len(texts) == len(server.calls) < len(logged()) < 3 * len(texts)
