"""Requests to a cluster through any of its nodes, with failover to the next.

The session starts with the given addresses and learns the others from the cluster. Every request
can be repeated at another node, since all are idempotent: reads, blobs named by their content, and
changes with an operation id. Nodes of another cluster, which may have taken over a port, are
skipped, and a node that disappeared from the network is abandoned within seconds (`liveness.py`).
"""

from __future__ import annotations

import functools
import http.client
import math
import sys
import threading
import time
import weakref
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from http.client import HTTPResponse
from types import NoneType
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import urlencode

import msgspec

from peerdisco.addresses import Address, format_address, is_loopback
from peerdisco.client.errors import (
    NoCluster,
    NotFound,
    Refused,
    TokenNeeded,
    Unavailable,
    WrongCluster,
)
from peerdisco.client.target import Target, parse_http
from peerdisco.client.transport import resuming
from peerdisco.client.transport.connection import (
    NETWORK_ERRORS,
    Body,
    Connection,
    load,
    pinned_context,
)
from peerdisco.client.transport.forking import renew_in_children
from peerdisco.client.transport.liveness import HealthCheck, Vanished
from peerdisco_common.backoff import Backoff
from peerdisco_webui.rest.messages import PROTECTED_TAG, MemberList, MemberState, Problem

if TYPE_CHECKING:
    import ssl

T = TypeVar("T")

ANSWER_TIMEOUT_S = 30.0
"""Without a byte of its answer for this long a node counts as dead, however healthy it is."""
PATIENCE_FIRST_S = 2.0
"""How long a cluster that never answered is tried."""
PATIENCE_S = 30.0
"""How long a cluster that did answer is tried, over all its nodes."""
PAUSE_FIRST_S, PAUSE_MAX_S = 0.05, 1.0
TIMEOUT_MIN_S = 0.1
"""What a node has for its answer at least, however little patience is left."""
LEARN_AGAIN_S = 30.0
LEARN_TIMEOUT_S = 5.0
PEERS_MAX = 64
IDLE_CONNECTIONS_MAX = 8
STATUS_BUSY, STATUS_FULL = 503, 507
CLUSTER_HEADER = "X-Peerdisco-Cluster"
TEXT_BYTES_MAX = 1000
"""Of a refusal that is no JSON."""


class _Foreign(ConnectionError):
    """Another cluster answers at this address now."""


class _Silent(TimeoutError):
    """A kept connection is dead, which says nothing of the node: this machine may have moved."""


@dataclass(frozen=True, slots=True)
class Request:
    """What is sent to one node after the other, until one answers.

    Attributes:
        resumable: Whether a node may be sent the rest of the body when the connection broke.
        streamed: Whether the answer's body is read later; else a node that does not send all of it
            has not answered.
        fresh: Whether it needs a new connection: a kept one may be closed already.
        patience_s: For all nodes together, if its caller has less than the session.
    """

    method: str
    path: str
    body: Body
    headers: Mapping[str, str]
    timeout_s: float
    resumable: bool = False
    streamed: bool = False
    fresh: bool = False
    patience_s: float = math.inf


