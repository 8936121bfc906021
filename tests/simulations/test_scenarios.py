"""The scenarios run without a violation, and a seed is the same run in every process."""

import pytest
from msgspec.structs import replace

from peerdisco_gossip.detector import Detector
from peerdisco_sim.campaign.campaign import scenario_runs
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.runner import digest_elsewhere
from peerdisco_sim.run.schedule import Fault, WorkloadSpec


def schedule(name, seed, nodes=None):
    (job,) = scenario_runs(name, seed, 1, nodes)
    return job.schedule


@pytest.mark.ci
def test_an_output_is_written_once_although_its_coordinator_is_killed():
    plain = schedule("mapreduce", 1, 3)
    kill = replace(plain.faults[0], params={"after_s": 0.3, "back_s": 3.0})
    work = WorkloadSpec("written", {"jobs_max": 3, "pause_s": 0.1})
    outcome = execute(replace(plain, workloads=(work,), faults=(kill,)))
    assert () == outcome.failures
    assert {"kill": 1} == outcome.fired
    assert outcome.operations


@pytest.mark.ci
def test_two_writers_append_once_although_coordinators_die_amid_their_commits():
    work = WorkloadSpec("appends", {"jobs_max": 4, "pause_s": 0.01})
    kills = [Fault(at, "kill", "coordinator:committing", {"back_s": 0.3}) for at in (0.1, 1.0)]
    outcome = execute(replace(schedule("mapreduce", 1, 3), workloads=(work,), faults=tuple(kills)))
    assert () == outcome.failures
    assert outcome.fired["kill"]
    assert outcome.operations


@pytest.mark.quick
def test_notifications_survive_a_partition_and_a_power_cut():
    faults = (
        Fault(6.0, "partition", "n1", {"for_s": 14.0, "clients": True}),
        Fault(22.0, "power_cut", "all", {"back_s": 1.0}),
    )
    work = (WorkloadSpec("notifications", {"outages": 1}),)
    knobs = {"notifications.tolerance_after_s": 3.0, "notifications.check_interval_s": 1.0}
    plain = replace(schedule("mapreduce", 1, 3), knobs=knobs, heal=False)
    outcome = execute(replace(plain, workloads=work, faults=faults, duration_s=25.0))
    assert () == outcome.failures
    assert outcome.operations > 4


@pytest.mark.quick
def test_schedules_survive_clock_jumps_a_partition_and_a_power_cut():
    faults = (
        Fault(1.0, "clock_jump", "n1", {"by_s": 1e6}),
        Fault(3.0, "partition", "coordinator", {"for_s": 4.0}),
        Fault(9.0, "clock_jump", "n1", {"by_s": -2e6}),
        Fault(11.0, "power_cut", "all", {"back_s": 1.0}),
    )
    work = (WorkloadSpec("schedules", {"period_s": 2}), WorkloadSpec("holds"))
    plain = schedule("mapreduce", 1, 3)
    outcome = execute(replace(plain, workloads=work, faults=faults, duration_s=16.0))
    assert () == outcome.failures
    assert {"clock_jump", "partition", "power_cut"} == set(outcome.fired)
    assert outcome.operations > 4


@pytest.mark.quick
def test_tags_survive_a_kill_a_power_cut_a_partition_and_a_pause():
    outcome = execute(schedule("echo", 1))
    assert () == outcome.failures
    assert {"kill": 1, "power_cut": 1, "partition": 1, "pause": 1} == outcome.fired


@pytest.mark.slow
def test_all_peers_take_part_in_a_rebuild_and_use_most_of_their_links():
    outcome = execute(schedule("rebuild", 1, 6))
    assert () == outcome.failures
    assert 600 == outcome.operations


def test_all_members_notice_a_crash_and_suspect_no_other():
    outcome = execute(schedule("swim", 1, 60))
    assert () == outcome.failures
    assert (59, 1) == (outcome.operations, outcome.fired["power cut"])


@pytest.mark.quick
def test_a_wrong_view_of_the_members_is_noticed(monkeypatch):
    monkeypatch.setattr(Detector, "_on_probe_failed", lambda *_: None)
    outcome = execute(schedule("swim", 1, 10))
    assert ["wrong view"] == [failure.name for failure in outcome.failures]


@pytest.mark.quick
def test_digest_is_equal_for_equal_seeds_and_differs_for_others():
    first, again, other = (execute(schedule("raft", seed)).digest for seed in (3, 3, 4))
    assert first == again != other


@pytest.mark.parametrize(
    ("name", "nodes"),
    [
        ("mapreduce", None),
        pytest.param("swim", 20, marks=pytest.mark.slow),
    ],
)
def test_a_seed_is_the_same_run_in_another_process(name, nodes, monkeypatch):
    """Under another hash seed, and with Python's development mode."""
    mine = schedule(name, 3, nodes)
    outcome = execute(mine)
    assert () == outcome.failures
    assert outcome.operations
    assert {"kill": 1} == outcome.fired or name != "mapreduce"
    monkeypatch.setenv("PYTHONDEVMODE", "1")
    assert outcome.digest == digest_elsewhere(mine)
