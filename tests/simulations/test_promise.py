"""The verdict on real daemons: nothing is promised before it holds, and all nodes agree."""

import pytest

from peerdisco.jobpack import PYTHON, build
from peerdisco.messages import JobSpec
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.coordination.state.messages import Form
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_common.fault_tolerance import judge
from peerdisco_common.rest import errors
from peerdisco_sim.run.daemon import PEER_PORT
from peerdisco_sim.run.schedule import Place
from peerdisco_sim.workloads.programs import count_words
from peerdisco_sim.world.world import World
from tests.peerdisco.node.joining.layouts import Spread

NAMES = ("n1", "n2", "n3", "n4", "n5")
AGREED_S = 5.0


def verdicts(spread, *names):
    views = [spread.node(name).api.cluster for name in names]
    return [judge(view.status(), view.members()) for view in views]


def until(world, condition, seconds):
    end = world.now + seconds
    while not condition():
        assert world.now < end
        world.run_for(0.1)


def test_the_status_reports_no_fault_tolerance_while_data_moves():
    with World(41) as world:
        spread = Spread(world, NAMES[:4])
        until(world, lambda: verdicts(spread, "n1")[0].can_lose == 1, 10.0)
        world.run_for(AGREED_S)
        assert [1] * 4 == [each.can_lose for each in verdicts(spread, *NAMES[:4])]
        spread.cluster.start("n5", ((spread.cluster.node("n1").ip, PEER_PORT),), spread.ready)
        until(world, lambda: len(spread.node("n1").storage.layout.nodes) == 5, 20.0)
        moving = spread.node("n1").storage.layout.since
        while any(
            node.storage.layout.previous or node.storage._repair._core._scanned_placement < moving
            for node in map(spread.node, NAMES)
        ):
            assert [0] * 5 == [each.can_lose for each in verdicts(spread, *NAMES)]
            world.run_for(0.1)
        world.run_for(AGREED_S)
        assert [1] * 5 == [each.can_lose for each in verdicts(spread, *NAMES)]


def test_all_nodes_report_a_stuck_job_that_only_one_node_knows():
    """Regression: when two of a job's three voters were lost, only the third reported that."""
    with World(42) as world:
        spread = Spread(world, NAMES)
        voters = tuple(spread.node(name).identity.node_id for name in ("n1", "n4", "n5"))
        for name in ("n4", "n5", "n1"):
            form = Form("x", voters, campaign=name == "n1")
            joining = spread.node(name).coordination.groups.form(form)
            world.run_until_done(spread.cluster.node(name).spawn(joining), 5.0)
        for name in ("n4", "n5"):
            spread.cluster.kill(name)
        world.run_for(10.0)
        for name in NAMES[:3]:
            stuck = spread.node(name).api.cluster.status().stuck
            # The two lost nodes may also be voters of the layout's group.
            assert {"job/x"} == set(stuck) - {"layout"}


def done(spread, name, work):
    return spread.world.run_until_done(spread.cluster.node(name).spawn(work), 30.0)


def test_a_job_that_lost_all_its_voters_is_shown_until_it_is_purged():
    """Its record has to be found on the disks: all nodes that have it restart meanwhile."""
    with World(43) as world:
        stores = NAMES[:3]
        spread = Spread(world, stores)
        seeds = ((spread.cluster.node("n1").ip, PEER_PORT),)
        for name in "xyz":
            spread.cluster.start(name, seeds, spread.ready, {}, Place(stores=False))
        world.run_for(AGREED_S)
        voters = {spread.node(name).identity.node_id: name for name in "xyz"}
        spread.node("x").members.zones = lambda: voters
        spec = JobSpec("j", "ann", (StageSpec("map", Grouping.SPLIT),), (("raw://a",),), 1, PYTHON)
        for name in (*stores, *"xyz"):
            node = spread.node(name)
            node.members.paused = node.members.alive  # so the job waits
        done(
            spread,
            "x",
            spread.node("x").coordination.jobs.submit(build(spec, {"map": count_words})),
        )
        for name in "xyz":
            spread.cluster.kill(name)
        for name in stores:
            spread.cluster.restart(
                name, seeds * (name != "n1"), spread.ready, {"coordination.voters_lost_s": 30.0}
            )
            world.run_for(AGREED_S)
        jobs = JobsApi(spread.node("n3").coordination.jobs, str, None, None)
        page = done(spread, "n3", jobs.list(prefix="", after="", limit=9))
        assert ([("j", "ann", "active")], False) == (
            [(one.name, one.owner, one.state) for one in page.jobs],
            page.incomplete,
        )
        assert all("unavailable: job/j" in one.headline for one in verdicts(spread, *stores))
        with pytest.raises(errors.Unavailable, match="paused until a majority is back"):
            done(spread, "n3", jobs.status("j"))
        world.run_for(30.0)
        with pytest.raises(errors.Conflict, match="job 'j' is lost: 3 of the 3 nodes"):
            done(spread, "n3", jobs.status("j"))
        done(spread, "n3", spread.node("n3").coordination.jobs.purge("j"))
        assert not done(spread, "n3", jobs.list(prefix="", after="", limit=9)).jobs
        until(world, lambda: all(one.can_lose for one in verdicts(spread, *stores)), 10.0)
        assert not world.failures


@pytest.mark.ci
def test_all_nodes_name_the_tags_that_asked_for_one_copy():
    with World(44) as world:
        spread = Spread(world, NAMES)
        tags = spread.node("n1").storage.tags
        asked = {"a": ("replicas", "1"), "b": ("replicas", "2"), "c": ("durability", "local")}
        for name, (key, value) in asked.items():
            done(spread, "n1", tags.append(name, [["raw://x"]]))
            done(spread, "n1", tags.set_attribute(name, f"ddfs:{key}", value))

        def all_end_with(words):
            return all(one.headline.endswith(words) for one in verdicts(spread, *NAMES))

        until(world, lambda: all_end_with("tags that asked for one copy: a, c"), 15.0)
        done(spread, "n1", tags.delete("a"))
        done(spread, "n1", tags.delete_attribute("c", "ddfs:durability"))
        until(world, lambda: all_end_with("without losing data or jobs"), 15.0)
