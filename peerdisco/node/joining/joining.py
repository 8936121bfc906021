"""How a machine becomes a member: redeeming a join token.

The joiner reads the cluster's authority certificate over an unverified connection, compares its
fingerprint with the one in the token, and only then presents the grant, over a connection that is
verified against that certificate. In return it learns the cluster secret. An impostor learns
nothing but the fingerprint; a joiner with a stale grant learns nothing at all.
"""

from __future__ import annotations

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
from peerdisco.slow_seeds import while_slow
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.connection_errors import reason_of

JOIN_PURPOSE = "join"
JOIN_TIMEOUT_S = 15.0
"""A join succeeds or fails within this time, unless a seed is slow (`slow_seeds.py`)."""

TCP_TIMEOUT_S = 5.0
REDEEM_TIMEOUT_S = 9.0
"""The timeout for all addresses of a token together; the rest of `JOIN_TIMEOUT_S` is for UDP."""

HEAD_START_S = 0.25
"""The delay before the next address is tried, so that a silent one does not use up the time."""

CLOCKS_DIFFER_S = 60.0
"""The smallest difference between two machines' clocks that is reported."""

GRANT_LIFE_S = 24 * 3600.0
BODY_BYTES_MAX = 4096

logger = logging.getLogger(__name__)


class Admission(Message, frozen=True, array_like=True):
    """The response to a valid grant.

    Attributes:
        clock: The responding node's wall time; 0 if unknown.
    """

    secret: bytes
    clock: float = 0.0


class JoinRefusal(Message, frozen=True, array_like=True):
    """Why a grant was not accepted.

    Attributes:
        clock: The responding node's wall time; 0 if unknown.
    """

    reason: str
    clock: float = 0.0


def join_routes(
    secret: ClusterSecret,
    wall_time: Callable[[], float],
    check: Callable[[Grant], Awaitable[None]] | None = None,
) -> web.RouteTableDef:
    """The two routes of the peer port that need no proof of identity.

    `check` raises BadToken for a revoked grant, and OSError if it cannot tell.
    """
    routes = web.RouteTableDef()
    certificate = _authority_of(secret)

    @routes.get("/join/authority")
    async def authority(_: web.Request) -> web.Response:
        return web.Response(body=certificate)

    @routes.post("/join/redeem")
    async def redeem(request: web.Request) -> web.Response:
        try:
            grant = (await _whole(request.content)).decode(errors="replace")
            genuine = check_grant(secret, JOIN_PURPOSE, grant, wall_time())
            if check is not None:
                await check(genuine)
        except (ValueError, OSError) as error:
            status = 403 if isinstance(error, ValueError) else 503
            return web.Response(status=status, body=encode(JoinRefusal(str(error), wall_time())))
        return web.Response(body=encode(Admission(secret.raw, wall_time())))

    return routes


def join_token(
    secret: ClusterSecret, addresses: tuple[Address, ...], expires_at: float, nonce: bytes
) -> str:
    """The string that lets another machine join until `expires_at` (wall time)."""
    return with_addresses(secret, make_grant(secret, JOIN_PURPOSE, expires_at, nonce), addresses)


def with_addresses(secret: ClusterSecret, grant: str, addresses: tuple[Address, ...]) -> str:
    """Build the join token that carries a grant and the nodes' addresses."""
    certificate = _authority_of(secret)
    return str(Token(JOIN_PREFIX, fingerprint(certificate), grant, addresses))


async def redeem_token(
    token: Token, wall_time: Callable[[], float], own: ClusterSecret | None = None
) -> ClusterSecret:
    """Exchange a join token for its cluster's secret; a slow seed gets more time at each try.

    Returns `own` if this node's cluster is at the token's address, under a newer secret.

    Raises JoinRefused when the cluster does not accept the token, and otherwise JoinFailed that
    names each address and what happened there.
    """
    return await while_slow(
        token.addresses, lambda number: _Redemption(token, wall_time, own, number).run()
    )


def is_for(token: Token, secret: ClusterSecret) -> bool:
    """Whether the cluster of the secret issued the token; it may have expired long ago."""
    certificate = _authority_of(secret)
    return token.fingerprint == fingerprint(certificate)


class _Undecided(Exception):
    """The node at the address cannot tell whether the token was revoked."""


class _Impostor(Exception):
    """Another cluster is at the address."""


class _WrongPort(Exception):
    """The address is not the peer port of a node."""


