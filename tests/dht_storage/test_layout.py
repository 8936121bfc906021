"""The layout: its commands, its state machine, and the decisions of its upkeep."""

import pytest

from peerdisco_common.codec import decode, encode
from peerdisco_dht import (
    AddNodes,
    FinishHandover,
    GiveUp,
    Layout,
    LayoutMachine,
    LostNodes,
    MemberView,
    NodeState,
    PlannerConfig,
    RemoveNodes,
    Resume,
    SetReplicas,
    SetState,
    SetVoters,
    StorageNode,
    choose_voters,
    plan,
)
from peerdisco_dht.layout.cache import remaining_of
from peerdisco_dht.layout.layout import PREVIOUS_MAX, change
from peerdisco_dht.registers.quorum import is_reached, list_acceptors

CONFIG = PlannerConfig(join_after_s=30.0, dead_after_s=600.0, voters=3)


def grown(*commands):
    layout = Layout()
    for command in commands:
        result = change(layout, command)
        assert not result.refused
        layout = result.layout
    return layout


def add(*names):
    return AddNodes(tuple(StorageNode(name) for name in names))


def member(name, since, *, alive=True, zone=""):
    return MemberView(StorageNode(name, zone), alive, since)


@pytest.mark.quick
def test_the_first_nodes_need_no_handover():
    layout = grown(add("b", "a"))
    assert (layout.epoch, layout.since, layout.previous) == (1, 1, ())
    assert [node.id for node in layout.nodes] == ["a", "b"]


@pytest.mark.quick
def test_every_older_placement_is_kept_until_the_handover_is_finished():
    layout = grown(add("a"), add("b"), SetVoters(("a",)), RemoveNodes(("a",)))
    assert [p.since for p in layout.previous] == [1, 2]
    assert change(layout, FinishHandover(2)).layout == layout
    done = change(layout, FinishHandover(layout.since)).layout
    assert (done.epoch, done.since, done.previous, done.voters) == (5, 4, (), ("a",))


@pytest.mark.quick
def test_a_change_that_moves_nothing_needs_no_handover():
    layout = grown(add("a"), SetState("a", NodeState.UP))
    assert layout.epoch == 1
    gone = grown(add("a", "b"), SetState("b", NodeState.DRAINING), FinishHandover(2))
    assert grown_from(gone, SetState("b", NodeState.GONE)).previous == ()


def grown_from(layout, command):
    return change(layout, command).layout


@pytest.mark.quick
@pytest.mark.parametrize(
    "command",
    [
        RemoveNodes(("a", "b")),
        SetState("c", NodeState.GONE),
        SetReplicas(2),
        SetReplicas(8),
        AddNodes((StorageNode("c", capacity=0),)),
    ],
)
def test_impossible_commands_are_refused_and_change_nothing(command):
    layout = grown(add("a", "b"))
    result = change(layout, command)
    assert result.refused
    assert result.layout == layout


@pytest.mark.quick
def test_resume_restores_a_layout_but_never_replaces_a_newer_one():
    layout = grown(add("a"), add("b"))
    assert grown(Resume(layout)) == layout
    assert grown_from(layout, Resume(grown(add("c")))) == layout


@pytest.mark.quick
def test_replicas_that_are_given_up_are_not_waited_for():
    layout = grown(add("a", "b", "c"), RemoveNodes(("b",)), GiveUp(("b",)))
    assert layout.lost == ("b",)
    layout = change(layout, GiveUp(("c",))).layout
    assert (layout.lost, [node.id for node in layout.nodes]) == (("b", "c"), ["a"])
    assert change(layout, GiveUp(("c",))).layout == layout
    assert change(layout, add("c")).layout == layout, "its ballots would overrule the others'"
    done = change(layout, FinishHandover(layout.since)).layout
    assert plan(done, [member("b", 0.0), member("a", 0.0)], 1000.0, CONFIG) is None


@pytest.mark.quick
def test_giving_up_nodes_ignores_the_limit_on_pending_handovers():
    names = [f"n{number}" for number in range(2 * PREVIOUS_MAX)]
    layout = grown(add(*names), *(GiveUp((name,)) for name in names[:-1]))
    assert [node.id for node in layout.nodes] == names[-1:]


@pytest.mark.quick
def test_all_survivors_of_a_lost_majority_are_needed_for_a_quorum():
    replica_set = ("a", "b", "c", "d", "e")
    assert remaining_of(replica_set, ("c", "d")) == (("a", "b", "", "", "e"),)
    assert list_acceptors(remaining_of(replica_set, ("c", "d"))) == ("a", "b", "e")
    needed = remaining_of(replica_set, ("c", "d", "e"))
    assert is_reached(["a", "b"], needed)
    assert not is_reached(["a", "c", "d", "e"], needed), "also when one of the others is back"
    assert remaining_of(replica_set, replica_set) == ()


