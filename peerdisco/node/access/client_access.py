"""Decides who may use a node's client port: holders of tokens, and users of the same machine.

A token contains a *grant*, which is an expiry time and a nonce signed with the cluster's secret.
Any node can therefore verify a token, and only needs `token_list.py` to learn of revocations. The
purpose for which the grant was signed determines what the token allows.
"""

import hmac
import math
from collections.abc import Callable, Sequence

from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.config import NodeConfig
from peerdisco.machine import Machine
from peerdisco.node.access.token_list import TokenEntry, TokenList
from peerdisco.node.joining.joining import JOIN_PURPOSE
from peerdisco.node.status.facts import FACTS_KEY, NodeFacts, facts_of, name_of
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
"""The purpose that read-only tokens are signed for."""
ACCESS = {PURPOSE: Access.ADMIN, READ_PURPOSE: Access.READ}
CLIENT_GRANT_LIFE_S = 30 * 86400.0
SPARE_ADDRESSES_MAX = 2


class ClientAccess:
    """Issues tokens, and decides which requests to one node's client port are allowed."""

    def __init__(
        self, machine: Machine, config: NodeConfig, secret: ClusterSecret, tokens: TokenList
    ) -> None:
        self._machine = machine
        self._config = config
        self._secret = secret
        self.tokens = tokens

    @property
    def is_open(self) -> bool:
        """True if everyone who can reach the client port may use it without a token."""
        return is_loopback(self._config.http_host) and self._config.trusts_local_users

    def policy(self) -> Policy:
        """Return the rules for who may use the client port.

        Users of this machine are trusted without a token only if the port is on the loopback
        interface.
        """
        if not is_loopback(self._config.http_host):
            return Policy(
                self._verify, lambda _: False, self.confirm, self._name_of, self._has_expired
            )
        trusts = any_client if self.is_open else OwnUser(self._machine.from_own_user)
        return Policy(self._verify, trusts, self.confirm, self._name_of, self._has_expired)

    def public_policy(self) -> Policy:
        """Return the access policy for a port on a trusted network, where no token is needed."""
        return Policy(self._verify, any_client, self.confirm, self._name_of, self._has_expired)

    @property
    def wall_time(self) -> Callable[[], float]:
        return self._machine.wall_time

    def issue(
        self, kind: TokenKind, life_s: float, *, read_only: bool = False, strict: bool = False
    ) -> tuple[str, TokenEntry]:
        """Create the signed part of a new access token.

        The token is valid for `life_s` seconds.

        Returns that signed part, and an entry for the cluster's list of issued tokens.
        """
        if kind is TokenKind.JOIN:
            purpose = JOIN_PURPOSE
        elif read_only:
            purpose = READ_PURPOSE
        else:
            purpose = PURPOSE
        mark = STRICT_MARK if strict else b""
        nonce = mark + self._machine.entropy(8 - len(mark))
        grant = make_grant(self._secret, purpose, math.ceil(self.wall_time() + life_s), nonce)
        entry = self.identify(grant)
        assert entry is not None
        return grant, entry

    def identify(self, token: str) -> TokenEntry | None:
        """Describe a token as a `TokenEntry`, or return None if this cluster did not issue it."""
        for purpose in (*ACCESS, JOIN_PURPOSE):
            if grant := read_grant(self._secret, purpose, grant_in(token)):
                kind = TokenKind.JOIN if purpose == JOIN_PURPOSE else TokenKind.CLIENT
                return TokenEntry(
                    id=grant.id,
                    kind=kind.value,
                    expires_at=grant.expires_at,
                    read_only=purpose == READ_PURPOSE,
                    strict=grant.is_strict,
                )
        return None

    def client_string(
        self, address: Address, grant: str = "", others: Sequence[Member] = ()
    ) -> str:
        """Build the connection string for the PEERDISCO environment variable.

        `grant` is the signed part of an access token. If it is empty and the port needs a token, a
        new token is issued.

        A string for remote clients also names some of the nodes in `others`, so that it keeps
        working without this node.
        """
        if self.is_open and not grant:
            return format_address(address)
        grant = grant or self.issue(TokenKind.CLIENT, CLIENT_GRANT_LIFE_S)[0]
        if is_loopback(self._config.http_host):
            return f"http://:{grant}@{format_address(address)}"
        authority = fingerprint(authority_certificate(self._secret).public_bytes(Encoding.DER))
        spares = list(filter(None, map(_find_open_port, others)))[:SPARE_ADDRESSES_MAX]
        return str(Token(CLIENT_PREFIX, authority, grant, (address, *spares)))

    async def confirm(self, token: str) -> str:
        """Check that a token is valid and has not been revoked.

        Returns the signed part of the token, or "" if the token is invalid.

        Raises Unauthorized if the token was revoked. Treating it as absent would be unsafe, because
        a trusted local user without a token has full access.

        A *strict* token is accepted only after a recent check of the revocation list. For such a
        token, this also raises Unauthorized if it has expired, and Unconfirmed if the list cannot
        be read.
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
        """Return the access level that a token grants.

        Revocation is checked only against this node's cached list of revoked tokens.
        """
        local = self._config.local_token
        if local and hmac.compare_digest(token.encode(errors="replace"), local.encode()):
            return Access.ADMIN
        grant, access = self._read(token)
        is_valid = grant and self.wall_time() <= grant.expires_at and self.tokens.admits(grant)
        return access if is_valid else Access.PUBLIC

    def _has_expired(self, token: str) -> bool:
        grant, _ = self._read(token)
        return grant is not None and self.wall_time() > grant.expires_at

    def _name_of(self, token: str) -> str:
        """Return the name under which a token was issued, or "" if it has none or is invalid."""
        grant, _ = self._read(token)
        is_valid = grant is not None and self.wall_time() <= grant.expires_at
        return self.tokens.name_of(grant) if grant and is_valid else ""

    def _read(self, token: str) -> tuple[Grant | None, Access]:
        """Check a client token's signature, and return its signed part and its access level."""
        for purpose, access in ACCESS.items():
            if grant := read_grant(self._secret, purpose, grant_in(token)):
                return grant, access
        return None, Access.PUBLIC


def _get_facts(member: Member) -> NodeFacts:
    return facts_of(member.metadata.get(FACTS_KEY))


def _find_open_port(member: Member) -> Address | None:
    """Return the address at which clients on other machines can reach a node.

    Returns None if the node accepts no such clients.
    """
    try:
        address = parse_address(_get_facts(member).http, DEFAULT_HTTP_PORT)
    except BadToken:
        return None
    return None if is_loopback(address[0]) else address


def open_to_network(living: Sequence[Member]) -> tuple[str, ...]:
    """Warn about nodes that serve Disco clients on other machines.

    Returns a tuple that contains the warning, or () if there are no such nodes.
    """
    names = [name_of(member) for member in living if _get_facts(member).trusts_network]
    if not names:
        return ()
    warning = (
        "Everyone on the network can run code on these nodes, since they serve Disco's programs "
        f"without a token (--disco-clients trusted-network): {few(names)}."
    )
    return (warning,)


def warn_of_single_entry(permanent: Sequence[Member]) -> tuple[str, ...]:
    """Warn if remote clients depend on a single node, although the cluster has several.

    Only permanent nodes count. Returns a tuple that contains the warning, or else ().
    """
    entries = [member for member in permanent if _find_open_port(member)]
    if len(entries) != 1 or len(permanent) == 1:
        return ()
    warning = (
        f"Remote clients depend on {name_of(entries[0])}, the only node whose client port is open. "
        "Restart the other nodes with `--http`, so that clients can fail over to them."
    )
    return (warning,)
