"""What gossip would say about the members. The test decides it, and all nodes know it at once."""

from collections.abc import Callable

from peerdisco.node.status.usable import UsableMembers


class Members(UsableMembers):
    """The `ClusterMembers` of a node, read from the attributes of the world."""

    def __init__(self, world):
        self.world = world
        self.callbacks: list[Callable[[object], None]] = []

    def for_storage(self):
        """The storage also sees a node that does nothing but store data."""

        def alive():
            keepers = (node.id for node in self.world.layout.nodes)
            return sorted({*self.alive(), *(one for one in keepers if one not in self.world.nodes)})

        members = UsableMembers()
        members.alive = alive
        return members

    def alive(self):
        return sorted(self.world.seen_alive)

    def suspected(self):
        return sorted(self.world.suspected)

    def known(self):
        return sorted({*self.world.seen_alive, *self.world.nodes})

    def permanent(self):
        return self.alive()

    def without_ephemeral(self, nodes):
        return list(nodes)

    def recent(self, absent_s):
        since = self.world.now - absent_s
        return [*self.alive(), *(node for node, at in self.world.died_at.items() if at >= since)]

    def removed(self):
        return self.world.removed

    def name_of(self, node):
        return node

    def zones(self):
        zones = {node: self.world.zones.get(node, node) for node in self.known()}
        return {node: zone for node, zone in zones.items() if zone is not None}

    def group_size(self):
        return 3

    def unfit(self, spec):
        python = spec.python
        return [node for node in self.alive() if self.world.pythons.get(node, python) != python]

    def capacities(self):
        return {name: node.execution.capacity for name, node in self.world.nodes.items()}

    def paused(self):
        return [name for name in self.alive() if self.world.nodes[name].pauses.own]

    def hung(self):
        return []

    def wires(self):
        known = self.alive() if self.world.are_strangers else self.known()
        return {node: self.world.wire(node) for node in known}

    def subscribe(self, callback):
        self.callbacks.append(callback)


class Pauses:
    """Whether a node is paused; the others know it at once."""

    def __init__(self):
        self.own: str | None = None
        self.callbacks: list[Callable[[], None]] = []

    def subscribe(self, callback):
        self.callbacks.append(callback)

    def note_success(self):
        pass

    def change(self, own):
        self.own = own
        for callback in self.callbacks:
            callback()
