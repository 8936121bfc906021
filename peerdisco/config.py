"""The settings that a node starts with: values only, nothing is read here."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field

from peerdisco.security.tokens import DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT
from peerdisco_common.addresses import Address

LOOPBACK = "127.0.0.1"
TASK_MEMORY_BYTES = 256 << 20


class UdpLibrary(enum.StrEnum):
    """The library of the UDP port; both behave the same."""

    AIOUDP = "aioudp"
    ASYNCIO = "asyncio"


class LocalUsers(enum.StrEnum):
    """Who may use a client port on loopback without a token."""

    OWN = "own"
    """The user that runs the node, and root."""
    ALL = "all"
    """Every user of the machine, by configuration."""
    STILL_ALL = "still all"
    """Every user, because an earlier release created the data and no setting has changed it."""


class DiscoClients(enum.StrEnum):
    """Which of Disco's clients are served; they send no token."""

    LOCAL = "local"
    """Clients on this machine, with the rights of their users."""
    TRUSTED_NETWORK = "trusted-network"
    """All clients that can reach this node."""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """Settings of one node.

    Attributes:
        name: The display name; never used as identity.
        listen_host: Interface of the peer port; None for all of them.
        peer_port: UDP and TCP port for other nodes.
        advertise: Where other nodes reach this one.
        names: Further host names by which clients may reach this node.
        http_host: Interface of the client port.
        http_port: Port for REST and the web UI.
        slots: Tasks that run at the same time.
        policy: Which job gets free slots: `priority`, `fair` or `first-come`.
        stores: Whether the node offers its disk to DDFS.
        zone: Failure domain; empty when none is configured.
        capacity: Share of the data relative to other nodes.
        seeds: Addresses of nodes to find the cluster through.
        may_found: Whether the cluster of the seeds may not exist yet; see `joining/bootstrap.py`.
        local: Timings for a cluster on one machine instead of a network.
        task_memory_bytes: Memory that one task may use for records before it spills to disk.
        record_memory_bytes: Limit on the sum of `task_memory_bytes` if slots are added at run time.
        memory_bytes: What tasks may reserve together; 0 if it is unknown.
        gpus: The node's GPUs, as `CUDA_VISIBLE_DEVICES` names them.
        labels: `name` or `name=value`, for jobs that ask for them.
        local_users: Users that need no token on loopback.
        disco_clients: Whether Disco's clients on other machines are served.
        deploy_hosts: Patterns of the hosts to which the node may deploy; see `host_names.py`.
        local_token: Stored in a file for programs of the node's user; empty for none.
        is_ephemeral: Whether the node only runs tasks and may vanish; `stores` is false then.
        exit_when_idle_s: The node exits when no job has needed it for this long; None for never.
        exit_after_s: The node exits this long after its start; None for never.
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
    local_users: LocalUsers = LocalUsers.OWN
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

    @property
    def udp_host(self) -> str:
        """The interface of the UDP port; all of them when none was named."""
        if self.listen_host:
            return self.listen_host
        return "::" if ":" in self.advertise[0] else "0.0.0.0"  # noqa: S104 - it is encrypted
