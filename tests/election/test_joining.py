"""Members that join again, having forgotten the group: when they may stand for election."""

import pytest

from peerdisco_election.messages import Append
from peerdisco_election.status import Cause, Role
from tests.election.world import Cluster

pytestmark = pytest.mark.quick


def test_joining_node_starts_an_election_after_the_leaders_last_append():
    """It had no timer before, and no further message gives it one."""
    cluster = Cluster()
    a = cluster.elect("a")
    cluster.propose(a)
    cluster.run(0.1)
    b = cluster["b"]
    b.begin_anew(a.core.known_commit, "abc")
    cluster.isolate("b")
    log = a.core.log
    entries = log.slice(1, log.last, 1 << 20, 10)
    b.step("a", Append(a.core.term, 0, 0, 1, entries[:1]))
    assert b.core.deadline is None
    b.step("a", Append(a.core.term, 1, 1, 1, entries[1:]))
    cluster.run(1.0)
    assert b.core.role.name is Role.PRE_CANDIDATE


def test_suspicion_of_the_leader_is_kept_while_a_joining_node_catches_up():
    """Its last messages may still be on their way when there is a failure hint."""
    cluster = Cluster(watched=True)
    a = cluster.elect("a")
    b = cluster["b"]
    b.begin_anew(a.core.known_commit, "abc")
    cluster.isolate("b")
    entries = a.core.log.slice(1, 1, 1 << 20, 10)
    b.step("a", Append(a.core.term, 0, 0, 0))
    b.run(lambda: b.core.suspect(cluster.now, Cause.FAILURE_HINT, soon=True))
    assert b.core.deadline is None
    b.step("a", Append(a.core.term, 0, 0, 0, entries))
    cluster.run(1.0)
    assert b.core.role.name is Role.PRE_CANDIDATE


async def test_forced_recovery_does_not_need_the_entries_committed_before_joining(
    make_net,
):
    """Of what was committed when it joined, the member that is kept may have nothing."""
    net = make_net()
    async with net.running("a"):
        group = await net.nodes["a"].create("g", "abc", net.machine("a"), floor=(9, 7))
        await net.nodes["a"].recover("g", timeout=9)
        assert 1 == await group.propose(b"x", timeout=9)
        net.kill("a")
        group = net.start("a").open("g", net.machine("a"))
        await group.wait_for_leader(timeout=9)
        assert 2 == await group.propose(b"y", timeout=9)
