"""Simulated nodes that agree on a layout."""

from peerdisco.node.status.facts import LAYOUT_KEY
from peerdisco_gossip import MemberState
from peerdisco_sim.run.daemon import PEER_PORT, ReadyNodes, daemon
from peerdisco_sim.world.cluster import Cluster


class Spread:
    """A cluster, and the nodes in it that announce the layout."""

    def __init__(self, world, names, settings=None):
        self.world = world
        self.cluster, self.ready = Cluster(world, daemon), ReadyNodes()
        first = self.cluster.start(names[0], (), self.ready, settings)
        for name in names[1:]:
            self.cluster.start(name, ((first.ip, PEER_PORT),), self.ready, settings)
        self.until_all_hold_data(names)

    def node(self, name):
        found = self.ready.of(self.cluster.node(name))
        assert found is not None, f"{name} is not ready"
        return found

    def group(self, name):
        found = self.node(name).groups.get("layout")
        assert found is not None
        return found

    def roles(self, names):
        """The leader of the layout's group, its other voters, and a node that is no member."""
        voters = [name for name in names if "layout" in self.node(name).groups.names()]
        leader = next(name for name in voters if self.group(name).is_leader)
        stranger = next(name for name in names if name not in voters)
        return leader, [name for name in voters if name != leader], stranger

    def ask(self, sender, receiver, method, body=b""):
        """The response of one node to another."""
        to = self.node(receiver).identity.node_id
        call = self.node(sender).peers.call(to, method, body, timeout=5.0)
        return self.world.run_until_done(self.cluster.node(sender).spawn(call), 6.0)

    def change_voters(self, leader, names):
        """Start to replace the voters."""
        voters = [self.node(name).identity.node_id for name in names]
        change = self.group(leader).change_voters(voters, timeout=5.0)
        return self.cluster.node(leader).spawn(change)

    def until_all_hold_data(self, names):
        """Wait until all nodes store data and know it, and three seconds longer."""
        end = self.world.now + 30.0
        while not all(
            self.ready.of(self.cluster.node(name))
            and len(self.node(name).storage.layout.nodes) == len(names)
            for name in names
        ):
            assert self.world.now < end
            self.world.run_for(0.25)
        self.world.run_for(3.0)

    def tellers(self, witness, names):
        """The living nodes that announce the current layout, as one node sees them."""
        node = self.node(witness)
        epoch = b"%d" % node.storage.layout.epoch
        ids = [
            member.id
            for member in node.membership.members()
            if member.state is MemberState.ALIVE and member.metadata.get(LAYOUT_KEY) == epoch
        ]
        return [name for name in names if self._id(name) in ids]

    def _id(self, name):
        return next(node for node, known in self.ready.names.items() if known == name)
