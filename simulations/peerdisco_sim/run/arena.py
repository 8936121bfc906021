"""The arena: a cluster of real daemons with its clients, workloads, checkers and recorded events.

Workloads and checkers use it; it depends on neither them nor faults. `campaign/execute.py` puts the
parts together and runs a schedule. The protocols of checkers and workloads are at the end.
"""

from __future__ import annotations

import asyncio
import enum
import functools
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from peerdisco.node.node import Node
from peerdisco_common.addresses import Address
from peerdisco_sim.run.client import Client
from peerdisco_sim.run.daemon import PEER_PORT, ReadyNodes, daemon
from peerdisco_sim.run.earlier_release import EarlierReleases
from peerdisco_sim.run.schedule import Place, Schedule, Value
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.failures import Failure
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.recorder import Recorder
from peerdisco_sim.world.world import World

SEEDS_MAX = 3


class Phase(enum.StrEnum):
    """The phase of a run."""

    BOOT = "boot"
    FAULTS = "faults"
    """The safety phase: anything may fail, and progress is not required."""
    RECOVERY = "recovery"
    """The liveness phase: most machines (the core) are healed, and all work must finish."""
    REST = "rest"
    """The phase of the final checks, after all workloads are done."""


class Arena:
    """One run.

    Attributes:
        ready: The product's nodes by name; prefer `node(name)`, which omits those that are down.
        stopping: Whether workloads should finish.
        core: Names of the machines that were healed for the recovery phase; empty before.
        born: When each node's machine was added.
        writing: How many client writes each node is handling.
        clients: All clients so far; each has its own random stream.
        histories: Requests and responses of workloads, by subject, for the checkers.
    """

    def __init__(self, world: World, schedule: Schedule) -> None:
        self.world = world
        self.schedule = schedule
        self.recorder = Recorder(lambda: world.now)
        self.ready = ReadyNodes(self._observe, self._note_ready, self._note_ended)
        self.cluster = Cluster(world, daemon)
        self.phase = Phase.BOOT
        self.stopping = False
        self.core: tuple[str, ...] = ()
        self.born: dict[str, float] = {}
        self.writing: dict[str, int] = {}
        self.histories: dict[str, object] = {}
        self.settings: dict[str, dict[str, Value]] = {}
        """Settings of individual nodes, effective from their next boot."""
        self.clients: list[Client] = []
        self._supervisors: list[Callable[[str], None]] = []
        self._clients: dict[str, Client] = {}
        self._observers: list[Callable[[str, Node], None]] = [EarlierReleases().observe]
        world.on_failure = self._note_failure

    # -- nodes -------------------------------------------------------------------------------

    def add_node(self, name: str) -> SimNode:
        """Boot a daemon on a new machine; it joins through the first machines."""
        self.recorder.note("boot", "a new machine", name)
        self.born[name] = self.world.now
        return self.cluster.start(name, *self._arguments(name))

    def boot(self, name: str) -> None:
        """Restart the daemon of a machine, killing it if it runs."""
        self.recorder.note("boot", "again", name)
        self.cluster.restart(name, *self._arguments(name))

    def _arguments(self, name: str) -> tuple[object, ...]:
        knobs = {**self.schedule.knobs, **self.settings.get(name, {})}
        return self._seeds(name), self.ready, knobs, self.place(name)

    def place(self, name: str) -> Place:
        """The zone and capacity of a node; the schedule has those of the first nodes."""
        places = {f"n{number}": place for number, place in enumerate(self.schedule.places, 1)}
        return places.get(name, Place())

    def on_ended(self, callback: Callable[[str], None]) -> None:
        """Call back with the name of each node whose process exits by itself."""
        self._supervisors.append(callback)

    def _seeds(self, name: str) -> tuple[Address, ...]:
        others = [other for other in self.permanent if other != name]
        return tuple((self.cluster.node(other).ip, PEER_PORT) for other in others[:SEEDS_MAX])

    def node(self, name: str) -> Node | None:
        """The product's node of that name when its process is up and ready, else None."""
        return self.ready.of(self.cluster.node(name))

    @property
    def up(self) -> list[str]:
        """Names of the nodes that are up and ready, in the order in which they were added."""
        return [name for name in self.cluster.names if self.node(name) is not None]

    @property
    def permanent(self) -> list[str]:
        """Names of the machines that are not ephemeral."""
        return [name for name in self.cluster.names if not self.place(name).ephemeral]

    def observe(self, callback: Callable[[str, Node], None]) -> None:
        """Call back with name and node at each boot, after the node is built and before it runs.

        Checkers install their hooks here, in `begin`.
        """
        self._observers.append(callback)

    def name_of(self, node_id: str) -> str:
        """The name of a node's machine; a prefix of the id if it is unknown."""
        return self.ready.names.get(node_id, node_id[:8])

    def id_of(self, name: str) -> str:
        """The newest node id of a machine, which changes with a lost disk; empty if it has none."""
        ids = [node_id for node_id, known in self.ready.names.items() if known == name]
        return ids[-1] if ids else ""

    # -- clients -----------------------------------------------------------------------------

    def client(self, name: str) -> Client:
        """The REST client of a client machine, created on first use."""
        if name not in self._clients:
            self._clients[name] = Client(self, self.machine(name))
        return self._clients[name]

    def machine(self, name: str) -> SimNode:
        """A machine for clients, created on first use. Faults do not affect it."""
        found = self.world.nodes.get(name)
        if found is None:
            found = SimNode(self.world, name)
            found.boot(_idle)
        return found

    def spawn(
        self, coroutine_function: Callable[[], Coroutine[Any, Any, object]], on: str
    ) -> asyncio.Task[Any]:
        """Run a workload's process on a client machine; survives all crashes of nodes.

        An unhandled exception in it is a violation.
        """
        task: asyncio.Task[Any] = self.machine(on).spawn(coroutine_function())
        task.add_done_callback(functools.partial(self._spawned_ended, on))
        return task

    # -- violations --------------------------------------------------------------------------

    def fail(self, invariant: str, detail: str, node: str = "") -> None:
        """Record a violation and end the run; never raises."""
        self.world.fail(invariant, detail, node)

    def _note_failure(self, failure: Failure) -> None:
        """Record every failure, including the world's own, such as unhandled exceptions."""
        what = f"{failure.name}: {failure.gist}"
        self.recorder.note("violation", what, failure.node, invariant=failure.name)

    def enter(self, phase: Phase) -> None:
        self.phase = phase
        self.recorder.note("phase", phase.value)

    def _observe(self, name: str, node: Node) -> None:
        for callback in self._observers:
            callback(name, node)

    def _note_ready(self, name: str, node: Node) -> None:
        self.recorder.note("ready", f"id {node.identity.node_id}", name)

    def _note_ended(self, name: str, reason: str) -> None:
        self.recorder.note("down", reason, name)
        for supervisor in () if self.world.closing else self._supervisors:
            supervisor(name)

    def _spawned_ended(self, machine: str, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error  # the machine's loop reports it as an unhandled exception
        del machine


async def _idle() -> None:
    await asyncio.get_running_loop().create_future()


class Checker(Protocol):
    """Checks one invariant, or a few that belong together.

    Attributes:
        name: The key in `checkers.CHECKERS`.
    """

    name: str

    def begin(self, arena: Arena) -> None:
        """Install hooks before the first boot. A hook costs O(1) and calls `arena.fail`."""

    def at_rest(self) -> None:
        """Run the final checks; called once, when the core has settled."""


class Workload(Protocol):
    """Requests to the cluster, with known results.

    Attributes:
        name: The key in `workloads.WORKLOADS`.
        operations: How many client operations it has completed.
    """

    name: str
    operations: int

    async def run(self, arena: Arena) -> None:
        """Work on a client machine until done, or until `arena.stopping`."""

    def verify(self) -> None:
        """Compare the results with the expected ones, after the cluster has settled."""
