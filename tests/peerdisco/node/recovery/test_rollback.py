"""A node that has forgotten writes stops, and no other node ever does."""

import pytest

from peerdisco.node.recovery.counters import Counter, has_reached
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.store import StoreFile

pytestmark = pytest.mark.ci


def forget_tuesday(site):
    """Restore b from a snapshot that lacks a write which only a and b have received."""
    site.write("a", "monday")
    site.world.run_for(3.0)
    snapshot = site.snapshot("b")
    site.stop("c")
    site.write("a", "tuesday")
    site.world.run_for(4.0)
    site.restore("b", snapshot)
    return snapshot


def test_a_snapshot_of_a_running_node_is_refused_before_the_node_serves_requests(site):
    forget_tuesday(site)
    released = []

    def observe(name, node):
        if name == "b":
            node.peers.release_requests = lambda: released.append(name)

    site.ready.observe = observe
    site.start("bc")
    assert "outdated copy" in site.exits["b"]
    assert not released
    assert site.status("a").verdict.can_lose == 0
    assert site.read("c") == "tuesday"


def test_a_refusal_holds_when_the_witness_is_down(site):
    forget_tuesday(site)
    site.start("b")
    site.stop("a")
    site.start("bc")
    assert "outdated copy" in site.exits["b"]


def test_the_current_disk_can_be_put_back_after_a_refusal(site):
    forget_tuesday(site)
    site.start("c")
    site.start("b")
    site.put_back("b")
    site.start("b", 30.0)
    assert not site.exits
    assert site.status("a").verdict.can_lose == 1


def test_a_returning_witness_stops_a_restored_node_that_has_counted_further(site):
    forget_tuesday(site)
    site.stop("a")
    for number in range(3):
        site.start("bc")
        site.write("b", number, "other")
    assert not site.exits
    site.start("a")
    assert [*site.exits] == ["b"]


def test_an_override_accepts_one_restore_but_not_the_next(site):
    snapshot = forget_tuesday(site)
    for _ in range(2):
        site.restore("b", snapshot)
        site.start("b")
        assert "b" in site.exits
        site.override("b")
        site.start("bc")
        site.start("b")
        assert not site.exits


@pytest.mark.parametrize("site", ["a", "abc"], indirect=True)
def test_missing_metadata_is_refused_without_a_witness(site):
    site.stop(site.cluster.names)
    machine = site.cluster.node("a")
    site.restore("a", StoreFile(machine, disk_of(machine), "log"))
    for _ in range(2):
        site.start("a")
        assert "missing or empty" in site.exits["a"]
    site.put_back("a")
    site.start("a")
    assert not site.exits


def test_archives_of_a_stopped_cluster_start_in_any_order(site):
    site.write("a", "monday")
    archives = {}
    for name in "abc":
        site.stop(name)
        site.world.run_for(5.0)
        archives[name] = site.snapshot(name)
    site.start("abc")
    site.write("a", "tuesday")
    for order in ("abc", "cba"):
        for name in order:
            site.restore(name, archives[name])
        for name in order:
            site.start(name)
        assert not site.exits
        assert site.read("b") == "monday"


def test_a_power_cut_at_any_moment_of_a_start_is_no_rollback(site):
    for number in range(60):
        site.stop("b")
        site.start("b", number * 0.001)
    site.start("b")
    assert not site.exits
    site.write("b", "monday")


def test_an_idle_cluster_does_not_write_counters(site):
    site.world.run_for(20.0)
    before = site.snapshot("a").scan(b"recovery/", b"recovery0", 100, reverse=False)
    site.world.run_for(65.0)
    assert len(before) == 4
    assert before == site.snapshot("a").scan(b"recovery/", b"recovery0", 100, reverse=False)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("remembered", "expected"),
    [
        (Counter(1, 5, b"x", 9), True),
        (Counter(1, 5, b"x", 10), False),
        (Counter(1, 6, b"other", 0), False),
        (Counter(1, 4, b"forgotten", 99), True),
        (Counter(0, 9, b"overridden", 0), True),
        (Counter(2, 1, b"later", 0), False),
    ],
)
def test_a_remembered_value_must_be_in_the_history(remembered, expected):
    history = [Counter(1, 5, b"x", 9), Counter(1, 6, b"y", 50)]
    assert has_reached(history, remembered) is expected