@pytest.mark.quick
def test_unfinished_handovers_are_limited():
    layout = grown(*(add(f"n{number}") for number in range(PREVIOUS_MAX + 1)))
    assert "still in progress" in change(layout, add("one more")).refused


@pytest.mark.quick
def test_layout_machine_reports_each_change_once_and_restores_snapshots():
    seen: list[int] = []
    machine = LayoutMachine(lambda layout: seen.append(layout.epoch))
    machine.apply(1, encode(add("a")))
    machine.apply(2, encode(add("a")))
    machine.apply(3, b"\xff not a command")
    machine.apply(4, encode(add("b")))
    assert seen == [1, 2]
    copy = LayoutMachine(lambda layout: seen.append(layout.epoch))
    copy.restore(machine.snapshot())
    assert copy.layout == machine.layout == decode(encode(machine.layout), Layout)
    assert seen == [1, 2, 2]


@pytest.mark.quick
def test_nodes_that_wait_are_added_together_when_one_has_waited_long_enough():
    layout = grown(add("a"))
    members = [member("a", 0.0), member("b", 10.0), member("c", 39.0)]
    assert plan(layout, members, 39.9, CONFIG) is None
    assert plan(layout, members, 40.0, CONFIG) == add("b", "c")
    assert plan(layout, [member("a", 0.0), member("b", 10.0, alive=False)], 99.0, CONFIG) is None


@pytest.mark.quick
@pytest.mark.parametrize(
    ("others", "before", "after"),
    [
        ("rr", None, "r"),
        ("rr", "", ""),
        ("rr", "s", "s"),
        ("rs", None, ""),
        ("rs", "r", "r"),
        ("r ", None, ""),
        ("", None, ""),
    ],
)
def test_node_without_a_zone_gets_its_previous_or_the_common_zone(others, before, after):
    """Regression: a machine that was started without --zone got a copy of everything."""
    nodes = [StorageNode(f"n{number}", zone.strip()) for number, zone in enumerate(others)]
    entry = [] if before is None else [StorageNode("x", before)]
    layout = Layout(epoch=1, nodes=(*nodes, *entry))
    members = [MemberView(node, alive=True, since=0.0) for node in nodes]
    command = plan(layout, [*members, member("x", 0.0)], 99.0, CONFIG)
    assert command == (None if before == after else AddNodes((StorageNode("x", after),)))


@pytest.mark.quick
def test_a_node_that_an_operator_sent_away_is_not_added_again():
    layout = grown(add("a", "b", "c", "d"), SetState("d", NodeState.GONE))
    members = [member(name, 0.0) for name in "abcd"]
    assert plan(layout, members, 1e6, CONFIG) is None


@pytest.mark.quick
def test_a_silent_node_is_dropped_after_its_time_when_others_can_take_its_data():
    names = "abcd"
    members = [member(name, 0.0, alive=name != "b") for name in names]
    assert plan(grown(add(*names)), members, 599.0, CONFIG) is None
    assert plan(grown(add(*names)), members, 600.0, CONFIG) == RemoveNodes(("b",))
    assert plan(grown(add("a", "b", "c")), members[:3], 9999.0, CONFIG) is None


@pytest.mark.quick
def test_at_most_a_fifth_is_dropped_at_once_the_longest_silent_first():
    names = [f"{number:02}" for number in range(10)]
    members = [member(name, float(-i), alive=i < 5) for i, name in enumerate(names)]
    assert plan(grown(add(*names)), members, 1000.0, CONFIG) == RemoveNodes(("08", "09"))


def removed(layout, members, seconds, lost=None):
    """What the upkeep removes when it looks once in a second, as it does; (second, nodes)."""
    lost = lost or LostNodes()
    found = []
    for now in range(seconds):
        lost.watch(layout, members, now)
        recent = lost.recent(now, CONFIG)
        command = plan(layout, members, now, CONFIG, lost=recent, handed_over=True)
        if command is not None:
            layout = grown_from(layout, command)
        if isinstance(command, RemoveNodes):
            found.append((now, command.ids))
    return found


def zoned(zones, size, silent):
    """Nodes x0, x1, ... of zone x and so on, of which the named ones are silent from the start."""
    names = [f"{zone}{number}" for zone in zones for number in range(size)]
    layout = grown(AddNodes(tuple(StorageNode(name, name[0]) for name in names)))
    dead = silent.split()
    return layout, [member(n, 0.0, alive=n not in dead, zone=n[0]) for n in names]


