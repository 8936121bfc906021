"""Defines `Arena`, the shared state of one simulated run: its cluster, clients and events.

Workloads and checkers use the arena, but the arena does not depend on them or on faults.
`campaign/execute.py` combines these parts and runs a schedule. The `Checker` and `Workload`
protocols are at the end of this module.
"""

import asyncio
import enum
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Protocol

from peerdisco.node.assembly import Node
from peerdisco_common.addresses import Address
from peerdisco_sim.run.client import Client
from peerdisco_sim.run.daemon import PEER_PORT, ReadyNodes, daemon
from peerdisco_sim.run.schedule import Place, Schedule, Value
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.failures import Failure
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.recorder import Recorder
from peerdisco_sim.world.world import World

SEEDS_MAX = 3


class Phase(enum.StrEnum):
    """The phases of a simulated run, in order."""

    BOOT = "boot"
    FAULTS = "faults"
    """The safety phase: anything may fail, and progress is not required."""
    RECOVERY = "recovery"
    """The liveness phase: most machines (the core) are healed, and all work must finish."""
    REST = "rest"
    """The phase of the final checks, after all workloads are done."""


class Arena:
    """The state of one simulated run, which workloads, checkers and faults share.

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
        self._observers: list[Callable[[str, Node], None]] = []
        world.on_failure = self._note_failure

    # -- nodes -------------------------------------------------------------------------------

    def add_node(self, name: str) -> SimNode:
        """Start a daemon on a new machine, which joins the cluster through the first machines."""
        self.recorder.note("boot", "a new machine", name)
        self.born[name] = self.world.now
        return self.cluster.start(name, *self._arguments(name))

    def boot(self, name: str) -> None:
        """Restart the daemon on a machine, first killing it if it is running."""
        self.recorder.note("boot", "again", name)
        self.cluster.restart(name, *self._arguments(name))

    def _arguments(self, name: str) -> tuple[object, ...]:
        knobs = {**self.schedule.knobs, **self.settings.get(name, {})}
        return self._seeds(name), self.ready, knobs, self.place(name)

    def place(self, name: str) -> Place:
        """Return a node's zone and resources from the schedule, or the defaults if it has none."""
        places = {f"n{number}": place for number, place in enumerate(self.schedule.places, 1)}
        return places.get(name, Place())

    def on_ended(self, callback: Callable[[str], None]) -> None:
        """Register a callback that receives the name of each node whose process exits by itself."""
        self._supervisors.append(callback)

    def _seeds(self, name: str) -> tuple[Address, ...]:
        others = [other for other in self.permanent if other != name]
        return tuple((self.cluster.node(other).ip, PEER_PORT) for other in others[:SEEDS_MAX])

    def node(self, name: str) -> Node | None:
        """Return the daemon's `Node` object on the named machine, or None if it is not ready."""
        return self.ready.of(self.cluster.node(name))

    @property
    def up(self) -> list[str]:
        """Names of the nodes that are up and ready, in the order in which they were added."""
        return [name for name in self.cluster.names if self.node(name) is not None]

    def nodes(self, names: Iterable[str]) -> dict[str, Node]:
        """Return the nodes of those named machines that are ready, by name."""
        return {name: node for name in names if (node := self.node(name)) is not None}

    @property
    def permanent(self) -> list[str]:
        """Names of the machines that are not ephemeral."""
        return [name for name in self.cluster.names if not self.place(name).ephemeral]

    def observe(self, callback: Callable[[str, Node], None]) -> None:
        """Register a callback that receives the name and the `Node` whenever a daemon starts.

        The callback runs after the node is constructed and before it runs. Checkers register in
        their `begin` method, and install their hooks in the callback. For nodes that are already
        ready, the callback runs at once.
        """
        self._observers.append(callback)
        for name, node in self.nodes(self.cluster.names).items():
            callback(name, node)

    def name_of(self, node_id: str) -> str:
        """Return the name of a node's machine, or a prefix of the node ID if it is unknown."""
        return self.ready.names.get(node_id, node_id[:8])

    def id_of(self, name: str) -> str:
        """Return a machine's newest node ID, or "". The ID changes when the disk is lost."""
        ids = [node_id for node_id, known in self.ready.names.items() if known == name]
        return ids[-1] if ids else ""

    # -- clients -----------------------------------------------------------------------------

    def client(self, name: str) -> Client:
        """Return the REST client of the named client machine, creating both on first use."""
        if name not in self._clients:
            self._clients[name] = Client(self, self.machine(name))
        return self._clients[name]

    def machine(self, name: str) -> SimNode:
        """Return the named client machine, creating it on first use. It never crashes."""
        machine = self.world.nodes.get(name)
        if machine is None:
            machine = SimNode(self.world, name)
            machine.boot(_idle)
        return machine

    def spawn(
        self, coroutine_function: Callable[[], Coroutine[Any, Any, object]], on: str
    ) -> asyncio.Task[Any]:
        """Run a coroutine on the client machine named `on`, where node crashes do not affect it.

        An unhandled exception in the coroutine is a violation.
        """
        task: asyncio.Task[Any] = self.machine(on).spawn(coroutine_function())
        task.add_done_callback(self._spawned_ended)
        return task

    # -- violations --------------------------------------------------------------------------

    def fail(self, invariant: str, detail: str, node: str = "") -> None:
        """Record a violation of a rule, and stop the run. This method never raises."""
        self.world.fail(invariant, detail, node)

    def _note_failure(self, failure: Failure) -> None:
        """Record a failure as an event of the run.

        This includes failures that the simulated world reports itself, such as unhandled
        exceptions.
        """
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
        if self.world.closing:
            return
        for supervisor in self._supervisors:
            supervisor(name)

    def _spawned_ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error  # the machine's loop reports it as an unhandled exception


async def _idle() -> None:
    await asyncio.get_running_loop().create_future()


class Checker:
    """The base class of checkers. Each checks one invariant, or a few that belong together.

    Attributes:
        marks: How often each rare branch was reached; see `checkers/marks.py`.
    """

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self.marks: Counter[str] = Counter()

    def begin(self) -> None:
        """Install the checker's hooks, before any node starts.

        Each hook must take constant time, and reports violations by calling `arena.fail`.
        """

    def waiting_for(self) -> str:
        """Describe the condition for which the recovery phase must still wait, if there is one."""
        return ""

    def at_rest(self) -> None:
        """Run the final checks. This is called once, after the repaired nodes have settled."""

    def _fail(self, rule: str, detail: str, node_id: str) -> None:
        """Like `arena.fail`, but identify the node by its ID."""
        self._arena.fail(rule, detail, self._arena.name_of(node_id))


class Workload(Protocol):
    """A simulated user that sends requests to the cluster and knows their correct results.

    Attributes:
        name: The key in `workloads.WORKLOADS`.
        operations: How many client operations it has completed.
    """

    name: str
    operations: int

    async def run(self, arena: Arena) -> None:
        """Send requests until the work is done or `arena.stopping` is set."""

    def verify(self) -> None:
        """Compare the results with the expected ones, after the cluster has settled."""
