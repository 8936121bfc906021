"""The command line: what it prints, and what it says when a seed fails."""

import json
import os
import shlex
from importlib.metadata import entry_points

import pytest
from click.testing import CliRunner

from peerdisco_sim.campaign.campaign import file_run, swarm_run
from peerdisco_sim.cli import simulate
from peerdisco_sim.scenarios import SCRIPTS


def call(*arguments):
    return CliRunner().invoke(simulate, arguments)


def fail_if_odd(arena):
    arena.world.run_for(1.5)
    if arena.world.seed % 2:
        arena.fail("rule", f"broken with {arena.schedule.nodes} nodes", "n1")
    return 3


def crash(arena):
    raise ZeroDivisionError(f"{arena.world.seed} {arena.schedule.nodes}")


def test_run_prints_a_one_line_summary():
    result = call("run", "--seed", "5", "--nodes", "3")
    assert 0 == result.exit_code, result.output
    assert result.output.startswith("mapreduce, seed 5: 3 nodes, ")
    assert result.output.endswith(": passed\n")
    assert 1 == len(result.output.splitlines())


@pytest.mark.ci
def test_a_failure_prints_the_line_that_replays_it(monkeypatch):
    monkeypatch.setitem(SCRIPTS, "raft", fail_if_odd)
    result = call("run", "--scenario", "raft", "--seed", "2", "--seeds", "2")
    assert 1 == result.exit_code
    assert "replay: peerdisco simulate run --scenario raft --nodes 4 --seed 3" in result.output
    assert "t=1.500: rule on n1: broken with 4 nodes" in result.output
    assert result.output.endswith(": FAILED\n")


@pytest.mark.quick
def test_a_bug_of_the_scenario_is_a_failure_with_its_traceback(monkeypatch):
    monkeypatch.setitem(SCRIPTS, "raft", crash)
    result = call("run", "--scenario", "raft", "--seed", "4")
    assert 1 == result.exit_code
    assert "ZeroDivisionError: 4 4" in result.output


def test_json_ends_with_one_object(monkeypatch):
    monkeypatch.setitem(SCRIPTS, "raft", fail_if_odd)
    result = call("run", "--scenario", "raft", "--seeds", "4", "--json")
    found = json.loads(result.output.splitlines()[-1])
    expected = {"seeds": 4, "ops": 12, "violations": 2, "failed_seeds": [1, 3], "faults": 0}
    assert expected == {key: found[key] for key in expected}
    assert {"cluster_hours", "undecided", "cpu_s", "fault_kinds", "knobs", "digests"} <= set(found)


@pytest.mark.quick
def test_a_campaign_that_runs_nothing_fails(tmp_path):
    for arguments in (
        ["corpus", str(tmp_path)],
        ["soak", "--minutes", "0"],
        ["run", "--swarm", "--minutes", "0"],
    ):
        result = call(*arguments)
        assert 1 == result.exit_code, arguments
        assert "FAILED: no run has finished" in result.output


@pytest.mark.quick
@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["run", "--duration", "9"], "--duration has no effect without --swarm"),
        (["run", "--swarm", "--scenario", "echo"], "--scenario has no effect with --swarm"),
        (["run", "--swarm", "--duration", "nan"], "not a valid duration"),
        (["run", "--swarm", "--duration", "inf"], "not in the range"),
        (["run", "--swarm", "--keep", os.devnull], "cannot be made"),
        (
            ["shrink", "--seed", "1", "-o", "nowhere/x.json"],
            "'nowhere' is not a writable directory",
        ),
        (
            ["timeline", "--seed", "1", "-o", "nowhere/x.html"],
            "'nowhere' is not a writable directory",
        ),
    ],
)
def test_invalid_or_ineffective_options_are_rejected_before_running(arguments, complaint):
    result = call(*arguments)
    assert 2 == result.exit_code
    assert complaint in result.output


@pytest.mark.quick
def test_replay_command_keeps_all_digits_and_quotes_file_names(tmp_path):
    job = swarm_run(5, duration_s=7.1234567, nodes=3)
    assert job.replay.endswith("--duration 7.1234567 --nodes 3")
    (tmp_path / "a b.json").write_bytes(job.schedule.encode())
    assert shlex.split(file_run(tmp_path / "a b.json").replay)[-1].endswith("a b.json")


@pytest.mark.quick
def test_scenarios_are_listed():
    assert "echo" in call("scenarios").output


@pytest.mark.ci
def test_the_command_is_registered_for_peerdisco():
    (entry,) = entry_points(group="peerdisco.commands", name="simulate")
    assert entry.load() is simulate
