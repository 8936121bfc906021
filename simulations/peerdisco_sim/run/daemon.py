"""Runs the real daemon as the main program of simulated machines."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial

from peerdisco.config import NodeConfig, UdpLibrary
from peerdisco.errors import OutdatedDirectory, PeerdiscoError
from peerdisco.node.assembly import Node
from peerdisco.node.joining.identity import load_secret, save_secret
from peerdisco.node.node import run_node
from peerdisco.security.secrets import ClusterSecret
from peerdisco.worker.service import Service
from peerdisco_common.addresses import Address
from peerdisco_dht import StorageError
from peerdisco_election import RaftError
from peerdisco_sim.run.schedule import Place, Value
from peerdisco_sim.run.settings import lookup_of
from peerdisco_sim.world.foreign import SimForeignTask
from peerdisco_sim.world.machine import RESTORED_LOG, disk_of, sim_machine
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.processes import computing

SECRET = ClusterSecret(bytes(range(32)))
PEER_PORT = 8990
HTTP_PORT = 8989
UDP_PORTS = (UdpLibrary.AIOUDP, UdpLibrary.ASYNCIO)
"""The UDP libraries that machines alternate between, so that both are tested together."""

_SERVICE = partial(Service, foreign=SimForeignTask, clock=lambda: computing().spent_s)

DISK_ERRORS = (OSError, RaftError, StorageError)
"""Errors of a node whose disk has failed."""

type Observer = Callable[[str, Node], None]


def _ignore(*_: object) -> None:
    """Do nothing. This is the default for the callbacks of `ReadyNodes`."""


class ReadyNodes:
    """Tracks the daemon's `Node` object on each simulated machine.

    Args:
        observe: Called with each node when it is wired, before it runs.
        note: Called with each node when it is ready.
        ended: Called with each process that exited by itself, and the reason.

    Attributes:
        nodes: The ready nodes by name. A dead process's node stays until the next boot, but `of`
            omits it.
        names: The machine's name of each node id that was ever wired.
    """

    def __init__(
        self,
        observe: Observer = _ignore,
        note: Observer = _ignore,
        ended: Callable[[str, str], None] = _ignore,
    ) -> None:
        self.nodes: dict[str, Node] = {}
        self.names: dict[str, str] = {}
        self.observe = observe
        self.note = note
        self.ended = ended
        self._boots: dict[str, int] = {}

    def of(self, sim: SimNode) -> Node | None:
        """Return the `Node` that is running on a machine, or None if it is not ready."""
        if not sim.is_running or self._boots.get(sim.name) != sim.boot_number:
            return None
        return self.nodes.get(sim.name)

    def wired(self, sim: SimNode, node: Node) -> None:
        """Record that a node has been constructed but not started, and notify the observer."""
        self.names[node.identity.node_id] = sim.name
        self.observe(sim.name, node)

    def add(self, sim: SimNode, node: Node) -> None:
        """Record that a node has become ready."""
        self.nodes[sim.name] = node
        self._boots[sim.name] = sim.boot_number
        self.note(sim.name, node)


async def daemon(
    sim: SimNode,
    seeds: tuple[Address, ...],
    ready: ReadyNodes,
    settings: Mapping[str, Value] | None = None,
    place: Place | None = None,
) -> None:
    """Run the daemon on a simulated machine, which already has the cluster's secret.

    Like the real program, the daemon exits when the node refuses to run or its disk fails. The
    injector then restarts it, as a supervisor would.
    """
    ready.nodes.pop(sim.name, None)
    try:
        await _run_node(sim, seeds, ready, settings or {}, place or Place())
    except asyncio.CancelledError:
        ready.ended(sim.name, "stopped")
    except PeerdiscoError as error:
        if isinstance(error, OutdatedDirectory) and RESTORED_LOG not in sim.devices:
            sim.world.fail("N9 current disk refused", str(error), sim.name)
        ready.ended(sim.name, str(error))
    except (*DISK_ERRORS, ExceptionGroup) as error:
        if not disk_of(sim).has_just_failed or not _is_about_disk(error):
            raise
        ready.ended(sim.name, f"its disk failed: {error}")


def _is_about_disk(error: Exception) -> bool:
    if isinstance(error, ExceptionGroup):
        return all(_is_about_disk(inner) for inner in error.exceptions)
    return isinstance(error, DISK_ERRORS)


async def _run_node(
    sim: SimNode,
    seeds: tuple[Address, ...],
    ready: ReadyNodes,
    settings: Mapping[str, Value],
    place: Place,
) -> None:
    sim.tcp_ports.forwarded = (HTTP_PORT,)
    machine = sim_machine(
        sim, _SERVICE, setting=lookup_of(settings), memory_bytes=place.memory_bytes
    )
    if await load_secret(machine.disk) is None:
        await save_secret(machine.disk, SECRET)
    config = NodeConfig(
        name=sim.name,
        advertise=(sim.ip, PEER_PORT),
        peer_port=PEER_PORT,
        http_port=HTTP_PORT,
        slots=place.slots,
        stores=place.stores,
        is_ephemeral=place.ephemeral,
        zone=place.zone,
        capacity=place.capacity,
        memory_bytes=place.memory_bytes,
        gpus=tuple(map(str, range(place.gpus))),
        labels=place.labels,
        seeds=seeds,
        local=True,
        udp=UDP_PORTS[sim.number % len(UDP_PORTS)],
    )
    await run_node(
        machine,
        config,
        lambda node: ready.add(sim, node),
        observe=lambda node: ready.wired(sim, node),
    )
