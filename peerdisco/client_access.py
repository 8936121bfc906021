"""Access to a node's client port: tokens, and users of its machine.

A token is an expiry time signed by the cluster, so every node accepts it and none keeps a list.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Sequence

from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.addresses import Address, format_address, is_loopback
from peerdisco.config import LocalUsers, NodeConfig
from peerdisco.joining.identity import KEY_PATH
from peerdisco.machine import Disk, Machine
from peerdisco.security.certificates import authority_certificate
from peerdisco.security.names import fingerprint
from peerdisco.security.secrets import ClusterSecret
from peerdisco.security.tokens import CLIENT_PREFIX, BadToken, Token, check_grant, make_grant
from peerdisco.status.facts import FACTS_KEY, facts_of, name_of
from peerdisco_gossip import Member
from peerdisco_webui import Access, OwnUser, Policy, any_client, by_token
from peerdisco_webui.present import few

PURPOSE = "api"
CLIENT_GRANT_LIFE_S = 30 * 86400.0
LOCAL_USERS_PATH = "local-users"


class ClientAccess:
    """The access rules of one node."""

    def __init__(self, machine: Machine, config: NodeConfig, secret: ClusterSecret) -> None:
        self._machine = machine
        self._config = config
        self._secret = secret

    def policy(self) -> Policy:
        """The access policy of the client port."""
        if not is_loopback(self._config.http_host):
            return by_token(self._verify)
        is_open = self._config.local_users is not LocalUsers.OWN
        return Policy(self._verify, any_client if is_open else OwnUser(self._machine.from_own_user))

    def public_policy(self) -> Policy:
        """The access policy of a port on a trusted network."""
        return Policy(self._verify, any_client)

    @property
    def wall_time(self) -> Callable[[], float]:
        """Seconds since the epoch."""
        return self._machine.wall_time

    def token(self, life_s: float) -> str:
        """A token that is valid for `life_s` seconds."""
        expires_at = self._machine.wall_time() + life_s
        return make_grant(self._secret, PURPOSE, expires_at, self._machine.entropy(8))

    def client_string(self, address: Address) -> str:
        """A value for PEERDISCO with a fresh token, or without one where none is needed."""
        if not is_loopback(self._config.http_host):
            authority = fingerprint(authority_certificate(self._secret).public_bytes(Encoding.DER))
            return str(Token(CLIENT_PREFIX, authority, self.token(CLIENT_GRANT_LIFE_S), (address,)))
        if self._config.local_users is not LocalUsers.OWN:
            return format_address(address)
        return f"http://:{self.token(CLIENT_GRANT_LIFE_S)}@{format_address(address)}"

    def _verify(self, token: str) -> Access:
        local = self._config.local_token
        if local and hmac.compare_digest(token.encode(errors="replace"), local.encode()):
            return Access.ADMIN
        try:
            check_grant(self._secret, PURPOSE, token, self._machine.wall_time())
        except BadToken:
            return Access.PUBLIC
        return Access.ADMIN


async def local_users(disk: Disk, setting: bool | None) -> LocalUsers:
    """The users of this machine that need no token: from the setting, else the data directory.

    Releases before this file admitted every user. Their data directories keep that until it is
    configured. Call this before anything else is written to the directory.
    """
    if await disk.size(LOCAL_USERS_PATH) is None:
        was_used = await disk.size(KEY_PATH) is not None
        await _save(disk, LocalUsers.STILL_ALL if was_used else LocalUsers.OWN)
    if setting is False:
        await _save(disk, LocalUsers.OWN)
    if setting:
        return LocalUsers.ALL
    is_open = (await disk.read(LOCAL_USERS_PATH)).decode(errors="replace") == LocalUsers.STILL_ALL
    return LocalUsers.STILL_ALL if is_open else LocalUsers.OWN


async def _save(disk: Disk, users: LocalUsers) -> None:
    await disk.write(LOCAL_USERS_PATH, users.encode())


def is_left_open(config: NodeConfig) -> bool:
    """Whether a node admits every user of its machine without being configured to."""
    return config.local_users is LocalUsers.STILL_ALL and is_loopback(config.http_host)


def left_open(living: Sequence[Member]) -> tuple[str, ...]:
    """A warning that names such nodes and says what to do; empty when there are none."""
    names = [name_of(one) for one in living if facts_of(one.metadata.get(FACTS_KEY)).left_open]
    if not names:
        return ()
    warning = (
        "Every user of these machines can run code as the node's user, as before the upgrade: "
        f"{few(names)}. Restart the node with `--no-trust-local-users` to prevent this, or with "
        "`--trust-local-users` to keep it."
    )
    return (warning,)


def open_to_network(living: Sequence[Member]) -> tuple[str, ...]:
    """A warning that names the nodes that serve remote Disco clients; empty if none does."""
    facts = {name_of(one): facts_of(one.metadata.get(FACTS_KEY)) for one in living}
    names = [name for name, fact in facts.items() if fact.trusts_network]
    if not names:
        return ()
    warning = (
        "Everyone on the network can run code on these nodes, since they serve Disco's programs "
        f"without a token (--disco-clients trusted-network): {few(names)}."
    )
    return (warning,)
