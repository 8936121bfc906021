"""Nodes and clients of 0.10.0 are refused, and a stopped cluster of 0.10.0 can be upgraded."""

import os
import subprocess
import sys
import time

import pytest

from peerdisco import DDFS, BadJob, Job, connect
from peerdisco.client.errors import Refused
from peerdisco.demo.nodes import join_token_of
from tests.released.nodes import ROOT, Node, environment, run_three

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

WAY_FORWARD = "Upgrade every node to 0.11.0 first, or stop all nodes and upgrade them together"
SUBMIT = """
import os, sys, time
from peerdisco import Job

def count(line, gate):
    while line == "held" and not os.path.exists(gate):
        time.sleep(0.05)
    yield "lines", 1

inputs = ["raw://free"] * 5 + ["raw://held"]
failing = Job("failed", sys.argv[1]).run(input=inputs, map=lambda line, _: [(line.index("f"), 1)])
failing.exception()
print(failing.name, Job("held", sys.argv[1]).run(input=inputs, map=count, params=sys.argv[2]).name)
"""
ENDLESS_QUERY = """
import sys, time
from peerdisco import from_items

from_items([{"n": 1}], peer=sys.argv[1]).map(lambda row: time.sleep(600)).collect()
"""


@pytest.fixture
def outdated(source_of):
    return source_of("0.10.0")


@pytest.fixture
def three(tmp_path):
    nodes = [Node(tmp_path, f"node-{number}", ("--slots", "2")) for number in (1, 2, 3)]
    yield nodes
    for node in nodes:
        node.stop()


def submit(source, node, gate):
    command = [sys.executable, "-c", SUBMIT, node.http, gate]
    variables = os.environ | environment(source)
    return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


@pytest.mark.ci
def test_a_rolling_upgrade_is_refused_and_a_joint_upgrade_loses_nothing(outdated, three, tmp_path):
    first, second, _ = three
    run_three(three, outdated)
    DDFS(first.http).tag("kept", [["raw://a"]])
    failed, held = submit(outdated, second, gate := tmp_path / "gate").stdout.split()

    first.run(ROOT)
    wait_until(lambda: WAY_FORWARD in first.log.read_text())
    assert first.process.wait(30) == 78
    DDFS(second.http).tag("kept", [["raw://b"]])

    for node in three:
        node.stop()
    for node in three:
        node.run(ROOT)
    for node in three:
        node.wait_ready(3)
    gate.touch()
    assert list(Job(held, first.http).result(timeout=90)) == [("lines", 1)] * 6
    assert sorted(DDFS(first.http).urls("kept")) == [["raw://a"], ["raw://b"]]
    with pytest.raises(BadJob, match=r"a release before 0\.11\.0\. Run it without resume"):
        Job("again", first.http).run(input=["raw://free"], map=lambda *_: (), resume=failed)
    assert not any("Traceback" in node.log.read_text() for node in three)


@pytest.mark.ci
def test_an_outdated_node_and_client_are_refused_until_they_are_upgraded(outdated, three, tmp_path):
    first, _, last = three
    run_three(three, ROOT)
    cluster = connect(first.http)
    refused = submit(outdated, first, tmp_path)
    assert "Upgrade peerdisco to 0.11.0 or later on the machine that submits" in refused.stderr
    assert not cluster.jobs().jobs

    last.run(outdated, join_token_of(first))
    wait_until(lambda: "until they are upgraded: node-3." in str(cluster.status().facts.notices))
    assert cluster.status().alive == 2
    job = Job("beside", cluster).run(input=["raw://a"] * 8, map=lambda line, _: [(line, 1)])
    assert list(job.result(timeout=90)) == [("a", 1)] * 8
    DDFS(cluster).tag("beside", [["raw://a"]])

    last.run(ROOT)
    last.wait_ready(3)
    wait_until(lambda: cluster.status().alive == 3)
    assert "upgraded" not in str(cluster.status().facts.notices)
    assert DDFS(last.http).urls("beside") == [["raw://a"]]


def test_a_new_node_leaves_an_outdated_cluster_as_it_was(outdated, three, tmp_path):
    old, new, _ = three
    old.run(outdated)
    old.wait_ready()
    new.run(ROOT, join_token_of(old))
    wait_until(lambda: WAY_FORWARD in new.log.read_text())
    wait_until(lambda: "state=LEFT" in old.log.read_text())
    assert submit(outdated, old, tmp_path).returncode == 0
    with pytest.raises(Refused, match="upgrade it"):
        Job("new", old.http).run(input=["raw://a"], map=lambda *_: ())
    new.run(outdated, join_token_of(old))
    new.wait_ready(2)


def test_a_job_that_names_a_removed_module_says_why_it_fails(source_of, three):
    pytest.importorskip("duckdb")
    node, *_ = three
    node.run(source_of("0.4.0"))
    node.wait_ready()
    command = [sys.executable, "-c", ENDLESS_QUERY, node.http]
    with subprocess.Popen(command, env=os.environ | environment(source_of("0.4.0"))) as client:
        wait_until(lambda: connect(node.http).jobs().jobs)
        client.kill()
    node.run(ROOT)
    node.wait_ready()
    (job,) = connect(node.http).jobs().jobs
    error = Job(job.name, node.http).exception(timeout=90)
    assert "packed by another release of peerdisco. Submit it again" in str(error)


def test_options_that_a_very_old_node_would_ignore_are_refused(source_of, three, tmp_path):
    node, *_ = three
    node.run(source_of("0.2.0"))
    node.wait_ready()
    submit(source_of("0.2.0"), node, tmp_path)
    cluster = connect(node.http)
    with pytest.raises(Refused, match="Upgrade the cluster first"):
        cluster.jobs(owner="somebody else")
    with pytest.raises(Refused, match="Upgrade the cluster first"):
        cluster.tokens.create(read_only=True)
