"""`peerdisco nodes`: list, pause and resume."""

import json
import math

import pytest
from click.testing import CliRunner

from peerdisco import __version__
from peerdisco.cli.cluster import version
from peerdisco.cli.output import Printer
from peerdisco.node.status.facts import NodeUse
from tests.whole_node import two_nodes

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def whole_node():
    """One of two nodes."""
    with two_nodes({}) as (first, _):
        yield first


def pauses(run):
    return {node["name"]: node["paused"] for node in json.loads(run("nodes", "--json").output)}


def test_any_node_pauses_and_resumes_another(run_there, whole_node):
    before = pauses(run_there)
    other = next(name for name in before if name != whole_node.node.config.name)
    assert {""} == set(before.values())
    done = run_there("nodes", "pause", other, "--reason", "new disk")
    assert (0, f"{other} gets no new tasks; slots still busy: 0\n") == (done.exit_code, done.output)
    assert {**before, other: "new disk"} == pauses(run_there)
    assert f"{other} (new disk)" in run_there("status").output
    assert "alive, paused" in run_there("nodes").output
    assert 0 == run_there("nodes", "--peer", whole_node.address, "resume", other).exit_code
    assert before == pauses(run_there)


def test_pause_prints_the_current_number_of_busy_slots(run_there, whole_node, monkeypatch):
    loads = whole_node.node.loads
    before = pauses(run_there)
    other = next(name for name in before if name != whole_node.node.config.name)
    for node, answer in list(loads._reports.items()):  # as when somebody looked, long ago
        loads._reports[node] = answer._replace(use=NodeUse(slots_busy=7))
    monkeypatch.setattr(loads, "_polled_at", -math.inf)
    assert run_there("nodes", "pause", other).output.endswith("; slots still busy: 0\n")
    run_there("nodes", "resume", other)


def test_a_node_that_does_not_exist_is_named(run_there):
    failed = run_there("nodes", "pause", "nobody")
    assert (1, "node 'nobody' does not exist" in failed.output) == (failed.exit_code, True)


def test_both_node_tables_on_a_terminal_show_node_ids(run_there, monkeypatch):
    ids = [node["id"] for node in json.loads(run_there("nodes", "--json").output)]
    monkeypatch.setattr(Printer, "__init__", lambda self, json: vars(self).update(json=0, fancy=1))
    shown = run_there("nodes").output
    assert [2, 2] == [shown.count(one[:7]) for one in ids]


def test_all_nodes_name_the_build_that_the_command_prints(run_there, monkeypatch):
    build = json.loads(CliRunner().invoke(version, ["--json"]).output)["build"]
    assert f"peerdisco {__version__} (build {build})" in CliRunner().invoke(version).output
    assert 2 * [build] == [one["build"] for one in json.loads(run_there("nodes", "--json").output)]
    monkeypatch.setattr(Printer, "__init__", lambda self, json: vars(self).update(json=0, fancy=1))
    assert f"Version {__version__} (build {build}): all nodes" in run_there("nodes").output
