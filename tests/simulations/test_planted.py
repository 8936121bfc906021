"""The simulator finds what is planted: one bug here, all of them in the release check."""

import json
import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from peerdisco_sim.campaign.execute import check, execute
from peerdisco_sim.planted import BUGS, CANARY
from peerdisco_sim.planted.command import canary, planted
from peerdisco_sim.planted.search import LIKELY_SEEDS, SEEDS_MAX
from peerdisco_sim.run.schedule import Schedule, WorkloadSpec

pytestmark = pytest.mark.ci

ASKED_FOR = (
    "missing-sync",
    "missing-directory-sync",
    "figure-8",
    "stale-read",
    "no-fencing",
    "double-output",
    "lost-append",
    "early-acknowledgement",
    "live-blob-collected",
    "marks-ignored",
    "archive-ignored",
    "versions-unmarked",
    "resurrection",
    "revenant",
    "restored-voter",
    "no-deduplication",
    "retry-storm",
    "lonely-candidate",
    "ready-before-stored",
    "early-kill",
    "greedy-purge",
    "shallow-purge",
    "summed-gpus",
    "missed-times-skipped",
    "change-during-run-lost",
    "successor-runs-again",
    "purge-forgets-append",
    "undo-keeps-rows",
    "removed-before-delivery",
    "cursors-kept-in-memory",
    "two-promised-early",
    "index-trusted",
    "purged-blob-lacks-copies",
    "moments-given-twice",
    "spent-calls-forgotten",
    "results-stored-at-the-end",
    "unlimited-extra-slots",
    "hidden-extra-tasks",
    "extra-tasks-repay-each-other",
    "read-only-disk-taken-for-full",
    "full-disk-taken-for-broken",
    "only-open-connections-probed",
    "blocked-node-blames-its-peers",
    "blocked-node-believed",
    "unfenced-archive",
    "second-archive-collected",
)


def test_all_required_bugs_are_planted():
    assert set(ASKED_FOR) <= set(BUGS)
    assert set(LIKELY_SEEDS) <= set(BUGS)
    assert SEEDS_MAX <= 300


def test_every_bug_can_be_planted_and_has_a_valid_schedule():
    program = "from peerdisco_sim.planted import *; [b.plant() for b in (*BUGS.values(), CANARY)]"
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    answer = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True
    )
    assert 0 == answer.returncode, answer.stderr
    for bug in (*BUGS.values(), CANARY):
        assert bug.expected
        for seed in (1, 2):
            check(bug.schedule(seed))
            assert bug.schedule(seed) == bug.schedule(seed)


@pytest.mark.quick
def test_only_expected_rules_count_as_found():
    bug = BUGS["no-fencing"]
    assert bug.is_found_by(["N1 logged an error", "F1 not assigned"])
    assert not bug.is_found_by(["N1 logged an error"])
    assert not bug.is_found_by([])


@pytest.mark.quick
def test_canary_bug_is_detected(monkeypatch):
    monkeypatch.setattr("peerdisco_sim.planted.command.CANARY_SEEDS", 1)
    result = CliRunner().invoke(canary, ["--json"])
    assert 0 == result.exit_code, result.output
    assert result.output.count("fails, as it must") == 1
    found = json.loads(result.output.splitlines()[-1])
    assert (1, []) == (found["seeds"], found["lived"])
    assert all(CANARY.is_found_by([rule]) for rule in found["rules"].values())


def test_a_bug_is_found_within_a_few_seeds():
    options = ["--only", "early-acknowledgement", "--seeds", "12", "--jobs", "1", "--json"]
    result = CliRunner().invoke(planted, options)
    assert 0 == result.exit_code, result.output
    found = json.loads(result.output.splitlines()[-1])
    assert 1 == found["planted"] == found["planted_found"]
    assert found["max_seeds_to_find"] <= 12
    assert ["early-acknowledgement"] == list(found["rules"])
    assert [] == found["missed"]


def test_small_queries_neither_overload_a_node_nor_starve_its_batch_job():
    outcome = execute(BUGS["extra-tasks-repay-each-other"].schedule(1))
    assert not outcome.failures
    assert outcome.marks["job.extra"]


def test_statements_receive_granted_and_extra_slots_and_displace_each_other():
    workloads = (WorkloadSpec("statements", {"clients_per_node": 6}),)
    outcome = execute(Schedule(seed=1, nodes=1, duration_s=120.0, workloads=workloads))
    assert not outcome.failures
    assert all(outcome.marks.get(f"job.{mark}") for mark in ("granted", "extra", "displaced"))
