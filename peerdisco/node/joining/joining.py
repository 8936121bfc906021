"""Exchanges a join token for the cluster secret, which makes a machine a member.

A join token contains the addresses of some nodes, the fingerprint of the cluster's CA certificate,
and a signed *grant*. The new node redeems the token in three steps:

1. It downloads the CA certificate from a node, over a TLS connection that it cannot verify yet.

2. It compares the certificate's fingerprint with the fingerprint in the token.

3. It sends the grant over a connection that is verified with that certificate, and receives the
secret.

An impostor therefore never sees the grant, and a node with an expired grant never sees the secret.
"""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Awaitable, Callable

import aiohttp
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.errors import JoinFailed, JoinRefused
from peerdisco.join_retries import while_slow
from peerdisco.node.joining.names import resolve
from peerdisco.security.certificates import authority_certificate
from peerdisco.security.names import ANY_NODE, fingerprint
from peerdisco.security.secrets import ClusterSecret
from peerdisco.security.tokens import (
    DEFAULT_PEER_PORT,
    JOIN_PREFIX,
    Grant,
    Token,
    check_grant,
    make_grant,
)
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.connection_errors import reason_of

JOIN_PURPOSE = "join"
JOIN_TIMEOUT_S = 15.0
"""A join succeeds or fails within this time, unless a seed is slow (`join_retries.py`)."""

TCP_TIMEOUT_S = 5.0
REDEEM_TIMEOUT_S = 9.0
"""The timeout for all addresses of a token together. The rest of `JOIN_TIMEOUT_S` is for UDP."""

HEAD_START_S = 0.25
"""The next address is tried after this delay, so that a silent address cannot use up the time."""

CLOCKS_DIFFER_S = 60.0
"""The smallest difference between two machines' clocks that is reported."""

GRANT_LIFE_S = 24 * 3600.0
BODY_BYTES_MAX = 4096

logger = logging.getLogger(__name__)


class Admission(Message, frozen=True, array_like=True):
    """The response to a valid join token. It contains the cluster secret.

    Attributes:
        clock: The responding node's wall time, or 0 if it is unknown.
    """

    secret: bytes
    clock: float = 0.0


class JoinRefusal(Message, frozen=True, array_like=True):
    """The response to a join token that was not accepted.

    Attributes:
        clock: The responding node's wall time, or 0 if it is unknown.
    """

    reason: str
    clock: float = 0.0


def join_routes(
    secret: ClusterSecret,
    wall_time: Callable[[], float],
    check: Callable[[Grant], Awaitable[None]] | None = None,
) -> web.RouteTableDef:
    """Return the two routes through which new nodes join, which need no client certificate.

    `check` must raise BadToken if a join token was revoked, and OSError if the revocation status is
    unknown.
    """
    routes = web.RouteTableDef()
    certificate = _encode_authority(secret)

    @routes.get("/join/authority")
    async def authority(_: web.Request) -> web.Response:
        return web.Response(body=certificate)

    @routes.post("/join/redeem")
    async def redeem(request: web.Request) -> web.Response:
        try:
            grant = (await _read_body(request.content)).decode(errors="replace")
            verified = check_grant(secret, JOIN_PURPOSE, grant, wall_time())
            if check is not None:
                await check(verified)
        except (ValueError, OSError) as error:
            status = 403 if isinstance(error, ValueError) else 503
            return web.Response(status=status, body=encode(JoinRefusal(str(error), wall_time())))
        return web.Response(body=encode(Admission(secret.raw, wall_time())))

    return routes


def join_token(
    secret: ClusterSecret, addresses: tuple[Address, ...], expires_at: float, nonce: bytes
) -> str:
    """Create a token that lets another machine join until the wall time `expires_at`."""
    return with_addresses(secret, make_grant(secret, JOIN_PURPOSE, expires_at, nonce), addresses)


def with_addresses(secret: ClusterSecret, grant: str, addresses: tuple[Address, ...]) -> str:
    """Build a join token from its signed part, `grant`, and the addresses of some nodes."""
    certificate = _encode_authority(secret)
    return str(Token(JOIN_PREFIX, fingerprint(certificate), grant, addresses))