class Session:
    """Talks to one cluster. Threads may share it.

    Args:
        target: Where to start.
        patience_s: How long to retry once the cluster has responded.

    Attributes:
        is_replaced: Whether another cluster answered when this one was asked last.
    """

    def __init__(self, target: Target, *, patience_s: float = PATIENCE_S) -> None:
        self.target = target
        self._patience_s = patience_s
        self._addresses = list(target.addresses)
        self._idle: list[Connection] = []
        self._context: ssl.SSLContext | None = None
        self._cluster = ""
        self.is_replaced = False
        self._is_wait_told = False
        self._learned_at = float("-inf")
        self.renew()
        weakref.finalize(self, _close_all, self._idle)
        renew_in_children(self)

    def renew(self) -> None:
        """Let go of all connections, see `forking.py`; what is known of the cluster stays."""
        self._lock = threading.Lock()
        self._interrupt = threading.Event()
        _close_all(self._idle)

    @property
    def addresses(self) -> tuple[Address, ...]:
        """All nodes known, the preferred one first."""
        with self._lock:
            return tuple(self._addresses)

    def call(
        self,
        method: str,
        path: str,
        answer: type[T],
        *,
        query: Mapping[str, object] | None = None,
        value: object = None,
        body: Body = b"",
        headers: Mapping[str, str] | None = None,
        timeout_s: float = ANSWER_TIMEOUT_S,
        patience_s: float = math.inf,
        resumable: bool = False,
    ) -> T:
        """One request whose answer is a Struct; `value` is sent as JSON, `body` as it is.

        `patience_s` can shorten that of the session. A `resumable` request puts a blob,
        see `resuming.py`.

        Raises NoCluster, Unavailable, NotFound or Refused.
        """
        all_headers = self._headers(headers)
        if value is not None:
            body = msgspec.json.encode(value)
            all_headers["Content-Type"] = "application/json"
        if query:
            path += "?" + urlencode(query)
        request = Request(
            method, path, body, all_headers, timeout_s, resumable, patience_s=patience_s
        )
        with self._answer(request) as response:
            status, data = response.status, response.read()
        if answer is NoneType:
            return answer()
        try:
            return msgspec.json.decode(data, type=answer)
        except msgspec.MsgspecError as error:
            raise Refused(
                status, f"cannot decode the response; the node may run a newer version ({error})"
            ) from error

    def command(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, object] | None = None,
        value: object = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """One request without an answer; `value` is sent as JSON. Raises like `call`."""
        self.call(method, path, NoneType, query=query, value=value, headers=headers)

    @contextmanager
    def stream(
        self, method: str, path: str, *, headers: Mapping[str, str] | None = None
    ) -> Iterator[HTTPResponse]:
        """The successful answer to a request without a body, to be read inside the block."""
        full = self._headers(headers)
        request = Request(method, path, b"", full, ANSWER_TIMEOUT_S, streamed=True)
        with self._answer(request) as response:
            yield response

    def close(self) -> None:
        """Close all idle connections. The session can still be used."""
        with self._lock:
            _close_all(self._idle)

    def _headers(self, more: Mapping[str, str] | None) -> dict[str, str]:
        return {
            "X-Peerdisco": "1",
            "Accept": "application/json",
            **(more or {}),
            "Content-Type": "application/octet-stream",
            **self._plain_headers(),
        }

    @contextmanager
    def _answer(self, request: Request) -> Iterator[HTTPResponse]:
        """The successful answer; a connection that was read to the end is kept."""
        connection, response = self._send(request)
        complete = False
        try:
            yield response
            complete = response.isclosed()
        finally:
            if complete and not response.will_close:
                self._give_back(connection)
            else:
                connection.close()

    def _send(self, request: Request) -> tuple[Connection, HTTPResponse]:
        """Try every node, again and again while there is patience."""
        started = time.monotonic()
        ends = started + request.patience_s
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        last: Refused | None = None
        while True:
            failures: dict[Address, Exception] = {}
            wrong: WrongCluster | None = None
            busy: Refused | None = None
            full: Refused | None = None
            for address in self.addresses:
                left = ends - time.monotonic()
                if left <= 0 and (failures or busy):
                    break
                timeout_s = min(request.timeout_s, max(left, TIMEOUT_MIN_S))
                try:
                    connection, response = self._attempt(
                        address, replace(request, timeout_s=timeout_s)
                    )
                except WrongCluster as error:
                    wrong = error
                    continue
                except NETWORK_ERRORS as error:
                    failures[address] = error
                    continue
                if response.status < 400:
                    self._succeeded(address)
                    return connection, response
                refusal = _refusal(response)
                refusal.url = f"http://{format_address(address)}{request.path}"
                connection.close()
                if response.status == STATUS_BUSY:
                    busy = last = refusal
                elif response.status == STATUS_FULL:
                    full = refusal
                else:
                    raise refusal
            if full is not None and busy is None:
                raise full  # the nodes that answer have no space, and waiting makes none
            if wrong is not None and not failures and busy is None:
                raise wrong
            kinds = set(map(type, failures.values()))
            words = "; ".join(map(self._words, failures, failures.values()))
            self.is_replaced = _Foreign in kinds
            if kinds == {_Foreign} and busy is None:
                raise WrongCluster(f"{words}. A new Job, DDFS or connect() will use that one.")
            known = self._cluster or busy
            patience = self._patience_s if known else min(self._patience_s, PATIENCE_FIRST_S)
            now = time.monotonic()
            if now >= ends or (now - started > patience and _Silent not in kinds):
                if last is not None:
                    raise Unavailable(
                        f"the cluster cannot handle the request at the moment: {last}"
                    )
                if now >= ends and any(isinstance(e, TimeoutError) for e in failures.values()):
                    raise Unavailable(f"no response within {request.patience_s:.3g} s ({words})")
                raise wrong or NoCluster(
                    f"no node responds ({words}). Start one with `peerdisco`, or set "
                    "PEERDISCO to the address of one."
                )
            if _Silent in kinds:
                request = replace(request, fresh=True)  # other threads may keep dead ones
            self._interrupt.wait(min(backoff.next(), ends - now))

    def _words(self, address: Address, error: Exception) -> str:
        # Without the system's number for it.
        words = getattr(error, "strerror", None) or str(error) or type(error).__name__
        if isinstance(error, http.client.RemoteDisconnected) and not self.target.fingerprint:
            words = "closed the connection; if that node uses TLS, use its client string"
        return f"{format_address(address)}: {words}"

    def _attempt(self, address: Address, request: Request) -> tuple[Connection, HTTPResponse]:
        """One attempt at one node. A kept connection that the node has closed gets a second."""
        if request.resumable:
            once = replace(request, resumable=False)
            return resuming.send(functools.partial(self._attempt, address), once)
        kept = None if request.fresh else self._take(address)
        if kept is not None:
            try:
                return kept, self._exchange(kept, request)
            except Vanished:
                raise
            except TimeoutError as error:
                self._close_idle(address)
                raise _Silent(str(error)) from error
            except NETWORK_ERRORS:
                pass
        connection = Connection(address, self._context_for(address))
        return connection, self._exchange(connection, request)

    def _exchange(self, connection: Connection, request: Request) -> HTTPResponse:
        """An answer by our cluster, or its head; closes the connection on any failure."""
        try:
            response = connection.exchange(
                request.method,
                request.path,
                request.body,
                request.headers,
                request.timeout_s,
                functools.partial(self._check, connection.address),
            )
            self._check_cluster(response)
            if not request.streamed or response.status >= 400:
                load(response)
        except BaseException:
            connection.close()
            raise
        return response

    def _check(self, known_as: Address, address: Address) -> HealthCheck:
        """Begins to look after a node that leaves a call waiting."""
        connection = Connection(address, self._context_for(known_as))
        return HealthCheck(connection, functools.partial(self._leave, known_as))

    def _leave(self, address: Address) -> bool:
        """Prefer all others to a node that has vanished; False when no other is known."""
        with self._lock:
            if others := self._others(address):
                self._addresses = [*others, address]
                return True
            is_told, self._is_wait_told = self._is_wait_told, True
        if not is_told:
            sys.stderr.write(
                f"peerdisco: still waiting for {format_address(address)}, which does not "
                "respond; no other node is known\n"
            )
        return False

    def _check_cluster(self, response: HTTPResponse) -> None:
        cluster = response.headers.get(CLUSTER_HEADER, "")
        if cluster and self._cluster not in ("", cluster):
            response.close()
            raise _Foreign("belongs to another cluster")
        self._cluster = self._cluster or cluster

    def _context_for(self, address: Address) -> ssl.SSLContext | None:
        if self.target.fingerprint and self._context is None:
            self._context = pinned_context(address, self.target.fingerprint)
        return self._context

    def _take(self, address: Address) -> Connection | None:
        with self._lock:
            for index, connection in enumerate(self._idle):
                if connection.address == address:
                    return self._idle.pop(index)
        return None

    def _close_idle(self, address: Address) -> None:
        with self._lock:
            idle = [connection for connection in self._idle if connection.address == address]
            for connection in idle:
                self._idle.remove(connection)
        _close_all(idle)

    def _give_back(self, connection: Connection) -> None:
        connection.rest()
        with self._lock:
            if len(self._idle) < IDLE_CONNECTIONS_MAX:
                self._idle.append(connection)
                return
        connection.close()

    def _succeeded(self, address: Address) -> None:
        """Prefer this node from now on, and update the list of nodes."""
        self.is_replaced = self._is_wait_told = False
        now = time.monotonic()
        with self._lock:
            moved = self._addresses[0] != address
            if moved:
                self._addresses = [address, *self._others(address)]
            if not moved and now < self._learned_at + LEARN_AGAIN_S:
                return
            self._learned_at = now
        self._learn(address)

    def _learn(self, address: Address) -> None:
        """Ask for the members; when that fails, the next answer is another chance."""
        request = Request("GET", "/api/v1/members", b"", self._plain_headers(), LEARN_TIMEOUT_S)
        try:
            connection, response = self._attempt(address, request)
        except NETWORK_ERRORS:
            return
        try:
            data = response.read()
            if response.status == 200:
                self._adopt(address, msgspec.json.decode(data, type=MemberList))
        except (*NETWORK_ERRORS, msgspec.MsgspecError):
            connection.close()
            return
        self._give_back(connection)

    def _adopt(self, address: Address, answer: MemberList) -> None:
        """Know the nodes that are up, and try them before others; a peer's loopback is not ours.

        Where nodes come and go, a program may outlive all that it began with.
        """
        up = (MemberState.ALIVE, MemberState.SUSPECT)
        found = [parse_http(member.http) for member in answer.members if member.state in up]
        living = {
            other: None
            for other in found
            if other is not None and (not is_loopback(other[0]) or is_loopback(address[0]))
        }
        named = self.target.addresses
        with self._lock:
            known = (address, *self._addresses)
            others = [*self._others(address), *(each for each in living if each not in known)]
            others.sort(key=lambda each: 0 if each in living else 1 + (each not in named))
            self._addresses = [address, *others][:PEERS_MAX]

    def _others(self, address: Address) -> list[Address]:
        return [other for other in self._addresses if other != address]

    def _plain_headers(self) -> dict[str, str]:
        token = self.target.token
        return {"Authorization": f"Bearer {token}"} if token else {}


def _close_all(connections: list[Connection]) -> None:
    """Also called when a session is forgotten, and when the program ends."""
    while connections:
        connections.pop().close()


def _refusal(response: HTTPResponse) -> Refused:
    data = response.read(1 << 20)
    kind = NotFound if response.status == 404 else Refused
    try:
        problem = msgspec.json.decode(data, type=Problem)
        message = problem.detail or problem.title
        kind = TokenNeeded if problem.type == PROTECTED_TAG else kind
    except msgspec.MsgspecError:
        is_text = response.headers.get("Content-Type", "").startswith("text/plain")
        text = data[:TEXT_BYTES_MAX].decode(errors="replace").strip() if is_text else ""
        message = text or f"HTTP {response.status} {response.reason}"
    return kind(response.status, message)
