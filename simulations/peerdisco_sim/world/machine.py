"""The simulated `Machine`: the counterpart of `peerdisco.host.machine`.

Disk, stores and the process table belong to the node and outlive its processes; random streams
and entropy are new at every boot and follow from `seed/node/boot/name`.
"""

from functools import partial

from peerdisco.machine import Machine, MetadataStore, SettingLookup, default_setting
from peerdisco_sim.network.transport_security import PlaintextSecurity
from peerdisco_sim.world.disk import SimDisk
from peerdisco_sim.world.libraries import SimInstallation
from peerdisco_sim.world.movers import MoverFaults, SimMovers
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.processes import ServiceFactory, SimProcesses, WorkerCosts
from peerdisco_sim.world.store import StoreFile

RESTORED_LOG = "restored log"
"""While a node has a device of this name, its processes open that device as the store "log"."""


def sim_machine(
    node: SimNode,
    service: ServiceFactory,
    *,
    costs: WorkerCosts | None = None,
    setting: SettingLookup = default_setting,
    memory_bytes: int = 0,
) -> Machine:
    """Build the `Machine` for a process on this node. Call it once at the start of each boot.

    `service` creates the code that runs inside a worker process, and `costs` determines how much
    virtual time that code takes.
    """
    disk = disk_of(node)
    processes = node.device("processes", lambda: SimProcesses(node, disk, service, costs))
    processes.memory_bytes = memory_bytes
    entropy = node.stream("entropy")
    installation = SimInstallation(node, processes)
    return Machine(
        disk=disk,
        open_store=lambda name: open_store(node, name),
        processes=processes,
        rng=node.stream,
        entropy=entropy.randbytes,
        wall_time=node.wall_time,
        transport_security=PlaintextSecurity,
        from_own_user=lambda *_: True,
        setting=setting,
        movers=partial(SimMovers, disk, mover_faults_of(node)),
        own_host=lambda _: node.ip,
        environments=installation,
        installation=installation,
        memory_levels=processes.memory_levels,
    )


def disk_of(node: SimNode) -> SimDisk:
    """Return the node's disk, creating it on first use."""
    return node.device("disk", lambda: SimDisk(node))


def mover_faults_of(node: SimNode) -> MoverFaults:
    """Return the fault settings of the node's data transfer processes (movers).

    They are created on first use.
    """
    return node.device("movers", lambda: MoverFaults(node.world.stream(node.name, "movers").random))


def open_store(node: SimNode, name: str) -> MetadataStore:
    """Open the node's metadata store with the given name, creating it on first use."""
    key = RESTORED_LOG if name == "log" and RESTORED_LOG in node.devices else f"store {name}"
    return node.device(key, lambda: StoreFile(node, disk_of(node), name)).open()
