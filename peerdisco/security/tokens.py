"""Creates and parses join tokens and client strings, which users paste to reach a cluster.

A join token is `pd1.<authority fingerprint>.<grant>@host[:port][,host...]`; a client string is
`pdc1.<authority fingerprint>.<grant>@host:port[,host...]`. The grant is an expiry signed with a
key of the cluster, so any node can check it and the secret itself never appears on a command line.
The fingerprint lets the holder check the cluster before sending anything.

A strict grant begins its nonce with a mark.
"""

import base64
import hashlib
import hmac
import math
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

from peerdisco_common.addresses import Address, dns_name, format_address

if TYPE_CHECKING:  # clients parse tokens, also in environments without cryptography
    from peerdisco.security.secrets import ClusterSecret

JOIN_PREFIX = "pd1"
CLIENT_PREFIX = "pdc1"
DEFAULT_PEER_PORT = 8990
DEFAULT_HTTP_PORT = 8989
ADDRESSES_MAX = 8
_NONCE_BYTES = 8
_MAC_BYTES = 16
_ID_DIGITS = 12
STRICT_MARK = b"\xd1\x5c\x0a\x01"
_TOKEN = re.compile(r"(pdc?1)\.([a-z2-7]{24})\.([A-Za-z0-9_-]+)@(.+)")
_HTTP_OPTION = re.compile(r" --http \S+$")
_ADDRESS = re.compile(r"[^@\s]*:\d+|[\d.]+")
_GRANT_IN_TOKEN = re.compile(r"(?:pdc?1\.[a-z2-7]{24}\.|http://:)([A-Za-z0-9_-]+)@")


class BadToken(ValueError):
    """A malformed or expired token; the message says which part is wrong."""


@dataclass(frozen=True, slots=True)
class Token:
    """A parsed token.

    Attributes:
        fingerprint: The fingerprint of the cluster's certificate authority.
        grant: The signed permission, opaque to its holder.
        addresses: Where to present it.
    """

    prefix: str
    fingerprint: str
    grant: str
    addresses: tuple[Address, ...]

    def __str__(self) -> str:
        hosts = ",".join(format_address(address) for address in self.addresses)
        return f"{self.prefix}.{self.fingerprint}.{self.grant}@{hosts}"


@dataclass(frozen=True, slots=True)
class Grant:
    """The verified contents of a grant, which is the signed part of a token.

    Attributes:
        id: Identifies the grant without revealing it.
        expires_at: A wall time.
        is_strict: Whether only a node that knows of all revocations may accept it.
    """

    id: str
    expires_at: int
    is_strict: bool


def grant_in(text: str) -> str:
    """Extract the signed part of a token (the grant) from any output of `peerdisco token`.

    Any other text is returned unchanged.
    """
    match = _GRANT_IN_TOKEN.search(text)
    return match[1] if match else text


def parse_token(text: str, prefix: str) -> Token:
    """Parse a token with the given prefix, alone or within the command that a node printed.

    That command's `--http` option is ignored, because only a node's own options may open a port.
    Raises BadToken, whose message never contains the grant.
    """
    command = text.strip().removeprefix("peerdisco --join ")
    match = _TOKEN.fullmatch(_HTTP_OPTION.sub("", command))
    if match is not None and match[1] == CLIENT_PREFIX != prefix:
        raise BadToken(
            "invalid token: this is a client string, which is meant for the PEERDISCO variable; "
            "`peerdisco token join` prints a join token"
        )
    if match is None or match[1] != prefix:
        is_address = prefix == JOIN_PREFIX and _ADDRESS.fullmatch(command)
        advice = ". This is an address: in a script, use `peerdisco token join --token-only`"
        raise BadToken(
            f"invalid token: expected {prefix}.<fingerprint>.<grant>@host:port; copy the whole "
            f"string that the other node printed{advice if is_address else ''}"
        )
    port = DEFAULT_PEER_PORT if prefix == JOIN_PREFIX else DEFAULT_HTTP_PORT
    hosts = match[4].split(",")
    if len(hosts) > ADDRESSES_MAX:
        raise BadToken(
            f"invalid token: it lists {len(hosts)} addresses, at most {ADDRESSES_MAX} are allowed"
        )
    return Token(prefix, match[2], match[3], tuple(parse_address(host, port) for host in hosts))


def make_grant(secret: ClusterSecret, purpose: str, expires_at: float, nonce: bytes) -> str:
    """Create a grant, which is a signed permission for `purpose`.

    It is valid until `expires_at`, a wall-clock time in seconds. `nonce` makes it unique.
    """
    assert len(nonce) == _NONCE_BYTES
    body = int(expires_at).to_bytes(6, "big") + nonce
    return base64.urlsafe_b64encode(body + _sign(secret, purpose, body)).decode().rstrip("=")


def read_grant(secret: ClusterSecret, purpose: str, grant: str) -> Grant | None:
    """Verify and decode the signed part of a token (a grant), even if it has expired.

    Returns None unless this cluster has signed it for `purpose`.
    """
    raw = _decode_grant(grant)
    body = raw[:-_MAC_BYTES]
    mac = raw[-_MAC_BYTES:]
    genuine = hmac.compare_digest(mac, _sign(secret, purpose, body))
    if len(body) != 6 + _NONCE_BYTES or not genuine:
        return None
    digest = hashlib.sha256(mac).hexdigest()
    return Grant(digest[:_ID_DIGITS], int.from_bytes(body[:6], "big"), body[6:10] == STRICT_MARK)


def read_expiry(grant: str) -> float:
    """Return when a grant claims to expire, without verifying it. Other tokens never expire."""
    raw = _decode_grant(grant)
    return int.from_bytes(raw[:6], "big") if len(raw) == 6 + _NONCE_BYTES + _MAC_BYTES else math.inf


def _decode_grant(grant: str) -> bytes:
    try:
        return base64.urlsafe_b64decode(grant + "=" * (-len(grant) % 4))
    except ValueError:
        return b""


def check_grant(secret: ClusterSecret, purpose: str, grant: str, now: float) -> Grant:
    """Verify and decode the signed part of a token (a grant).

    Raises BadToken if it is not valid for `purpose`, or if it has expired.
    """
    decoded = read_grant(secret, purpose, grant)
    if decoded is None:
        raise BadToken("the token is from another cluster or incomplete: copy it again in full")
    if now > decoded.expires_at:
        raise BadToken(
            f"the token expired {now - decoded.expires_at:.0f} s ago: create a new one, and check "
            "the clocks of both machines"
        )
    return decoded


def parse_address(text: str, default_port: int) -> Address:
    """Parse `host`, `host:port`, `[v6]` or `[v6]:port` into (host, port). Raises BadToken."""
    match = re.fullmatch(
        r"(?:\[([0-9a-fA-F:.%\w]+)\]|([^\[\]:@,\s]+))(?::(\d{1,5}))?", text.strip()
    )
    host = dns_name(match[1] or match[2]) if match else ""
    port = int(match[3]) if match and match[3] else default_port
    if not host or not 0 < port < 65536:
        raise BadToken(f"invalid address {text!r}: use host:port or [v6]:port")
    return host, port


def _sign(secret: ClusterSecret, purpose: str, body: bytes) -> bytes:
    message = purpose.encode() + b"\0" + body
    return hmac.new(secret.grant_key, message, hashlib.sha256).digest()[:_MAC_BYTES]
