"""A REST client of the cluster; it runs on a separate machine.

It reaches each node's loopback listener as through an SSH tunnel. Checkers need to distinguish the
outcomes: a response, a refusal (nothing changed), `Unavailable` (certainly nothing happened) and
`Unknown` (it may have happened or not).
"""

from __future__ import annotations

import asyncio
import io
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

import aiohttp
import msgspec

from peerdisco_common.backoff import Backoff
from peerdisco_sim.run.daemon import HTTP_PORT

if TYPE_CHECKING:
    from peerdisco_sim.run.arena import Arena
    from peerdisco_sim.world.node import SimNode

T = TypeVar("T")

RESPONSE_TIMEOUT_S = 15.0
CONNECT_TIMEOUT_S = 2.0
RETRY_FOR_S = 60.0
PAUSE_MIN_S, PAUSE_MAX_S = 0.05, 1.0
_BIG_BYTES = 1 << 20
_READS = ("GET", "HEAD")
_HEADERS = {"Host": f"127.0.0.1:{HTTP_PORT}", "X-Peerdisco": "simulation"}


class ClientError(Exception):
    """A request without a successful response."""


class Refused(ClientError):
    """A node refused the request with a status from 400 to 499; nothing was changed."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"{status}: {body[:300].decode(errors='replace')}")
        self.status = status
        self.body = body


class Unavailable(ClientError):
    """No node accepted the request, so it had no effect; for reads also: none responded."""


class Unknown(ClientError):
    """The request may or may not have been carried out, or may still be."""


@dataclass(frozen=True, slots=True)
class Response:
    """A response of `node` with a status below 400."""

    status: int
    body: bytes
    node: str


class Client:
    """The REST client of one machine. All methods run in that machine's loop."""

    def __init__(self, arena: Arena, machine: SimNode) -> None:
        self.name = machine.name
        self._arena = arena
        self._draws = arena.world.stream("client", machine.name, len(arena.clients))
        self._session: aiohttp.ClientSession | None = None
        self._preferred = ""
        arena.clients.append(self)

    async def attempt(
        self,
        node: str,
        method: str,
        path: str,
        *,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        timeout_s: float = RESPONSE_TIMEOUT_S,
    ) -> Response:
        """One request to one node, once. Raises Refused, Unavailable or Unknown.

        `path` begins with a slash; `timeout_s` bounds the whole exchange. 503 is Unknown for
        writes: the node gave up after it had begun.
        """
        address = self._arena.cluster.node(node).ip
        url = f"http://{address}:{HTTP_PORT}{path}"
        writing = self._arena.writing
        is_write = method not in _READS
        writing[node] = writing.get(node, 0) + is_write
        try:
            async with (
                asyncio.timeout(timeout_s),
                self._open().request(
                    method, url, data=_body(body), headers={**_HEADERS, **(headers or {})}
                ) as response,
            ):
                data = await response.read()
        except aiohttp.ClientConnectorError as error:
            raise Unavailable(f"{node}: {error}") from None
        except (OSError, aiohttp.ClientError) as error:
            raise _no_response(method, f"{node}: {type(error).__name__} {error}") from None
        finally:
            writing[node] -= is_write
        if response.status < 400:
            return Response(response.status, data, node)
        if response.status < 500:
            raise Refused(response.status, data)
        if response.status == 500:
            detail = f"{method} {path}: {data[:500].decode(errors='replace')}"
            self._arena.fail("internal server error", detail, node)
        raise _no_response(method, f"{node}: {response.status} {data[:300]!r}")

    async def request(
        self,
        method: str,
        path: str,
        *,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        timeout_s: float = RESPONSE_TIMEOUT_S,
        retry_for_s: float = RETRY_FOR_S,
        repeatable: bool | None = None,
    ) -> Response:
        """One request to any node, and to the next one if that fails.

        After an unknown outcome it retries only when `repeatable` (default: for reads); otherwise
        it raises Unknown at once. Raises Refused as soon as a node refuses, and Unavailable (or
        Unknown, if one attempt was) after `retry_for_s`.
        """
        repeatable = method in _READS if repeatable is None else repeatable
        deadline = asyncio.get_running_loop().time() + retry_for_s
        backoff = Backoff(PAUSE_MIN_S, PAUSE_MAX_S)
        unknown: Unknown | None = None
        while True:
            last: ClientError = Unavailable("there is no node")
            for node in self._order():
                try:
                    response = await self.attempt(
                        node, method, path, body=body, headers=headers, timeout_s=timeout_s
                    )
                except Unavailable as error:
                    last = error
                except Unknown as error:
                    if not repeatable:
                        raise
                    last = unknown = error
                else:
                    self._preferred = node
                    return response
                if asyncio.get_running_loop().time() > deadline:
                    raise unknown or last
            await asyncio.sleep(backoff.next())

    async def call(
        self,
        method: str,
        path: str,
        response_type: type[T],
        *,
        value: object = None,
        body: bytes = b"",
        timeout_s: float = RESPONSE_TIMEOUT_S,
        retry_for_s: float = RETRY_FOR_S,
        repeatable: bool | None = None,
    ) -> T:
        """Like `request`, for a JSON response; `value` is sent as JSON, `body` as it is."""
        headers = {} if value is None else {"Content-Type": "application/json"}
        response = await self.request(
            method,
            path,
            body=body if value is None else msgspec.json.encode(value),
            headers=headers,
            timeout_s=timeout_s,
            retry_for_s=retry_for_s,
            repeatable=repeatable,
        )
        return msgspec.json.decode(response.body, type=response_type)

    def avoid(self) -> None:
        """Begin with another node next time: the last one has outdated information."""
        self._preferred = ""

    def abandon(self) -> None:
        """Drop the session without a warning that it was not closed: the run is over."""
        session, self._session = self._session, None
        if session is not None and session._connector is not None:
            session._connector._closed = True
            session._connector = None

    def _order(self) -> list[str]:
        """The node that responded last, then the others in random order."""
        names = self._arena.cluster.names
        others = [name for name in names if name != self._preferred]
        self._draws.shuffle(others)
        return [self._preferred, *others] if self._preferred in names else others

    def _open(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                timeout=aiohttp.ClientTimeout(connect=CONNECT_TIMEOUT_S),
                cookie_jar=aiohttp.DummyCookieJar(),
            )
            # aiohttp repeats PUT and DELETE on a fresh connection when a pooled one breaks; a write
            # that is carried out twice without a record would make the checkers wrong.
            self._session._retry_connection = False
        return self._session


def _no_response(method: str, reason: str) -> ClientError:
    return Unavailable(reason) if method in _READS else Unknown(reason)


def _body(data: bytes) -> bytes | io.BytesIO | None:
    """The body for aiohttp, which warns about large ones unless they are files."""
    return io.BytesIO(data) if len(data) > _BIG_BYTES else data or None
