"""Batches of small blobs are stored on any link on which single blobs are."""

import pytest

from peerdisco.node.api.storage import batches
from peerdisco.node.peers import calls
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.swarm import with_slow_links


@pytest.mark.ci("10")
@pytest.mark.parametrize("megabits", [2, 5, 10])
def test_uploads_finish(megabits):
    assert not execute(with_slow_links(1, megabits=megabits)).failures


@pytest.mark.parametrize("params", [{"nodes": 5}, {"files": 100, "size": 10_000}], ids=str)
def test_uploads_finish_with_more_nodes_or_files(params):
    assert not execute(with_slow_links(1, megabits=5, **params)).failures


def test_a_call_does_not_time_out_behind_earlier_calls(monkeypatch):
    monkeypatch.setattr(batches, "_pace", lambda contents: [contents])
    assert not execute(with_slow_links(1, megabits=10)).failures


def test_the_rule_notices_timeouts_that_count_the_queue(monkeypatch):
    monkeypatch.setattr(batches, "_pace", lambda contents: [contents])
    monkeypatch.setattr(calls, "SLOW_S", float("inf"))
    failures = execute(with_slow_links(1, megabits=10)).failures
    assert failures[0].name.startswith("B11")
