"""The life of the layout's Raft group on real daemons: it grows from one voter to three, and a
voter that dies is replaced, the leader too."""

from peerdisco_sim.run.daemon import PEER_PORT, ReadyNodes, daemon
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.world import World


class Life:
    """A growing cluster and the layout group in it."""

    def __init__(self, world, knobs=None):
        self.world = world
        self._knobs = knobs or {}
        self.cluster = Cluster(world, daemon)
        self.ready = ReadyNodes()
        first = self.cluster.start("n1", (), self.ready, self._knobs)
        self._seeds = ((first.ip, PEER_PORT),)

    def join(self, name):
        self.cluster.start(name, self._seeds, self.ready, self._knobs)

    def agreed(self):
        """Who leads, and the names of the voters, when nothing is left to be done."""
        for name in self.cluster.running:
            node = self.ready.of(self.cluster.node(name))
            group = None if node is None else node.groups.get("layout")
            if node is None or group is None or not group.is_leader:
                continue
            if set(node.storage.layout.voters) == set(group.voters):
                return name, {self.ready.names[voter] for voter in group.voters}
        return None

    def until_voters(self, expected, seconds=60.0):
        """Let time pass until exactly these vote; the leader's name."""
        end = self.world.now + seconds
        while (found := self.agreed()) is None or found[1] != expected:
            assert self.world.now < end, f"{found}, not {expected}"
            assert not self.world.failures, self.world.failures[0].line()
            self.world.run_for(0.25)
        return found[0]


def test_layout_group_grows_and_replaces_dead_voters():
    """One, three, and three again without the leader that was killed."""
    with World(11) as world:
        life = Life(world)
        life.until_voters({"n1"})
        life.join("n2")
        life.join("n3")
        leader = life.until_voters({"n1", "n2", "n3"})
        life.join("n4")
        world.run_for(10.0)
        assert {"n1", "n2", "n3"} == (life.agreed() or ("", set()))[1]
        life.cluster.kill(leader)
        life.until_voters({"n1", "n2", "n3", "n4"} - {leader})


def test_the_group_keeps_its_three_voters_while_one_of_them_is_away_for_long():
    """Were it left out, two of three nodes would live, and the loss of one could end the group."""
    with World(13) as world:
        life = Life(world, {"layout.dead_after_s": 8.0})
        for name in ("n2", "n3"):
            life.join(name)
        leader = life.until_voters({"n1", "n2", "n3"})
        away = next(name for name in ("n2", "n3") if name != leader)
        life.cluster.kill(away)
        world.run_for(30.0)
        life.until_voters({"n1", "n2", "n3"})


def test_force_recovered_layout_group_readmits_abandoned_nodes():
    """They return with copies from before the recovery, and join again as new members."""
    with World(12) as world:
        life = Life(world)
        for name in ("n2", "n3"):
            life.join(name)
        life.until_voters({"n1", "n2", "n3"})
        for name in ("n2", "n3"):
            life.cluster.kill(name)
        world.run_for(15.0)
        kept = life.ready.of(life.cluster.node("n1"))
        assert kept is not None
        assert ("layout",) == kept.api.cluster.status().stuck
        recovering = life.cluster.node("n1").spawn(
            kept.api.raft.recover("layout", "n1", confirmed=True)
        )
        assert world.run_until_done(recovering, 30.0).done
        life.until_voters({"n1"})
        for name in ("n2", "n3"):
            life.cluster.restart(name)
        life.until_voters({"n1", "n2", "n3"})
        assert () == kept.api.cluster.status().stuck
