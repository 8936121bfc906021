"""The verdict on real daemons: nothing is promised before it holds, and all nodes agree."""

from peerdisco.coordination.state.messages import Form
from peerdisco_sim.run.daemon import PEER_PORT
from peerdisco_sim.world.world import World
from peerdisco_webui.verdict import judge
from tests.peerdisco.test_layout_group import Spread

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


def test_while_registers_and_files_move_no_node_may_be_lost():
    with World(41) as world:
        spread = Spread(world, NAMES[:4])
        until(world, lambda: verdicts(spread, "n1")[0].can_lose == 1, 10.0)
        world.run_for(AGREED_S)
        assert [1] * 4 == [each.can_lose for each in verdicts(spread, *NAMES[:4])]
        spread.cluster.start("n5", ((spread.cluster.node("n1").ip, PEER_PORT),), spread.ready)
        until(world, lambda: len(spread.node("n1").storage.layout.nodes) == 5, 20.0)
        moving = spread.node("n1").storage.layout.since
        while any(
            node.storage.layout.previous or node.storage._repair._coverage._since < moving
            for node in map(spread.node, NAMES)
        ):
            assert [0] * 5 == [each.can_lose for each in verdicts(spread, *NAMES)]
            world.run_for(0.1)
        world.run_for(AGREED_S)
        assert [1] * 5 == [each.can_lose for each in verdicts(spread, *NAMES)]


def test_a_job_that_only_one_node_knows_of_stands_still_in_the_eyes_of_all():
    """Two of its three nodes were lost for good, and only the third said so."""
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
        assert [("job/x",)] * 3 == [
            spread.node(name).api.cluster.status().stuck for name in NAMES[:3]
        ]
