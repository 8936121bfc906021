"""Access to a node's client port: tokens, and users of its machine.

A token is an expiry time signed by the cluster, so every node accepts it unless it is in
`token_list.py` as revoked. What it allows is the purpose for which it was signed.
"""

from __future__ import annotations

import hmac
import math
from collections.abc import Callable, Sequence
from contextlib import suppress

from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.config import LocalUsers, NodeConfig
from peerdisco.machine import Disk, Machine
from peerdisco.node.access.token_list import TokenEntry, TokenList
from peerdisco.node.joining.identity import KEY_PATH
from peerdisco.node.joining.joining import JOIN_PURPOSE
from peerdisco.node.status.facts import FACTS_KEY, facts_of, name_of
from peerdisco.security.certificates import authority_certificate
from peerdisco.security.names import fingerprint
from peerdisco.security.secrets import ClusterSecret
from peerdisco.security.tokens import (
    CLIENT_PREFIX,
    DEFAULT_HTTP_PORT,
    STRICT_MARK,
    BadToken,
    Grant,
    Token,
    grant_in,
    make_grant,
    parse_address,
    read_grant,
)
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_common.display import few
from peerdisco_common.rest.errors import Unauthorized
from peerdisco_common.rest.tokens import TokenKind
from peerdisco_gossip import Member
from peerdisco_webui import Access, OwnUser, Policy, any_client

PURPOSE = "api"
READ_PURPOSE = "api/read"
"""The purpose that read-only tokens are signed for. Earlier releases refuse it."""
ACCESS = {PURPOSE: Access.ADMIN, READ_PURPOSE: Access.READ}
CLIENT_GRANT_LIFE_S = 30 * 86400.0
SPARE_ADDRESSES_MAX = 2
LOCAL_USERS_PATH = "local-users"


class ClientAccess:
    """The access rules of one node."""

    def __init__(
        self, machine: Machine, config: NodeConfig, secret: ClusterSecret, tokens: TokenList
    ) -> None:
        self._machine = machine
        self._config = config
        self._secret = secret
        self.tokens = tokens

    @property
    def is_open(self) -> bool:
        """Whether nobody who reaches the client port needs a token."""
        config = self._config
        return is_loopback(config.http_host) and config.local_users is not LocalUsers.OWN

    def policy(self) -> Policy:
        if not is_loopback(self._config.http_host):
            return Policy(self._verify, lambda _: False, self.confirmed, self._name_of)
        trusts = any_client if self.is_open else OwnUser(self._machine.from_own_user)
        return Policy(self._verify, trusts, self.confirmed, self._name_of)

    def public_policy(self) -> Policy:
        """The access policy of a port on a trusted network."""
        return Policy(self._verify, any_client, self.confirmed, self._name_of)

    @property
    def wall_time(self) -> Callable[[], float]:
        return self._machine.wall_time

    def issue(
        self, kind: TokenKind, life_s: float, *, read_only: bool = False, strict: bool = False
    ) -> tuple[str, TokenEntry]:
        """Sign a grant that is valid for `life_s` seconds; return it with its token list entry."""
        purpose = JOIN_PURPOSE if kind is TokenKind.JOIN else READ_PURPOSE if read_only else PURPOSE
        mark = STRICT_MARK if strict else b""
        nonce = mark + self._machine.entropy(8 - len(mark))
        grant = make_grant(self._secret, purpose, math.ceil(self.wall_time() + life_s), nonce)
        entry = self.identify(grant)
        assert entry is not None
        return grant, entry

    def identify(self, token: str) -> TokenEntry | None:
        """Decode a client or join token into a list entry; None if this cluster did not sign it."""
        for purpose in (*ACCESS, JOIN_PURPOSE):
            if grant := read_grant(self._secret, purpose, grant_in(token)):
                return TokenEntry(
                    grant.id,
                    (TokenKind.JOIN if purpose == JOIN_PURPOSE else TokenKind.CLIENT).value,
                    grant.expires_at,
                    read_only=purpose == READ_PURPOSE,
                    strict=grant.is_strict,
                )
        return None

    def client_string(
        self, address: Address, grant: str = "", others: Sequence[Member] = ()
    ) -> str:
        """Build a value for PEERDISCO; without `grant`, a fresh one is issued if one is needed.

        A node cut off from the majority refuses strict grants, so their strings name `others` too.
        """
        if self.is_open and not grant:
            return format_address(address)
        grant = grant or self.issue(TokenKind.CLIENT, CLIENT_GRANT_LIFE_S)[0]
        if is_loopback(self._config.http_host):
            return f"http://:{grant}@{format_address(address)}"
        authority = fingerprint(authority_certificate(self._secret).public_bytes(Encoding.DER))
        found, _ = self._read(grant)
        spares = _open_ports(others)[:SPARE_ADDRESSES_MAX] if found and found.is_strict else []
        return str(Token(CLIENT_PREFIX, authority, grant, (address, *spares)))

    async def confirmed(self, token: str) -> str:
        """Check a token against the revocation list; return its grant, or "" if it is invalid.

        Raises Unauthorized if it was revoked, or is strict and has expired: it must not count as no
        token, which gives a trusted local user full access. Raises Unconfirmed.
        """
        grant, _ = self._read(token)
        if grant is None:
            return ""
        if self.wall_time() > grant.expires_at:
            if grant.is_strict:
                raise Unauthorized(f"the token {grant.id} has expired: ask for a new one")
            return ""
        try:
            await self.tokens.check(grant)
        except BadToken as error:
            raise Unauthorized(str(error)) from None
        return grant_in(token)

    def _verify(self, token: str) -> Access:
        local = self._config.local_token
        if local and hmac.compare_digest(token.encode(errors="replace"), local.encode()):
            return Access.ADMIN
        grant, access = self._read(token)
        is_valid = grant and self.wall_time() <= grant.expires_at and self.tokens.admits(grant)
        return access if is_valid else Access.PUBLIC

    def _name_of(self, token: str) -> str:
        grant, _ = self._read(token)
        is_valid = grant is not None and self.wall_time() <= grant.expires_at
        return self.tokens.name_of(grant) if grant and is_valid else ""

    def _read(self, token: str) -> tuple[Grant | None, Access]:
        for purpose, access in ACCESS.items():
            if grant := read_grant(self._secret, purpose, grant_in(token)):
                return grant, access
        return None, Access.PUBLIC


def _open_ports(members: Sequence[Member]) -> list[Address]:
    """The non-loopback client ports of the members that support revoking tokens."""
    facts = [facts_of(one.metadata.get(FACTS_KEY)) for one in members]
    found = []
    for one in facts:
        with suppress(BadToken):
            found += [parse_address(one.http, DEFAULT_HTTP_PORT)] if one.revokes else []
    return [address for address in found if not is_loopback(address[0])]


async def local_users(disk: Disk, setting: bool | None) -> LocalUsers:
    """The users of this machine that need no token: from the setting, else the data directory.

    Releases that wrote no `local-users` file admitted every user. Their data directories keep that
    until it is configured. Call this before anything else is written to the directory.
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
    """A warning that names the nodes that still admit all local users; empty if there are none."""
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
