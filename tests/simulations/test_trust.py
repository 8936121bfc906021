"""Losing a machine when the cluster says that one may be lost."""

import pytest
from msgspec.structs import replace

from peerdisco.node.api.cluster import cluster
from peerdisco_common.rest.messages import Lack
from peerdisco_sim.campaign.execute import RunOutcome, execute
from peerdisco_sim.campaign.result import check_machine_losses, result_of
from peerdisco_sim.campaign.swarm import generate
from peerdisco_sim.run.schedule import Fault, Schedule, WorkloadSpec
from peerdisco_sim.workloads import WORKLOADS

GROWING = Schedule(
    nodes=4,
    duration_s=20.0,
    knobs={"layout.dead_after_s": 8.0},
    workloads=(WorkloadSpec("tags"), WorkloadSpec("blobs")),
    faults=tuple(Fault(at, "join") for at in (4.0, 9.0, 14.0)),
    trusting=True,
)
"""Machines join, so that registers move; and one that is lost is soon replaced by others."""


def lines(outcome):
    return [failure.line() for failure in outcome.failures]


def growing():
    """Runs until a test has seen what it needs: any change of the code changes what a seed does."""
    return (execute(replace(GROWING, seed=seed)) for seed in range(4, 12))


@pytest.mark.slow
def test_machine_is_destroyed_without_data_loss_when_the_status_allows_it():
    for outcome in growing():
        assert lines(outcome) == []
        if outcome.marks.get("machine.lost"):
            return
    pytest.fail("no seed has lost a machine")


@pytest.mark.slow
def test_a_verdict_that_only_counts_nodes_is_found_out(monkeypatch):
    """Regression: the status allowed a second loss while registers moved, and tags were lost."""
    monkeypatch.setattr(cluster, "list_weaknesses", lambda *_: ())
    assert any("some tags are unavailable" in line for one in growing() for line in lines(one))


def test_a_verdict_that_is_withheld_for_a_minute_is_a_violation(
    monkeypatch,
):
    lack = Lack(what="nobody knows why")
    monkeypatch.setattr(cluster, "list_weaknesses", lambda *_: (lack,))
    schedule = Schedule(nodes=3, duration_s=2.0, trusting=True)
    (line,) = lines(execute(schedule))
    assert "V2 verdict withheld" in line
    assert "nobody knows why" in line


@pytest.mark.ci
def test_campaign_needs_a_third_of_its_runs_to_destroy_a_machine():
    lost = result_of(RunOutcome(Schedule(), marks={"machine.lost": 1}), "", "", 0.0)
    none = result_of(RunOutcome(Schedule()), "", "", 0.0)
    assert check_machine_losses([lost, none, none]) == []
    assert "only 1 of 4 runs" in check_machine_losses([lost, none, none, none])[0]


def test_enough_seeds_test_the_reported_fault_tolerance():
    trusting = [generate(seed, WORKLOADS).trusting for seed in range(300)]
    assert 0.5 < sum(trusting) / 300 < 0.8
