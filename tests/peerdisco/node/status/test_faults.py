"""Which nodes are blamed for failed probes, and what the status then says."""

import errno
import itertools

import pytest

from peerdisco.node.notifications import hazards
from peerdisco.node.status import (
    exempt_tags,
    facts,
    faults,
    pauses,
    retention_warning,
    schedule_alerts,
    sides,
    webhook_alerts,
)
from peerdisco.node.status.facts import FACTS_KEY, LOAD_KEY, NodeFacts, NodeLoad
from peerdisco.node.status.faults import Findings, find_faults
from peerdisco.node.status.safety import list_stuck_groups
from peerdisco_common.codec import encode
from peerdisco_gossip import Member, MemberState
from peerdisco_gossip.limits import METADATA_KEYS_MAX
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.swarm import RARE_SCANS
from peerdisco_sim.run.schedule import Fault, Schedule, WorkloadSpec
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.world import World
from tests.peerdisco.node.recovery.disasters import Disasters

pytestmark = pytest.mark.ci


def cluster(links="", *, names="abc", dead="", stuck=""):
    """Members whose probes have failed on `links`: "ab" means that a cannot reach b."""
    members = []
    for name in names:
        unreached = tuple(target for source, target in links.split() if source == name)
        load = NodeLoad(spare=-1, groups=(f"job/{name}",)) if name in stuck else NodeLoad()
        metadata = {
            FACTS_KEY: encode(NodeFacts(name=name)),
            LOAD_KEY: encode(load),
            faults.KEY: encode(Findings(unreached=unreached)),
        }
        state = MemberState.DEAD if name in dead else MemberState.ALIVE
        members.append(Member(name, ("10.0.0.1", 8990), state, 1, 0, metadata))
    return members


@pytest.mark.quick
@pytest.mark.parametrize(
    ("links", "expected"),
    [
        ("", {}),
        ("bc", {"c": "b cannot reach it over TCP at 10.0.0.1:8990"}),
        ("bc ca cb", {"c": "b cannot reach it over TCP at 10.0.0.1:8990"}),
        ("ab ac", {"a": "it cannot reach b, c over TCP"}),
        ("ab ba", {"b": "it and a cannot reach each other over TCP, so either may be the cause"}),
    ],
)
def test_one_node_explains_all_of_its_failed_links(links, expected):
    assert find_faults(cluster(links)) == expected


def test_two_neighbours_that_accept_no_connection_are_both_blamed():
    assert set(find_faults(cluster("bc bd cd", names="abcde"))) == {"c", "d"}


def test_no_two_nodes_that_count_have_a_failed_link_between_them():
    all_links = ["".join(pair) for pair in itertools.permutations("abcd", 2)]
    for links in itertools.combinations(all_links, 4):
        faulty = find_faults(cluster(" ".join(links), names="abcd"))
        assert all(faulty.keys() & set(link) for link in links)


def test_the_links_of_a_dead_node_blame_nobody():
    assert find_faults(cluster("ab ac ca", dead="a")) == {}


def test_only_a_node_without_failed_links_can_deny_a_majority():
    assert list_stuck_groups(cluster("ca", stuck="abc")) == ("job/b",)


def test_all_of_a_nodes_announcements_fit_into_gossip():
    """Earlier releases drop further keys, so a new announcement must share an existing key."""
    keys = {value for name, value in vars(facts).items() if name.endswith("_KEY")}
    keys |= {exempt_tags.SINGLE, exempt_tags.DOUBLE, exempt_tags.LOST, exempt_tags.LOSSES}
    modules = (faults, hazards, retention_warning, schedule_alerts, sides, webhook_alerts)
    keys |= {pauses.PAUSE_KEY, *(module.KEY for module in modules)}
    assert len(keys) <= METADATA_KEYS_MAX


@pytest.fixture
def site(request):
    with World(7) as world:
        site = Disasters(world, getattr(request, "param", "abc"), RARE_SCANS)
        world.run_for(25.0)
        yield site
        assert not world.failures


def test_a_read_only_disk_is_named_until_it_works_again(site):
    disk = disk_of(site.cluster.node("c"))
    disk.faults.write_error = errno.EROFS
    site.world.run_for(17.0)
    for name in "abc":
        status = site.status(name)
        assert (status.faulty, status.verdict.can_lose) == (1, 0)
        assert "(c: its disk refuses writes: Read-only file system)" in status.verdict.headline
    disk.faults.write_error = 0
    site.world.run_for(9.0)
    assert (site.status("a").faulty, site.status("a").verdict.can_lose) == (0, 1)
    assert not site.exits


def test_a_node_that_stops_at_a_failed_write_leaves_the_cause_behind(site):
    disk_of(site.cluster.node("c")).faults.write_error = errno.EROFS
    site.write("a", "written")
    site.world.run_for(5.0)
    assert "c" in site.exits
    assert "(c: it stopped after an error of its disk)" in site.status("a").verdict.headline


@pytest.mark.parametrize("site", ["a"], indirect=True)
def test_a_single_node_is_not_probed(site):
    disk_of(site.cluster.node("a")).faults.write_error = errno.EROFS
    site.world.run_for(20.0)
    assert site.status("a").faulty == 0


@pytest.mark.parametrize("kind", ["disk_read_only", "tcp_blocked", "pause"])
def test_a_brief_fault_is_not_announced(kind):
    brief = [Fault(at, kind, "n2", {"for_s": 6.0}) for at in (25.0, 42.0, 59.0)]
    outcome = execute(Schedule(seed=1, nodes=3, duration_s=70.0, faults=brief, knobs=RARE_SCANS))
    assert outcome.fired == {kind: 3}
    logged = " ".join(event.detail for event in outcome.events if event.kind == "log")
    assert "peer_unreachable" not in logged
    assert "its disk refuses" not in logged


def test_a_job_replaces_a_coordinator_whose_tcp_is_blocked():
    """Regression: heartbeats over UDP kept that coordinator in office for ever."""
    blocked = Fault(3.0, "tcp_blocked", "coordinator", {"for_s": 50.0})
    work = (WorkloadSpec("wordcount"),)
    outcome = execute(Schedule(seed=1, nodes=3, duration_s=45.0, faults=(blocked,), workloads=work))
    assert not outcome.failures
    (fault,) = (event for event in outcome.events if event.detail.startswith("tcp_blocked n"))
    ends = [event.at for event in outcome.events if event.detail.endswith(": ready")]
    assert any(fault.at + 10 < at < fault.at + 35 for at in ends)
