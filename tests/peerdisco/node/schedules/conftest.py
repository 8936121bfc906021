"""A cluster whose scheduler reacts quickly, and a way to add a schedule to it."""

import urllib.request

import pytest

import peerdisco
from peerdisco.node.schedules import scheduler
from peerdisco_common.urls import SCHEDULE_TAG
from tests.peerdisco.end_to_end.conftest import wait_until

RARELY = "0 0 29 2 *"
ROUND_S = 0.2


@pytest.fixture
def cluster(nodes, monkeypatch):
    monkeypatch.setattr(scheduler, "ROUND_S", ROUND_S)
    monkeypatch.setattr(scheduler, "RUN_POLL_S", 0.05)
    monkeypatch.setattr(scheduler, "PAUSE_S_MIN", 0.02)
    cluster = peerdisco.connect(nodes[0].address)
    yield cluster
    for schedule in cluster.schedules.list():
        cluster.schedules.remove(schedule.name)
    wait_until(lambda: not any(peerdisco.DDFS(cluster).list(SCHEDULE_TAG)), "the cleanup")


@pytest.fixture
def add(cluster, tmp_path):
    def add(source="", *arguments, by=cluster, **options):
        program = tmp_path / "program.py"
        program.write_text(f"import os, sys, time, peerdisco\n{source}")
        return by.schedules.add("load", program, arguments, **{"cron": RARELY, **options})

    return add


def fetch(node, path):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{node.address}{path}") as response:
        return response.read().decode()
