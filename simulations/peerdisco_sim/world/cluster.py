"""A simulated cluster whose nodes all run one program, with methods to inject faults.

The program is an async function; every boot calls it again with the arguments of its node, so a
restarted node begins as a real daemon does: with its disk and nothing else. All methods may be
called between runs, from `world.after` callbacks and from inside a node's code.
"""

import collections
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from peerdisco_sim.network.network import Conditions
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.world import World

type Main = Callable[..., Coroutine[Any, Any, object]]

_DRIFT_PPM_MAX = 100.0
_SKEW_S_MAX = 2.0


class Cluster:
    """A group of simulated machines that run the same program.

    Args:
        main: Called as `main(node, *arguments)` at every boot; the daemon's main coroutine.
    """

    def __init__(self, world: World, main: Main) -> None:
        self.world = world
        self.faults: collections.Counter[str] = collections.Counter()
        """How often each kind of fault was injected."""
        self._main = main
        self._arguments: dict[str, tuple[Any, ...]] = {}
        self._clocks = world.stream("clocks")
        self._clients = 0

    # -- nodes -------------------------------------------------------------------------------

    def start(self, name: str, *arguments: Any) -> SimNode:
        """Add a node with its own clock drift and skew, and boot it."""
        drift = self._clocks.uniform(-_DRIFT_PPM_MAX, _DRIFT_PPM_MAX)
        skew = self._clocks.uniform(-_SKEW_S_MAX, _SKEW_S_MAX)
        node = SimNode(self.world, name, drift_ppm=drift, skew_s=skew)
        self._arguments[name] = arguments
        self._boot(node)
        return node

    def node(self, name: str) -> SimNode:
        return self.world.nodes[name]

    @property
    def names(self) -> list[str]:
        """The names of all nodes of the cluster, in the order in which they were added."""
        return list(self._arguments)

    @property
    def running(self) -> list[str]:
        """The names of the nodes whose process is running."""
        return [name for name in self._arguments if self.node(name).is_running]

    # -- faults ------------------------------------------------------------------------------

    def kill(self, name: str) -> None:
        """Kill a node's process, as `kill -9` does.

        Its connections are reset, but the page cache survives.
        """
        self._count("kill")
        self.node(name).kill()

    def cut_power(self, name: str) -> None:
        """Cut a node's power: it falls silent, and unsynced data is lost or torn."""
        self._count("power cut")
        self.node(name).cut_power()

    def restart(self, name: str, *arguments: Any) -> None:
        """Restart a node, first killing it if it is running.

        The node gets the new arguments if any are given, and otherwise its previous ones.
        """
        self._count("restart")
        node = self.node(name)
        node.kill()
        if arguments:
            self._arguments[name] = arguments
        self._boot(node)

    def pause(self, name: str, seconds: float) -> None:
        """Freeze a node's process for `seconds` of virtual time."""
        self._count("pause")
        self.node(name).pause(seconds)

    def partition(self, left: Iterable[str], right: Iterable[str]) -> None:
        """Cut two groups of nodes off from each other."""
        self._count("partition")
        self.world.network.partition(map(self.node, left), map(self.node, right))

    def cut(self, sources: Iterable[str], targets: Iterable[str]) -> None:
        """Drop all packets in one direction."""
        self._count("one-way cut")
        self.world.network.cut(map(self.node, sources), map(self.node, targets))

    def isolate(self, name: str) -> None:
        """Cut a node off from all other machines, clients included."""
        self._count("isolation")
        others = [node for node in self.world.nodes.values() if node.name != name]
        self.world.network.partition([self.node(name)], others)

    def clog(self, name: str, seconds: float) -> None:
        """Delay a node's traffic for `seconds`, then deliver it in one burst."""
        self._count("clog")
        self.world.network.clog(self.node(name), seconds)

    def degrade(self, conditions: Conditions) -> None:
        """Set the latency, loss and bandwidth of all links."""
        self._count("degradation")
        self.world.network.conditions = conditions

    def heal(self) -> None:
        """Undo every network fault."""
        self.world.network.heal()

    # -- clients -----------------------------------------------------------------------------

    def client[T](self, function: Callable[[], Coroutine[Any, Any, T]], *, timeout: float) -> T:
        """Run a coroutine on a new machine; return its result or raise its exception.

        Raises TimeoutError when it takes more than `timeout` virtual seconds.
        """
        self._clients += 1
        node = SimNode(self.world, f"client-{self._clients}")
        return self.world.run_until_done(node.run(function), timeout)

    def _boot(self, node: SimNode) -> None:
        arguments = self._arguments[node.name]
        node.boot(lambda: self._main(node, *arguments))

    def _count(self, kind: str) -> None:
        self.faults[kind] += 1