async def redeem_token(
    token: Token, wall_time: Callable[[], float], own: ClusterSecret | None = None
) -> ClusterSecret:
    """Exchange a join token for the secret of its cluster.

    `own` is this node's current cluster secret, if it has one. If this node's own cluster issued
    the token before changing its secret, `own` is returned.

    Raises JoinRefused if the cluster rejects the token. Any other failure raises a JoinFailed that
    describes what happened at each address.
    """
    return await while_slow(
        token.addresses, lambda try_number: _Redemption(token, wall_time, own, try_number).run()
    )


def is_for(token: Token, secret: ClusterSecret) -> bool:
    """Return True if `token` was issued by the cluster that has this secret.

    It does not matter whether the token has expired.
    """
    certificate = _encode_authority(secret)
    return token.fingerprint == fingerprint(certificate)


class _RevocationUnknown(Exception):
    """Raised when the node that received a join token cannot tell whether it was revoked."""


class _Impostor(Exception):
    """Raised when a node at one of a join token's addresses belongs to a different cluster."""


class _WrongPort(Exception):
    """Raised when an address in a join token is not a port on which a node serves other nodes."""


class _Redemption:
    """Exchanges a join token for the cluster secret, trying all of the token's addresses.

    The first response from the cluster decides the result. Each retry has longer timeouts, in case
    the nodes are slow.
    """

    def __init__(
        self,
        token: Token,
        wall_time: Callable[[], float],
        own_secret: ClusterSecret | None,
        try_number: int,
    ) -> None:
        self._extra_s = (try_number - 1) * TCP_TIMEOUT_S
        self._token = token
        self._wall_time = wall_time
        self._own_secret = own_secret
        self._outcome: ClusterSecret | JoinFailed | None = None
        self._failures: dict[str, Exception] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def run(self) -> ClusterSecret:
        with contextlib.suppress(TimeoutError):
            async with (
                asyncio.timeout(REDEEM_TIMEOUT_S + self._extra_s),
                asyncio.TaskGroup() as tasks,
            ):
                self._tasks = [
                    tasks.create_task(self._try_seed(seed, index * HEAD_START_S))
                    for index, seed in enumerate(self._token.addresses)
                ]
        if isinstance(self._outcome, ClusterSecret):
            return self._outcome
        raise self._outcome or _build_join_error(self._failures)

    async def _try_seed(self, seed: Address, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        try:
            addresses = await resolve(seed)
        except OSError as error:
            self._failures[format_address(seed)] = error
            return
        async with asyncio.TaskGroup() as tasks:
            for index, address in enumerate(addresses):
                where = format_address(seed) + ("" if address == seed else f" at {address[0]}")
                tasks.create_task(self._try_address(address, where, index * HEAD_START_S))

    async def _try_address(self, address: Address, where: str, delay_s: float) -> None:
        # This remains the reported failure if the overall timeout cancels the attempt.
        self._failures[where] = TimeoutError()
        await asyncio.sleep(delay_s)
        try:
            async with asyncio.timeout(TCP_TIMEOUT_S + self._extra_s):
                self._outcome = await self._redeem_at(address)
        except JoinFailed as error:
            self._outcome = self._outcome or error
        except (
            _RevocationUnknown,
            _Impostor,
            _WrongPort,
            OSError,
            aiohttp.ClientError,
            ValueError,
        ) as error:
            self._failures[where] = error
            return
        for task in self._tasks:
            task.cancel()

    async def _redeem_at(self, address: Address) -> ClusterSecret:
        base = f"https://{format_address(address)}"
        async with aiohttp.ClientSession(auto_decompress=False) as session:
            certificate = await _fetch_authority(session, base)
            if fingerprint(certificate) != self._token.fingerprint:
                if self._own_secret is not None and certificate == _encode_authority(
                    self._own_secret
                ):
                    return self._own_secret
                raise _Impostor
            async with session.post(
                f"{base}/join/redeem",
                data=self._token.grant.encode(),
                ssl=_create_tls_context(certificate),
                server_hostname=ANY_NODE,
            ) as response:
                body = await _read_body(response.content)
                if response.status == 503:
                    raise _RevocationUnknown
                return _parse_admission(body, response.status, self._wall_time())


async def _fetch_authority(session: aiohttp.ClientSession, base: str) -> bytes:
    """Download the CA certificate from a peer port. Raises _WrongPort for any other response."""
    try:
        url = f"{base}/join/authority"
        async with session.get(url, ssl=False, allow_redirects=False) as response:
            certificate = await _read_body(response.content)
        x509.load_der_x509_certificate(certificate)
    except aiohttp.ClientSSLError, aiohttp.ClientResponseError, ValueError:
        raise _WrongPort from None
    return certificate


def _encode_authority(secret: ClusterSecret) -> bytes:
    return authority_certificate(secret).public_bytes(Encoding.DER)


def _build_join_error(failures: dict[str, Exception]) -> JoinFailed:
    """Build the error for a failed join, which lists what went wrong at each node's address."""
    tried = "; ".join(f"{where}: {_describe_failure(error)}" for where, error in failures.items())
    tried = f"could not join: {tried}. "
    if any(isinstance(error, _Impostor) for error in failures.values()):
        return JoinRefused(
            tried
            + (
                "Copy a new token from a node of the cluster that you want to join; a new cluster "
                "secret also invalidates all earlier tokens."
            )
        )
    if all(isinstance(error, _WrongPort) for error in failures.values()):
        return JoinRefused(
            tried + f"A join token must name the port of --listen ({DEFAULT_PEER_PORT} by "
            "default), as `peerdisco token join` prints it."
        )
    return JoinFailed(
        tried + "Check that peerdisco runs there and that the firewall allows its peer port. If "
        "this machine knows that node by another address, restart that node with `--advertise`."
    )


def _describe_failure(failure: Exception) -> str:
    match failure:
        case _Impostor():
            return (
                "belongs to another cluster than the token (its certificate authority has a "
                "different fingerprint); the token was not sent"
            )
        case _WrongPort():
            return (
                "is not the peer port of a node, but perhaps its client port or another "
                "program; the token was not sent"
            )
        case _RevocationUnknown():
            return "cannot reach a majority of the nodes to confirm that the token is valid"
        case TimeoutError():
            return f"no TCP response within {TCP_TIMEOUT_S:.0f} s"
        case _:
            return f"no TCP connection ({reason_of(failure)})"


def _parse_admission(body: bytes, status: int, now: float) -> ClusterSecret:
    """Return the cluster secret from a join response. Raises JoinRefused or JoinFailed."""
    try:
        if status == 200:
            admission = decode(body, Admission)
            if difference := _describe_clock_difference(admission.clock, now):
                logger.warning("clocks_differ %s", difference)
            return ClusterSecret(admission.secret)
        refusal = decode(body, JoinRefusal)
    except BadMessage:
        raise JoinFailed(
            f"cannot decode the cluster's response (HTTP {status}); it may run a newer version"
        ) from None
    difference = _describe_clock_difference(refusal.clock, now)
    raise JoinRefused(
        f"the cluster refused the join: {refusal.reason}"
        + (f" ({difference})" if difference else "")
    )


def _describe_clock_difference(theirs: float, ours: float) -> str:
    """Describe how far this machine's clock is from another node's, or return "" if it is close."""
    ahead = ours - theirs
    if not theirs or abs(ahead) < CLOCKS_DIFFER_S:
        return ""
    hours, minutes = divmod(round(abs(ahead) / 60), 60)
    side = "ahead of" if ahead > 0 else "behind"
    return f"this machine's clock is {hours} h {minutes} min {side} the other node's"


async def _read_body(content: aiohttp.StreamReader) -> bytes:
    """Read a whole body. Raises ValueError if it exceeds `BODY_BYTES_MAX`."""
    try:
        await content.readexactly(BODY_BYTES_MAX + 1)
    except asyncio.IncompleteReadError as end:
        return end.partial
    raise ValueError(f"response too long: expected at most {BODY_BYTES_MAX} bytes")


def _create_tls_context(authority: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=authority)
    return context
