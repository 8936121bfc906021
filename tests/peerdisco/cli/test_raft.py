"""`peerdisco raft`: its output, and the question before a recovery."""

import json
from collections.abc import Callable

import pytest
from click.testing import Result

from tests.election.nodes import Words

pytestmark = pytest.mark.ci

Run = Callable[..., Result]
NAME = "test/count"


@pytest.fixture(autouse=True)
def group(whole_node):
    """A group of three voters, two of which never start."""
    groups, me = whole_node.node.groups, whole_node.node.identity.node_id
    whole_node.do(groups.create, NAME, [me, "b" * 32, "c" * 32], Words(), campaign=True)
    yield
    whole_node.do(groups.dissolve, NAME)


def test_groups_are_listed_as_lines_and_as_json(run_there):
    """One line each, with tabs if the output is not a terminal."""
    layout, count = run_there("raft", "list").output.splitlines()
    assert "layout\tled\tnode-a\t1\tnode-a" == layout
    *shown, voters = count.split("\t")
    assert [NAME, "no majority", "", "1"] == shown
    assert ["bbbbbbbb", "cccccccc", "node-a"] == sorted(voters.split())
    listed = json.loads(run_there("raft", "list", "--json").output)
    assert ["layout", NAME] == [group["name"] for group in listed]


def test_a_group_is_shown_with_members_and_last_election(run_there):
    """Unknown numbers are shown as question marks."""
    output = run_there("raft", "show", "layout").output
    assert "layout: led by node-a, term 1" in output
    assert "node-a was a candidate in term 1 " in output
    assert " s ago (created)" in output
    output = run_there("raft", "show", NAME).output
    assert "no majority" in output
    assert "bbbbbbbb\tvoter\tsilent\t?\t?\t?\t?\t?\t?\t" in output
    assert 3 == len(json.loads(run_there("raft", "show", NAME, "--json").output)["members"])
    assert run_there("raft", "show", "unheard-of").exit_code == 1


def test_a_recovery_says_what_may_be_lost_and_asks(run_there):
    """The default answer is no."""
    refused = run_there("raft", "recover", NAME, "--keep", "node-a", input="\n")
    assert refused.exit_code == 1
    assert "loses any later entries that only bbbbbbbb, cccccccc had" in refused.output
    assert 0 == _era(run_there)
    done = run_there("raft", "recover", NAME, "--keep", "node-a", input="y\n")
    assert done.exit_code == 0
    assert "node-a is now the only member" in done.output
    again = run_there("raft", "recover", NAME, "--keep", "node-a", "--yes")
    assert again.exit_code == 1
    assert "needs no recovery" in again.output


def test_recover_with_yes_does_not_ask_for_confirmation(run_there):
    """For scripts."""
    output = run_there("raft", "recover", NAME, "--keep", "node-a", "--yes", "--json").output
    assert json.loads(output)["done"]
    assert 1 == _era(run_there)


def _era(run):
    era: int = json.loads(run("raft", "show", NAME, "--json").output)["era"]
    return era
