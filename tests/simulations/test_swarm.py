"""Schedules from seeds, campaigns, and the knobs that they turn."""

import msgspec
import pytest

import peerdisco_sim.run.daemon as daemon_module
from peerdisco_sim.campaign.campaign import UNREACHED_SEEDS_MIN, UNUSED_SEEDS_MIN, Campaign
from peerdisco_sim.campaign.execute import check
from peerdisco_sim.campaign.result import Result, check_machine_losses, list_unreached, list_unused
from peerdisco_sim.campaign.swarm import generate
from peerdisco_sim.checkers.marks import MARKS
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.faults import FAULTS
from peerdisco_sim.run.schedule import Schedule
from peerdisco_sim.run.settings import (
    EXPLICIT_ONLY,
    GUARANTEES,
    RANGES,
    SIMULATOR_DEFAULTS,
    lookup_of,
)
from peerdisco_sim.workloads import WORKLOADS
from peerdisco_sim.world.world import World

SEEDS = range(300)


@pytest.mark.quick
def test_a_seed_gives_the_same_schedule_and_another_seed_another():
    assert generate(5, WORKLOADS) == generate(5, WORKLOADS)
    assert generate(5, WORKLOADS) != generate(6, WORKLOADS)


def test_every_generated_schedule_is_valid():
    for seed in SEEDS:
        check(generate(seed, WORKLOADS))


def test_the_swarm_uses_every_kind_of_fault_every_knob_and_every_workload():
    schedules = [generate(seed, WORKLOADS) for seed in SEEDS]
    kinds = dict.fromkeys(fault.kind for each in schedules for fault in each.faults)
    assert sorted(FAULTS) == sorted(kinds)
    knobs = dict.fromkeys(name for each in schedules for name in each.knobs)
    assert sorted([*RANGES, *GUARANTEES]) == sorted(knobs)
    work = dict.fromkeys(spec.kind for each in schedules for spec in each.workloads)
    assert sorted(WORKLOADS) == sorted(work)


@pytest.mark.quick
def test_a_campaign_that_demands_all_branches_upgrades_nodes_under_running_jobs():
    """Each new workload takes seeds from the others; only this mix restarts a job."""
    schedules = (generate(seed, WORKLOADS) for seed in range(UNREACHED_SEEDS_MIN))
    mixes = [sorted(spec.kind for spec in each.workloads) for each in schedules]
    assert mixes.count(["upgrade", "wordcount"]) >= 5


def test_an_operator_always_has_data_to_move():
    for seed in SEEDS:
        assert ["operator"] != [spec.kind for spec in generate(seed, WORKLOADS).workloads], seed


def test_seeds_omit_different_faults_and_settings():
    mixes = [frozenset(fault.kind for fault in generate(s, WORKLOADS).faults) for s in SEEDS]
    assert len(frozenset(mixes)) > 0.9 * len(mixes)


@pytest.mark.quick
def test_unused_faults_and_unreached_branches_are_reported():
    faults, knobs, marks = dict.fromkeys(FAULTS, 1), tuple(RANGES), dict.fromkeys(MARKS, 1)
    marks[next(iter(MARKS))] = 0
    result = Result(label="", replay="", faults=faults, knobs=knobs[1:], marks=marks)
    assert [f"the setting {knobs[0]} was never varied"] == list_unused([result])
    assert [f"never reached: {next(iter(MARKS.values()))}"] == list_unreached([result])
    assert len(FAULTS) + len(RANGES) == len(list_unused([]))
    assert len(MARKS) == len(list_unreached([]))


@pytest.mark.quick
def test_a_campaign_that_uses_and_reaches_too_little_fails():
    nothing = Result(label="", replay="")
    few = Campaign([nothing] * (UNUSED_SEEDS_MIN - 1))
    enough = Campaign([nothing] * UNUSED_SEEDS_MIN)
    many = Campaign([nothing] * UNREACHED_SEEDS_MIN)
    assert [] == few.uncovered()
    assert list_unused([]) + check_machine_losses(enough.results) == enough.uncovered()
    assert (
        list_unused([]) + check_machine_losses(many.results) + list_unreached([])
        == many.uncovered()
    )
    assert Campaign(problems=enough.uncovered()).failed


@pytest.mark.quick
def test_a_campaign_that_leaves_a_hundredth_of_its_histories_undecided_fails():
    def uncovered(histories, undecided):
        half = Result(label="", replay="", histories=histories // 2)
        return Campaign([half, msgspec.structs.replace(half, undecided=undecided)]).uncovered()

    assert [] == uncovered(1000, 9)
    assert ["10 of 1000 histories were not decided"] == uncovered(1000, 10)
    assert [] == uncovered(20, 1), "too few to tell"


@pytest.mark.ci
def test_nodes_look_up_every_varied_setting(monkeypatch):
    """A setting that no component looks up would be varied without any effect."""
    asked: dict[str, object] = {}

    def noting(values):
        usual = lookup_of(values)

        def knob(name, default):
            asked[name] = default
            return usual(name, default)

        return knob

    monkeypatch.setattr(daemon_module, "lookup_of", noting)
    with World(1) as world:
        Arena(world, Schedule()).add_node("n1")
        world.run_for(2.0)
        assert not world.failures
    assert not [
        name
        for name in [*RANGES, *GUARANTEES, *EXPLICIT_ONLY, *SIMULATOR_DEFAULTS]
        if name not in asked
    ]
    for name, allowed in RANGES.items():
        assert type(asked[name]) is type(allowed.least) is type(allowed.most), name


@pytest.mark.quick
def test_overridden_setting_has_the_type_of_its_default():
    knob = lookup_of({"raft.election_timeout": 1, "raft.append_entries_max": 7})
    assert 1.0 == knob("raft.election_timeout", 2.0)
    assert isinstance(knob("raft.election_timeout", 2.0), float)
    assert 7 == knob("raft.append_entries_max", 4096)
    assert 3 == knob("something else", 3)