def test_no_more_than_a_fifth_is_removed_until_their_copies_can_be_rebuilt():
    """Nine of twenty are silent at once: that is a broken network rather than nine dead nodes."""
    layout, members = zoned("wxyz", 5, "w0 w1 w2 x0 x1 x2 y0 y1 y2")
    assert removed(layout, members, 4000) == [(600, ("w0", "w1", "w2", "x0"))]
    later = [(when, len(nodes)) for when, nodes in removed(layout, members, 9000)]
    assert later == [(600, 4), (4201, 3), (7802, 2)]


@pytest.mark.quick
def test_one_whole_zone_is_removed_where_two_others_remain():
    layout, members = zoned("xyz", 4, "y0 y1 y2 y3")
    assert removed(layout, members, 2000) == [(600, ("y0", "y1", "y2", "y3"))]
    layout, members = zoned("xy", 6, "y0 y1 y2 y3 y4 y5")
    assert removed(layout, members, 2000) == [(600, ("y0", "y1"))]


@pytest.mark.quick
def test_a_node_that_came_back_no_longer_counts_as_lost():
    names = [f"{number}" for number in range(9)]
    layout, lost = grown(add(*names)), LostNodes()
    members = [member(name, 0.0, alive=name != "0") for name in names]
    assert removed(layout, members, 700, lost) == [(600, ("0",))]
    members = [member(name, 0.0, alive=name != "1") for name in names]
    without = grown_from(layout, RemoveNodes(("0",)))
    assert plan(without, members[1:], 700.0, CONFIG, lost=lost.recent(700.0, CONFIG)) is None
    lost.watch(layout, members, 700.0)
    recent = lost.recent(700.0, CONFIG)
    assert plan(layout, members, 700.0, CONFIG, lost=recent) == RemoveNodes(("1",))


@pytest.mark.quick
def test_a_finished_handover_comes_before_everything_else():
    layout = grown(add("a"), add("b"))
    members = [member(name, 0.0) for name in "abc"]
    assert plan(layout, members, 99.0, CONFIG, handed_over=True) == FinishHandover(2)
    assert plan(layout, members, 99.0, CONFIG, handed_over=False) == add("c")


@pytest.mark.quick
def test_voters_are_kept_while_they_live_and_replaced_by_other_zones_then_by_age():
    members = [
        member("a", 1.0, zone="x"),
        member("b", 2.0, zone="x"),
        member("c", 3.0, zone="y"),
        member("d", 4.0, zone="z"),
    ]
    assert choose_voters((), members[:1], 10.0, CONFIG) == ("a",)
    assert choose_voters(("b",), members[:2], 10.0, CONFIG) == ("b",)
    assert choose_voters(("b",), members, 10.0, CONFIG) == ("b", "c", "d")
    dead = [*members[:2], member("c", 9.0, alive=False, zone="y"), members[3]]
    assert choose_voters(("b", "c", "d"), dead, 10.0, CONFIG) == ("a", "b", "d")
    assert choose_voters(("a", "b"), [], 10.0, CONFIG) == ("a", "b")
    five = PlannerConfig(voters=5)
    assert len(choose_voters((), members, 10.0, five)) == 3
    assert len(choose_voters((), [*members, member("e", 0.0)], 10.0, five)) == 5


@pytest.mark.quick
def test_the_group_does_not_shrink_for_a_voter_that_may_only_be_restarting():
    members = [member("a", 1.0), member("b", 100.0, alive=False), member("c", 3.0)]
    assert choose_voters(("a", "b", "c"), members, 101.0, CONFIG) == ("a", "b", "c")
    assert choose_voters(("a", "b", "c"), members, 699.0, CONFIG) == ("a", "b", "c")
    five = [member(name, 100.0, alive=name != "b") for name in "abcde"]
    assert choose_voters("abcde", five, 699.0, CONFIG) == tuple("abcde")
    assert choose_voters("abcde", five, 700.0, CONFIG) == ("a", "c", "d")


@pytest.mark.quick
def test_the_group_does_not_shrink_to_one_for_a_silent_voter_until_it_is_forgotten():
    members = [member("a", 1.0), member("b", 100.0, alive=False), member("c", 3.0)]
    assert choose_voters(("a", "b", "c"), members, 1e6, CONFIG) == ("a", "b", "c")
    forgotten = [members[0], members[2]]
    assert choose_voters(("a", "b", "c"), forgotten, 1e6, CONFIG) == ("a",)