class _Redemption:
    """The attempts at all addresses of a token; the first response of its cluster decides."""

    def __init__(
        self, token: Token, wall_time: Callable[[], float], own: ClusterSecret | None, number: int
    ) -> None:
        self._extra_s = (number - 1) * TCP_TIMEOUT_S
        self._token = token
        self._wall_time = wall_time
        self._own = own
        self._decision: ClusterSecret | JoinFailed | None = None
        self._failures: dict[str, Exception] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def run(self) -> ClusterSecret:
        with contextlib.suppress(TimeoutError):
            async with (
                asyncio.timeout(REDEEM_TIMEOUT_S + self._extra_s),
                asyncio.TaskGroup() as tasks,
            ):
                self._tasks = [
                    tasks.create_task(self._at_seed(seed, number * HEAD_START_S))
                    for number, seed in enumerate(self._token.addresses)
                ]
        if isinstance(self._decision, ClusterSecret):
            return self._decision
        raise self._decision or _not_joined(self._failures)

    async def _at_seed(self, seed: Address, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        try:
            addresses = await resolve(seed)
        except OSError as error:
            self._failures[format_address(seed)] = error
            return
        async with asyncio.TaskGroup() as tasks:
            for number, address in enumerate(addresses):
                where = format_address(seed) + ("" if address == seed else f" at {address[0]}")
                tasks.create_task(self._attempt(address, where, number * HEAD_START_S))

    async def _attempt(self, address: Address, where: str, delay_s: float) -> None:
        self._failures[where] = TimeoutError()
        await asyncio.sleep(delay_s)
        try:
            async with asyncio.timeout(TCP_TIMEOUT_S + self._extra_s):
                self._decision = await self._redeem_at(address)
        except JoinFailed as error:
            self._decision = self._decision or error
        except (
            _Undecided,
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
            certificate = await _authority_at(session, base)
            if fingerprint(certificate) != self._token.fingerprint:
                if self._own is not None and certificate == _authority_of(self._own):
                    return self._own
                raise _Impostor
            async with session.post(
                f"{base}/join/redeem",
                data=self._token.grant.encode(),
                ssl=_trusting(certificate),
                server_hostname=ANY_NODE,
            ) as response:
                body = await _whole(response.content)
                if response.status == 503:
                    raise _Undecided
                return _admitted(body, response.status, self._wall_time())


async def _authority_at(session: aiohttp.ClientSession, base: str) -> bytes:
    """The certificate that a peer port shows. Raises _WrongPort for any other response."""
    try:
        url = f"{base}/join/authority"
        async with session.get(url, ssl=False, allow_redirects=False) as response:
            certificate = await _whole(response.content)
        x509.load_der_x509_certificate(certificate)
    except (aiohttp.ClientSSLError, aiohttp.ClientResponseError, ValueError):
        raise _WrongPort from None
    return certificate


def _authority_of(secret: ClusterSecret) -> bytes:
    return authority_certificate(secret).public_bytes(Encoding.DER)


def _not_joined(failures: dict[str, Exception]) -> JoinFailed:
    """Build the error that lists what went wrong at each address."""
    tried = "; ".join(f"{where}: {_described(error)}" for where, error in failures.items())
    tried = f"could not join: {tried}. "
    if any(isinstance(error, _Impostor) for error in failures.values()):
        return JoinRefused(
            tried + "Copy a new token from a node of the cluster that you want to join; a new "
            "cluster secret also ends all earlier tokens."
        )
    if all(isinstance(error, _WrongPort) for error in failures.values()):
        return JoinRefused(
            tried + f"A join token must name the port of --listen ({DEFAULT_PEER_PORT} by "
            "default), as `peerdisco token join` prints it."
        )
    return JoinFailed(
        tried + "Check that peerdisco runs there and that the firewall allows its peer port."
    )


def _described(failure: Exception) -> str:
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
        case _Undecided():
            return "reaches no majority to confirm that the token is valid"
        case TimeoutError():
            return f"no TCP response within {TCP_TIMEOUT_S:.0f} s"
        case _:
            return f"no TCP connection ({reason_of(failure)})"


def _admitted(body: bytes, status: int, now: float) -> ClusterSecret:
    try:
        if status == 200:
            admission = decode(body, Admission)
            if difference := _clocks(admission.clock, now):
                logger.warning("clocks_differ %s", difference)
            return ClusterSecret(admission.secret)
        refusal = decode(body, JoinRefusal)
    except BadMessage:
        raise JoinFailed(
            f"cannot decode the cluster's response (HTTP {status}); it may run a newer version"
        ) from None
    difference = _clocks(refusal.clock, now)
    raise JoinRefused(
        f"the cluster refused the join: {refusal.reason}"
        + (f" ({difference})" if difference else "")
    )


def _clocks(theirs: float, ours: float) -> str:
    """A description of the difference between two wall times; empty if it is negligible."""
    ahead = ours - theirs
    if not theirs or abs(ahead) < CLOCKS_DIFFER_S:
        return ""
    hours, minutes = divmod(round(abs(ahead) / 60), 60)
    side = "ahead of" if ahead > 0 else "behind"
    return f"this machine's clock is {hours} h {minutes} min {side} the other node's"


async def _whole(content: aiohttp.StreamReader) -> bytes:
    """Read a whole body. Raises ValueError if it exceeds `BODY_BYTES_MAX`."""
    try:
        await content.readexactly(BODY_BYTES_MAX + 1)
    except asyncio.IncompleteReadError as end:
        return end.partial
    raise ValueError(f"response too long: expected at most {BODY_BYTES_MAX} bytes")


def _trusting(authority: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=authority)
    return context
