"""The verdict on clusters of every size, with every loss."""

import msgspec
import pytest

from peerdisco_common.fault_tolerance import judge
from peerdisco_common.rest.messages import ClusterFacts, Lack, Level, MemberState, MemberView

pytestmark = pytest.mark.quick

FACTS = ClusterFacts(cluster="c", node="n", name="a", version="1", replicas=3)


def members(alive, dead=0, suspect=0):
    states = [MemberState.ALIVE] * alive + [MemberState.DEAD] * dead
    states += [MemberState.SUSPECT] * suspect
    return [
        MemberView(id=f"{number:032}", name=f"n{number}", address="a:1", state=state, storage=True)
        for number, state in enumerate(states)
    ]


@pytest.mark.parametrize(
    ("alive", "dead", "suspect", "level", "can_lose", "words"),
    [
        (1, 0, 0, Level.WARNING, 0, "1 node alive; cannot survive the loss of one: add 2 nodes"),
        (2, 0, 0, Level.WARNING, 0, "2 nodes alive; cannot survive the loss of one: add 1 node "),
        (3, 0, 0, Level.GOOD, 1, "3 nodes alive; can lose 1 of them"),
        (9, 0, 0, Level.GOOD, 1, "9 nodes alive; can lose 1"),
        (2, 1, 0, Level.WARNING, 0, "no other node may fail"),
        (4, 0, 1, Level.WARNING, 0, "1 not responding (n4)"),
        (1, 1, 1, Level.WARNING, 0, "may wait"),
        (1, 2, 1, Level.DANGER, 0, "are unavailable"),
        (1, 2, 0, Level.DANGER, 0, "are unavailable"),
    ],
)
def test_the_verdict_describes_each_state_of_the_cluster(
    alive, dead, suspect, level, can_lose, words
):
    verdict = judge(FACTS, members(alive, dead, suspect))
    assert (verdict.level, verdict.can_lose) == (level, can_lose)
    assert words in verdict.headline


def test_the_verdict_says_how_to_give_up_a_lost_machine():
    assert "`peerdisco recover n2`" in judge(FACTS, members(2, dead=1)).detail


def test_more_replicas_survive_more_losses():
    facts = ClusterFacts(cluster="c", node="n", name="a", version="1", replicas=5)
    assert judge(facts, members(5)).can_lose == 2
    assert "can lose 1 more" in judge(facts, members(4, dead=1)).headline


def test_the_death_of_a_node_without_storage_loses_nothing():
    worker = MemberView(id="w", name="w", address="a:1", state=MemberState.DEAD)
    assert judge(FACTS, [*members(3), worker]).level is Level.GOOD


@pytest.mark.parametrize(("alive", "dead", "copies"), [(2, 0, 2), (9, 0, 3), (9, 2, 1), (1, 4, 0)])
def test_replicas_on_unresponsive_nodes_do_not_count(alive, dead, copies):
    assert judge(FACTS, members(alive, dead)).copies == copies


def test_tags_that_wait_for_removed_machines_are_reported():
    verdict = judge(msgspec.structs.replace(FACTS, awaited=("eve", "joe")), members(3))
    assert verdict.level is Level.DANGER
    assert "some tags are unavailable without eve, joe" in verdict.headline
    assert "`peerdisco recover eve joe`" in verdict.detail


def test_groups_without_a_majority_come_first():
    """Whatever else is wrong."""
    facts = msgspec.structs.replace(FACTS, stuck=("job/a", "job/b", "job/c", "layout"))
    verdict = judge(facts, members(1, 2))
    assert verdict.level is Level.DANGER
    assert "unavailable: job/a, job/b, job/c and 1 more" in verdict.headline
    assert "no node can be added or replaced" in verdict.detail
    assert "peerdisco recover" in verdict.detail


MOVING = Lack(what="tags are being handed over", seconds=12)
RARE = Lack(what="some files are on 2 nodes only", can_lose=1)


def test_fault_tolerance_is_not_reported_before_the_copies_exist():
    """Also with enough nodes; the verdict says what is missing and how long that takes."""
    verdict = judge(msgspec.structs.replace(FACTS, lacking=(MOVING,)), members(5))
    assert (Level.WARNING, 0) == (verdict.level, verdict.can_lose)
    assert "cannot lose a node yet: tags are being handed over (about 12 s)" in (verdict.headline)


