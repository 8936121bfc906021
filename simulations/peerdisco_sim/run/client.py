"""The REST client that workloads use, which runs on its own simulated machine.

It reaches each node's loopback listener as if through an SSH tunnel. Checkers need to distinguish
four outcomes: a response, `Refused` (nothing changed), `Unavailable` (certainly nothing happened)
and `Unknown` (the request may or may not have taken effect).
"""

import asyncio
import io
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

import aiohttp
import msgspec

from peerdisco_common.backoff import Backoff
from peerdisco_sim.run.daemon import HTTP_PORT

if TYPE_CHECKING:
    from peerdisco_sim.run.arena import Arena
    from peerdisco_sim.world.node import SimNode


RESPONSE_TIMEOUT_S = 15.0
CONNECT_TIMEOUT_S = 2.0
RETRY_FOR_S = 60.0
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 1.0
_BIG_BYTES = 1 << 20
_READS = ("GET", "HEAD")


class ClientError(Exception):
    """The base class of errors for requests that received no successful response."""


class Refused(ClientError):
    """Raised when a node refuses a request with a 4xx status, which means that nothing changed."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"{status}: {body[:300].decode(errors='replace')}")
        self.status = status
        self.body = body


class Unavailable(ClientError):
    """Raised when no node has accepted a request, which therefore had no effect.

    It is also raised if a read got no response.
    """


class Unknown(ClientError):
    """Raised when a request may or may not have taken effect, or may still do so."""


@dataclass(frozen=True, slots=True)
class Response:
    """A successful HTTP response, with a status below 400, from the node `node`."""

    status: int
    body: bytes
    node: str


class Client:
    """The REST client of one machine. All methods run in that machine's loop."""

    def __init__(self, arena: Arena, machine: SimNode) -> None:
        self.name = machine.name
        self.headers = {"Host": f"127.0.0.1:{HTTP_PORT}", "X-Peerdisco": "simulation"}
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
        """Send a request to one node, without retries. Raises Refused, Unavailable or Unknown.

        `path` begins with a slash, and `timeout_s` limits the whole exchange. For a write, status
        503 raises Unknown, because the node may have given up after it had begun.
        """
        url = f"http://{self._arena.cluster.node(node).ip}:{HTTP_PORT}{path}"
        writing = self._arena.writing
        is_write = method not in _READS
        writing[node] = writing.get(node, 0) + is_write
        try:
            async with (
                asyncio.timeout(timeout_s),
                self._open().request(
                    method, url, data=_body(body), headers={**self.headers, **(headers or {})}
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
        """Send a request to any node, and try the other nodes if that fails.

        After an unknown outcome, the request is retried only if it is `repeatable`, which by
        default only reads are. Otherwise Unknown is raised immediately. Refused is raised as soon
        as a node refuses. After `retry_for_s`, this raises Unknown if any attempt had an unknown
        outcome, and otherwise Unavailable.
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

    async def call[T](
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
        """Send a request like `request`, and decode the JSON response as `response_type`.

        If `value` is given, it is sent as JSON. Otherwise `body` is sent unchanged.
        """
        response = await self.request(
            method,
            path,
            body=body if value is None else msgspec.json.encode(value),
            headers={} if value is None else {"Content-Type": "application/json"},
            timeout_s=timeout_s,
            retry_for_s=retry_for_s,
            repeatable=repeatable,
        )
        return msgspec.json.decode(response.body, type=response_type)

    def prefer(self, node: str) -> None:
        """Try this node first in the next request."""
        self._preferred = node

    def avoid(self) -> None:
        """Stop preferring the node that responded last, for example because its data is stale."""
        self._preferred = ""

    def abandon(self) -> None:
        """Discard the HTTP session at the end of a run, without aiohttp's "unclosed" warning."""
        session, self._session = self._session, None
        if session is not None and session._connector is not None:
            session._connector._closed = True
            session._connector = None

    def _order(self) -> list[str]:
        """List the nodes to try: the one that responded last, then the others in random order."""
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
    """Prepare a request body for aiohttp, which warns about large bodies unless they are files."""
    return io.BytesIO(data) if len(data) > _BIG_BYTES else data or None
