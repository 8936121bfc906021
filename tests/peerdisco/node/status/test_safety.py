"""Whether a node may be lost, from the reports of all nodes."""

import msgspec
import pytest

from peerdisco.node.status.facts import FACTS_KEY, LOAD_KEY, NodeFacts, NodeLoad, name_of
from peerdisco.node.status.load import load_now
from peerdisco.node.status.safety import (
    SETTLE_S,
    are_all_living,
    fewest_copies,
    find_lost_zones,
    list_stuck_groups,
    list_weaknesses,
    omit_ended_jobs,
)
from peerdisco_common.codec import encode
from peerdisco_dht import Condition, Layout, RepairProgress, StorageNode
from peerdisco_gossip import Member, MemberState

pytestmark = pytest.mark.ci

NAMES = ("ada", "bob", "eve")
SINCE = 7
LAYOUT = Layout(epoch=9, nodes=tuple(map(StorageNode, NAMES)), since=SINCE)
SAFE = NodeLoad(since=SINCE, spare=1)
LONG_AGO = 1000.0


def cluster(**loads):
    """Three nodes without problems, except for the given ones."""
    told = {name: loads.get(name, SAFE) for name in NAMES}
    return [
        Member(
            name * 8,
            ("10.0.0.1", 8990),
            MemberState.ALIVE,
            1,
            0,
            {FACTS_KEY: encode(NodeFacts(name=name))} | ({LOAD_KEY: encode(load)} if load else {}),
        )
        for name, load in told.items()
    ]


def test_no_weakness_is_listed_if_all_nodes_report_none():
    assert list_weaknesses(LAYOUT, cluster(), LONG_AGO) == ()
    assert fewest_copies(cluster()) == -1
    assert list_stuck_groups(cluster()) == ()


@pytest.mark.parametrize(
    ("load", "what", "seconds"),
    [
        (None, "no status received yet from bob", -1),
        (NodeLoad(safe_s=-1), "still checking for missing file copies: bob", -1),
        (NodeLoad(since=SINCE - 1, safe_s=40), "still checking for missing file copies: bob", 40),
        (NodeLoad(since=SINCE, copies=1, safe_s=15), "some files have copies on one node only", 15),
        (
            NodeLoad(since=SINCE, groups=("job/x",)),
            "too few running nodes hold a copy of job/x",
            -1,
        ),
        (NodeLoad(since=SINCE, groups=("layout",)), "a copy of the cluster's list of nodes", -1),
        (NodeLoad(since=SINCE, groups=("job/x", "layout")), "list of nodes and of job/x", -1),
    ],
)
def test_a_problem_of_one_node_is_reported_by_all(load, what, seconds):
    (lack,) = list_weaknesses(LAYOUT, cluster(bob=load), LONG_AGO)
    assert what in lack.what
    assert (0, seconds) == (lack.can_lose, lack.seconds)


def test_ended_jobs_are_not_named_but_still_limit_the_tolerance():
    def report(*groups):
        return NodeLoad(since=SINCE, groups=tuple(omit_ended_jobs(groups, ["job/old"], 0)))

    nodes = cluster(ada=report("job/new", "job/old"), bob=report("job/old"))
    assert [lack.what for lack in list_weaknesses(LAYOUT, nodes, LONG_AGO)] == [
        "too few running nodes hold a copy of job/new"
    ]
    (lack,) = list_weaknesses(LAYOUT, cluster(bob=report("job/old")), LONG_AGO)
    assert lack.can_lose == 0
    assert "job/old" not in lack.what
    assert omit_ended_jobs(["job/old", "layout"], ["job/old"], -1) == ["layout"]
    assert omit_ended_jobs(["job/old"], ["job/old"], -1) == ["job/old"]


def test_moving_registers_are_reported_as_a_weakness_with_the_longest_estimate():
    """Regression: `status` said that one node could be lost, and its loss then lost tags."""
    moving = msgspec.structs.replace(LAYOUT, previous=(LAYOUT.placement,))
    (lack,) = list_weaknesses(moving, cluster(eve=NodeLoad(since=SINCE, safe_s=20)), LONG_AGO)
    assert ("tags and jobs are moving to other nodes", 20) == (lack.what, lack.seconds)


def test_a_job_without_progress_is_reported_by_every_node():
    members = cluster(eve=NodeLoad(since=SINCE, spare=-1, groups=("job/x",)))
    assert list_stuck_groups(members) == ("job/x",)
    assert list_weaknesses(LAYOUT, members, LONG_AGO) == ()


def test_fault_tolerance_is_not_reported_right_after_a_node_leaves():
    """The affected nodes may not have reported yet."""
    (lack,) = list_weaknesses(LAYOUT, cluster(), 1.0)
    assert SETTLE_S - 1 == lack.seconds


def test_a_job_with_three_voters_limits_tolerance_to_one_loss_despite_five_copies():
    layout = msgspec.structs.replace(LAYOUT, nodes=tuple(map(StorageNode, "abcde")), replicas=5)
    members = cluster(ada=NodeLoad(since=SINCE, spare=1, groups=("job/x",)))
    assert [1] == [lack.can_lose for lack in list_weaknesses(layout, members, LONG_AGO)]


def test_reports_fit_into_gossip():
    condition = Condition(RepairProgress(since=SINCE, fewest=1))
    groups = [f"job/{number}{'x' * 250}" for number in range(9)]
    load = load_now(3, 1 << 50, condition, LAYOUT, 0.0, (0, groups))
    assert groups[:1] == list(load.groups)
    assert len(encode(load)) <= 512
    assert load_now(3, 1 << 50, condition, LAYOUT, 0.0, (1, groups)).groups == ()


def test_the_remaining_time_is_unknown_if_one_node_has_no_estimate():
    condition = Condition(RepairProgress(since=SINCE - 1, walk_s=12.0))
    assert load_now(0, 0, condition, LAYOUT, 30.0, (1, ())).safe_s == 30
    assert load_now(0, 0, condition, LAYOUT, -1.0, (1, ())).safe_s == -1


@pytest.mark.parametrize(
    ("state", "placed", "given_up", "is_lost"),
    [
        (MemberState.SUSPECT, "ab", "", False),
        (MemberState.DEAD, "ab", "", True),
        (MemberState.DEAD, "a", "", True),
        (None, "ab", "", True),
        (MemberState.DEAD, "a", "b", False),
    ],
)
def test_a_zone_is_lost_while_all_of_its_nodes_are_dead(state, placed, given_up, is_lost):
    def member(name, state):
        facts = encode(NodeFacts(name=name, zone=f"zone-{name}", stores=True))
        return Member(name, ("127.0.0.1", 8990), state, 1, 0, {FACTS_KEY: facts})

    members = [member("a", MemberState.ALIVE), *([] if state is None else [member("b", state)])]
    nodes = tuple(StorageNode(name, f"zone-{name}") for name in placed)
    layout = Layout(epoch=1, nodes=nodes, lost=tuple(given_up))
    assert find_lost_zones(layout, members, str) == ({"zone-b": ("b",)} if is_lost else {})
    assert are_all_living(layout, members) == (state is MemberState.SUSPECT or bool(given_up))


def test_copies_are_not_promised_while_no_disk_has_room_for_them():
    low = NodeLoad(since=SINCE, space="low", copies=1)
    members = cluster(**{name_of(member): low for member in cluster()})
    (lack,) = list_weaknesses(LAYOUT, members, LONG_AGO)
    assert "may have to wait for free disk space" in lack.what