def test_a_cluster_that_survives_one_loss_but_not_two_says_so():
    facts = msgspec.structs.replace(FACTS, replicas=5, lacking=(RARE,))
    verdict = judge(facts, members(5))
    assert (Level.GOOD, 1) == (verdict.level, verdict.can_lose)
    assert "before it can lose 2: some files are on 2 nodes only" in verdict.detail
    assert judge(facts, members(4, dead=1)).can_lose == 1
    facts = msgspec.structs.replace(facts, lacking=(MOVING, RARE))
    assert "no other node may fail" in judge(facts, members(4, dead=1)).headline


def test_tags_with_fewer_copies_are_not_promised_the_default():
    facts = msgspec.structs.replace(FACTS, double_copies=("orders",))
    assert (
        "3 copies (or fewer if its tag asked for that: orders)" in judge(facts, members(3)).detail
    )


def test_two_nodes_do_not_claim_two_replicas_too_early():
    facts = msgspec.structs.replace(FACTS, lacking=(MOVING,), copies=1)
    verdict = judge(facts, members(2))
    assert verdict.copies == 1
    assert "Files have two copies" not in verdict.detail


def test_a_full_disk_is_reported_beside_the_losses_that_are_survived():
    full, *others = members(3)
    verdict = judge(FACTS, [msgspec.structs.replace(full, space="read-only"), *others])
    assert (Level.WARNING, 1) == (verdict.level, verdict.can_lose)
    assert "The disk of n0 is full" in verdict.detail


def test_the_verdict_names_single_copy_tags_as_exceptions_to_fault_tolerance():
    facts = msgspec.structs.replace(FACTS, single_copies=("a", "b", "c", "d"))
    verdict = judge(facts, members(3))
    assert (verdict.level, verdict.can_lose) == (Level.GOOD, 1)
    assert verdict.headline.endswith("except in tags that asked for one copy: a, b, c and others")
    assert verdict.detail.startswith("Every other file has 3 copies")
    assert "with any node: a, b, c" in judge(facts, members(2, dead=1)).detail


def test_the_verdict_says_how_to_remove_a_job_without_voters():
    facts = msgspec.structs.replace(FACTS, stuck=("job/x",))
    assert "`peerdisco job purge JOB`" in judge(facts, members(3)).detail


@pytest.mark.parametrize(
    ("alive", "dead", "suspect", "words"),
    [(1, 0, 0, ""), (2, 1, 0, ""), (1, 1, 0, "1 of 2"), (2, 1, 2, "2 of 5"), (3, 3, 0, "3 of 6")],
)
def test_the_verdict_adds_a_caution_when_its_node_sees_no_majority(alive, dead, suspect, words):
    passing = MemberView(id="e", name="e", address="a:1", state=MemberState.ALIVE, ephemeral=True)
    caution = judge(FACTS, [*members(alive, dead, suspect), passing]).caution
    assert f"a sees no majority: only {words} nodes" in caution if words else not caution


def test_a_lost_zone_is_a_warning_even_after_the_layout_has_dropped_it():
    verdict = judge(msgspec.structs.replace(FACTS, lost_zones={"west": ("x", "y")}), members(4))
    assert verdict.level is Level.WARNING
    assert verdict.headline.endswith("zone west (x, y) is down")


def test_the_advised_command_uses_ids_for_nodes_with_equal_names():
    nodes = [msgspec.structs.replace(node, name="vm") for node in members(1, dead=2)]
    assert f"`peerdisco recover {nodes[1].id} {nodes[2].id}`" in judge(FACTS, nodes).detail


@pytest.mark.parametrize(
    ("alive", "dead", "replicas", "level", "can_lose", "words"),
    [
        (3, 0, 3, Level.WARNING, 0, "3 nodes alive, 1 of them faulty (n0: no disk); no other node"),
        (7, 0, 5, Level.WARNING, 1, "faulty (n0: no disk); can lose 1 more"),
        (2, 1, 3, Level.DANGER, 0, "(n2); some jobs and tags depend on a faulty node, and may"),
        (2, 0, 3, Level.DANGER, 0, "no disk); some jobs and tags depend on a faulty node"),
        (1, 2, 3, Level.DANGER, 0, "some jobs and tags are unavailable"),
    ],
)
def test_a_faulty_node_does_not_count(alive, dead, replicas, level, can_lose, words):
    first, *others = members(alive, dead)
    facts = msgspec.structs.replace(FACTS, register_replicas=replicas)
    verdict = judge(facts, [msgspec.structs.replace(first, fault="no disk"), *others])
    assert (verdict.level, verdict.can_lose) == (level, can_lose)
    assert words in verdict.headline
    assert verdict.detail.startswith("Repair n0")
    assert "recover n0" not in verdict.detail
