"""Defines the settings that a node starts with. `node/startup/` reads them at startup."""

import enum
from dataclasses import dataclass, field

from peerdisco.security.tokens import DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT
from peerdisco_common.addresses import Address

LOOPBACK = "127.0.0.1"
ALL_INTERFACES = ("0.0.0.0", "::")  # noqa: S104 - what users write
VIA = "via="
"""A prefix for the host of `--http`, which `host/hardware/client_port.py` explains."""
TASK_MEMORY_BYTES = 256 << 20


class UdpLibrary(enum.StrEnum):
    """Selects the library that implements the node's UDP socket. Both choices behave the same."""

    AIOUDP = "aioudp"
    ASYNCIO = "asyncio"


class DiscoClients(enum.StrEnum):
    """Which legacy Disco clients are served. Such clients cannot send a token."""

    LOCAL = "local"
    """Clients on this machine, with the rights of their users."""
    TRUSTED_NETWORK = "trusted-network"
    """All clients that can reach this node."""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The settings with which one node was started.

    Attributes:
        name: The node's display name, which is never used as its identity.
        advertise: The address at which other nodes reach this node.
        listen_host: The interface of the peer port, or None for all interfaces.
        peer_port: The UDP and TCP port for other nodes.
        names: Additional host names under which clients may reach this node.
        http_host: The interface of the client port.
        http_port: The client port, which serves the REST API and the web UI.
        slots: The number of tasks that may run at the same time.
        policy: How free slots are divided among jobs: `priority`, `fair` or `first-come`.
        stores: True if the node offers its disk to DDFS.
        zone: The node's failure domain, or "" if none is configured.
        capacity: The node's share of the stored data, relative to other nodes.
        seeds: The addresses of the nodes through which to find the cluster.
        local: True to use the timings for a cluster on one machine instead of a network.
        task_memory_bytes: The memory that one task may use for records before it spills to disk.
        trusts_local_users: Whether no user needs a token on the loopback interface. Otherwise, that
            applies only to root and to the user that runs the node.
        disco_clients: Whether Disco clients on other machines are served.
        local_token: The token for programs of the node's own user, or "" if there is none.
        record_memory_bytes: The limit on the sum of `task_memory_bytes` over all slots. It applies
            when slots are added at run time.
        memory_bytes: The total memory that tasks may reserve, or 0 if it is unknown.
        gpus: The node's GPUs, as `CUDA_VISIBLE_DEVICES` names them.
        labels: The labels that jobs can require, each `name` or `name=value`.
        deploy_hosts: Patterns for the hosts to which the node may deploy; see `host_names.py`.
        is_ephemeral: True if the node only runs tasks and may vanish. `stores` is then False.
        exit_when_idle_s: If set, the node exits when no job has needed it for this long.
        exit_after_s: If set, the node exits this long after it started.
        may_found: True if there may be no cluster yet, so that one of the seed nodes must create
            it; see `joining/bootstrap.py`.
        checks_address: True if a new node must prove that the seeds reach it at `advertise`.
        watches_directory: True if the node stops when its data directory is deleted or replaced.
    """

    name: str
    advertise: Address
    listen_host: str | None = None
    peer_port: int = DEFAULT_PEER_PORT
    names: tuple[str, ...] = ()
    http_host: str = LOOPBACK
    http_port: int = DEFAULT_HTTP_PORT
    slots: int = 1
    policy: str = "priority"
    stores: bool = True
    zone: str = ""
    capacity: int = 1
    seeds: tuple[Address, ...] = field(default=())
    local: bool = False
    task_memory_bytes: int = TASK_MEMORY_BYTES
    udp: UdpLibrary = UdpLibrary.AIOUDP
    trusts_local_users: bool = False
    disco_clients: DiscoClients = DiscoClients.LOCAL
    local_token: str = field(default="", repr=False)
    record_memory_bytes: int = 1 << 50
    memory_bytes: int = 0
    gpus: tuple[str, ...] = ()
    labels: tuple[str, ...] = ()
    deploy_hosts: str = ""
    is_ephemeral: bool = False
    exit_when_idle_s: float | None = None
    exit_after_s: float | None = None
    may_found: bool = False
    checks_address: bool = False
    watches_directory: bool = False

    @property
    def udp_host(self) -> str:
        """The interface of the UDP port: `listen_host` if it is set, or else all interfaces."""
        if self.listen_host:
            return self.listen_host
        return "::" if ":" in self.advertise[0] else "0.0.0.0"  # noqa: S104 - it is encrypted
