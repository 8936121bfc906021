"""Builds the addresses and strings with which clients and new nodes reach this node's cluster."""

from peerdisco.config import ALL_INTERFACES, VIA, NodeConfig
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.joining.identity import Identity
from peerdisco.node.joining.joining import GRANT_LIFE_S, with_addresses
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_common.rest.tokens import TokenKind
from peerdisco_gossip import (
    Member,
    Membership,
    MemberState,
)

RUN_GRANT_LIFE_S = 90 * 86400.0
"""How long one attempt of a run can use a cluster that requires tokens."""


class Invitations:
    """Adds this node's current addresses to grants, which are the signed parts of tokens."""

    def __init__(
        self, config: NodeConfig, identity: Identity, membership: Membership, access: ClientAccess
    ) -> None:
        self._config = config
        self._identity = identity
        self._membership = membership
        self._access = access

    @property
    def web_address(self) -> str:
        scheme = "http" if is_loopback(self._config.http_host) else "https"
        return f"{scheme}://{format_address(self.http_address)}/"

    @property
    def http_address(self) -> Address:
        host = self._config.http_host
        if host in ALL_INTERFACES:
            host = self.address[0]
        return host, self._config.http_port

    @property
    def address(self) -> Address:
        return self._membership.address_of(self._identity.node_id) or self._config.advertise

    def join_command(self, grant: str = "") -> str:
        """Return the shell command that joins another machine to the cluster.

        `grant` is the signed part of the join token. Without it, a new grant is issued.
        """
        addresses = self._seed_addresses()
        grant = grant or self._access.issue(TokenKind.JOIN, GRANT_LIFE_S)[0]
        return f"peerdisco --join {with_addresses(self._identity.secret, grant, addresses[:3])}"

    def join_options(self) -> tuple[str, ...]:
        """Return the command-line options that give a new node this node's HTTP setup."""
        host = self._config.http_host
        if is_loopback(host):
            return ()
        prefix = "" if host in ALL_INTERFACES else VIA
        return ("--http", prefix + format_address((host, self._config.http_port)))

    def client_string(self, grant: str = "") -> str:
        """Return a connection string for a client's `PEERDISCO` environment variable.

        `grant` is the signed part of a token. Without it, a new grant is issued if needed.
        """
        return self._access.client_string(self.http_address, grant, self._list_other_members())

    def client_of_run(self) -> str:
        return self.client_string(self._access.issue(TokenKind.CLIENT, RUN_GRANT_LIFE_S)[0])

    def _list_other_members(self) -> list[Member]:
        """Return the other live members that are not ephemeral."""
        me = self._identity.node_id
        return [
            member
            for member in self._membership.members()
            if member.state is MemberState.ALIVE and member.id != me and not member.is_ephemeral
        ]

    def _seed_addresses(self) -> tuple[Address, ...]:
        """Return the addresses through which a new node can join, with this node's first."""
        others = [member.address for member in self._list_other_members()]
        return tuple(others) if others and self._config.is_ephemeral else (self.address, *others)
