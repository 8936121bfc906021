"""`ClusterRecovery` in simulated clusters."""

import pytest

from peerdisco.node.coordination.errors import JobLost, JobUnreachable
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco_common.rest.errors import Conflict, NotFound
from peerdisco_dht import SetReplicas
from peerdisco_sim.measure.small_job import small_pack

pytestmark = pytest.mark.ci


def assert_healthy(site, name):
    site.world.run_for(15.0)
    view = site.status(name)
    assert (view.dead, view.verdict.caution, view.facts.stuck) == (0, "", ())
    assert view.verdict.level != "danger"
    assert not site.node(name).storage.layout.previous


def test_one_survivor_continues_although_it_restarts_after_every_step(site):
    site.write("a", "monday")
    site.world.run_for(12.0)
    site.stop("ab")
    site.world.run_for(20.0)
    assert "`peerdisco recover a b`" in site.status("c").verdict.detail
    plan = site.advance("c", "ab", confirmed=False)
    assert (plan.survivors, plan.stale_tags, plan.pauses_schedules) == (("c",), 1.0, True)
    assert not site.node("c").storage.layout.lost
    for _ in range(3):
        site.stop("c")
        site.start("c")
        plan = site.advance("c", "ab")
    assert plan.done
    assert site.read("c") == "monday"
    assert_healthy(site, "c")


def test_a_recovery_needs_exactly_the_silent_nodes(site):
    site.stop("a")
    with pytest.raises(Conflict, match="b responds"):
        site.advance("c", "ab")
    site.stop("b")
    with pytest.raises(Conflict, match=r"do not respond either.*: b\."):
        site.advance("c", "a")
    with pytest.raises(NotFound, match="no node 'x'"):
        site.advance("c", "abx")
    assert not site.node("c").storage.layout.lost


def test_a_node_that_another_survivor_reaches_is_not_given_up(site):
    site.cluster.partition("a", "c")
    for _ in range(10):
        assert site.advance("c", "a").step == "waiting until no node has contact with a"
        site.world.run_for(2.0)


def test_the_loss_of_a_minority_loses_nothing_and_pauses_nothing(site):
    site.stop("a")
    plan = site.advance("c", "a", confirmed=False)
    assert (plan.stale_tags, plan.lost_tags, plan.pauses_schedules) == (0, 0, False)
    site.recover("c", "a")
    assert_healthy(site, "b")


@pytest.mark.parametrize("site", ["abcde"], indirect=True)
def test_two_survivors_recover_at_once_without_any_voter_of_the_layout(site):
    tags = [f"tag{number}" for number in range(30)]
    for tag in tags:
        site.write("a", tag, tag)
    leader, followers, _ = site.roles("abcde")
    lost = [leader, *followers]
    survivors = [name for name in "abcde" if name not in lost]
    rows = [row for name in survivors for row in site.snapshot(name).scan(b"", b"~", 999, False)]
    held = [tag for tag in tags if any(key.endswith(tag.encode()) for key, _ in rows)]
    site.stop(lost)
    site.world.run_for(30.0)
    assert site.advance(survivors[0], lost, confirmed=False).lost_tags > 0
    for name in survivors:
        site.cluster.node(name).spawn(site.node(name).recovery.advance(lost, confirmed=True))
    site.recover(survivors[0], lost)
    assert_healthy(site, survivors[1])
    assert len(held) > 20
    assert [site.read(survivors[1], tag) for tag in held] == held


def test_nodes_that_were_given_up_do_not_start_again(site):
    site.stop("ab")
    site.recover("c", "ab")
    site.start("ab")
    assert all("given this node up" in site.exits[name] for name in "ab")
    assert_healthy(site, "c")


def test_a_survivor_from_a_snapshot_prevails_when_the_lost_nodes_were_only_cut_off(site):
    site.world.run_for(12.0)
    snapshot = site.snapshot("c")
    site.write("a", "monday")
    site.world.run_for(3.0)
    site.cluster.partition("ab", "c")
    site.restore("c", snapshot)
    site.start("c")
    site.recover("c", "ab")
    site.write("c", "tuesday")
    for number in range(6):  # The other side's layout reaches a higher epoch.
        site.do("a", site.node("a").layout_group.change(SetReplicas(4 - number % 2)))
        site.world.run_for(2.0)
    assert site.node("a").storage.layout.epoch > site.node("c").storage.layout.epoch
    site.cluster.heal()
    site.world.run_for(90.0)
    assert sorted(site.exits) == ["a", "b"]
    assert site.read("c") == "tuesday"
    assert_healthy(site, "c")


@pytest.mark.parametrize("outage", ["reboot", "partition"])
def test_a_survivor_has_the_tags_from_its_earlier_outage(site, outage):
    site.write("a", "monday")
    site.stop("c") if outage == "reboot" else site.cluster.isolate("c")
    site.write("a", "tuesday")
    site.write("a", "new", "late")
    if outage == "reboot":
        site.start("c")
    else:
        site.world.run_for(60.0)
        site.cluster.heal()
        site.world.run_for(45.0)
    site.stop("ab")
    site.recover("c", "ab")
    assert (site.read("c"), site.read("c", "late")) == ("tuesday", "new")


@pytest.mark.parametrize("has_log", [True, False])
def test_a_job_is_not_reported_as_lost_between_the_steps(site, has_log):
    for name in "abc":
        site.do("c", site.node("c").api.nodes.pause(name, "the job must stay active"))
    jobs = site.node("c").coordination.jobs
    site.do("c", jobs.submit(small_pack("small@1")))
    site.world.run_for(3.0)
    site.stop("ab")
    if not has_log:
        site.do("c", site.node("c").coordination.groups._leave("small@1"))
    site.world.run_for(40.0)
    plan = site.advance("c", "ab")
    assert (plan.continued_jobs if has_log else plan.killed_jobs) == ("small@1",)
    with pytest.raises(JobUnreachable) as raised:
        site.do("c", jobs.status("small@1"))
    assert not isinstance(raised.value, JobLost)
    site.recover("c", "ab")
    phase = site.do("c", jobs.status("small@1")).status
    assert phase is (JobPhase.ACTIVE if has_log else JobPhase.KILLED)
