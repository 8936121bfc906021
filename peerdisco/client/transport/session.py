"""Sends requests to a cluster through any of its nodes, and fails over to the next node.

The session starts with the given addresses and discovers the others from the cluster. With a client
string, it also starts with the addresses that earlier programs have saved (`known_nodes.py`).

Every request is idempotent, so it can be repeated on another node: requests are reads, uploads of
blobs named by their content, or changes with an operation id. A node of another cluster, which may
have taken over a port, is skipped. A node that has disappeared from the network is abandoned within
seconds (`liveness.py`). A faulty node sends the session to the other nodes, and serves it only if
none of them does.
"""

import functools
import http.client
import math
import ssl
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from http.client import HTTPResponse
from types import NoneType
from urllib.parse import urlencode

import msgspec

from peerdisco.client.errors import (
    NoCluster,
    NotFound,
    Refused,
    TokenNeeded,
    Unavailable,
    Unconfirmed,
    WrongCluster,
)
from peerdisco.client.simulating import refuse_if_simulating
from peerdisco.client.steps.current import current_attempt
from peerdisco.client.target import Target, parse_http
from peerdisco.client.transport import known_nodes, uploads
from peerdisco.client.transport.connection import (
    NETWORK_ERRORS,
    Body,
    Connection,
    HealthCheck,
    NodeRequest,
    pinned_context,
    preload_body,
)
from peerdisco.client.transport.expiry import (
    ClockAhead,
    describe_slow_clock,
    explain_early_certificate,
    explain_expiry,
    warn_of_expiry,
)
from peerdisco.client.transport.forking import renew_in_children
from peerdisco.client.transport.liveness import NodeUnresponsive
from peerdisco.spec.running_task import RUNNING
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_common.backoff import Backoff
from peerdisco_common.rest.messages import (
    FAILOVER_HEADER,
    FAULTY_NODE,
    PROTECTED_TAG,
    RUN_HEADER,
    UNCONFIRMED,
    MemberList,
    MemberState,
    Problem,
)

RESPONSE_TIMEOUT_S = 30.0
"""Idle timeout of a response; it applies even if the node passes its health checks."""
FIRST_CONTACT_TIMEOUT_S = 2.0
"""How long to retry a cluster that has never responded."""
RETRY_TIMEOUT_S = 30.0
"""How long to retry, over all its nodes, a cluster that has responded before."""
PAUSE_FIRST_S, PAUSE_MAX_S = 0.05, 1.0
TIMEOUT_MIN_S = 0.1
"""The minimum timeout of an attempt, even if the request's deadline is closer."""
QUICK_CONTACT_TIMEOUT_S = 1.0
"""The timeout of the first contact with each address of a client string, as some may be stale."""
DISCOVERY_INTERVAL_S = 30.0
FEW_NODES = 5
FEW_NODES_DISCOVERY_INTERVAL_S = 5.0
"""The discovery interval of a remote client that knows few nodes, which may all be replaced."""
DISCOVERY_TIMEOUT_S = 5.0
PEERS_MAX = 64
LISTING_NODES_MAX = 3
"""How many nodes are asked for a listing until one of them returns a complete one."""
DETOURS_MAX = 3
"""A faulty node is used after this many other nodes have turned out to be unreachable."""
STAY_S = 60.0
"""How long a session stays with a faulty node after no other node has served a request."""
IDLE_CONNECTIONS_MAX = 8
STATUS_BUSY, STATUS_FULL = 503, 507
CLUSTER_HEADER = "X-Peerdisco-Cluster"
TEXT_BYTES_MAX = 1000
"""Maximum length of an error message taken from a response that is not JSON."""


class _OtherCluster(ConnectionError):
    """A node of a different cluster responds at this address now."""


class _FaultyNode(Refused):
    """A faulty node has asked this session to use the other nodes."""


class _StaleConnection(TimeoutError):
    """A request on a pooled connection timed out.

    This does not prove that the node is down: the connection also breaks if this machine changes
    networks.
    """


class Session:
    """A thread-safe HTTP session with one cluster, with connection pooling, retries and failover.

    Args:
        retry_timeout_s: How long to retry once the cluster has responded.

    Attributes:
        is_replaced: Whether another cluster responded to the latest request.
        is_embedded: Whether the cluster is this program's embedded node.
    """

    def __init__(self, target: Target, *, retry_timeout_s: float = RETRY_TIMEOUT_S) -> None:
        self.target = target
        self._retry_timeout_s = retry_timeout_s
        self._addresses = list(dict.fromkeys((*target.addresses, *known_nodes.load(target))))
        self._idle: list[Connection] = []
        self._context: ssl.SSLContext | None = None
        self.cluster_id = ""
        """The ID of the cluster, or an empty string if no node has responded yet."""
        self.is_replaced = False
        self.is_embedded = False
        self._has_warned = False
        self._discovered_at = float("-inf")
        self._live_count = 0
        self._stays_until = -math.inf
        self._behind: deque[Address] = deque(maxlen=PEERS_MAX)
        """The nodes that were passed over once because of their clocks."""
        self.renew()
        weakref.finalize(self, _close_all, self._idle)
        renew_in_children(self)

    def renew(self) -> None:
        """Drop all connections, but keep the known addresses; see `forking.py`."""
        self._lock = threading.Lock()
        self._interrupt = threading.Event()
        _close_all(self._idle)

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The addresses of all known nodes, with the preferred node first."""
        with self._lock:
            return tuple(self._addresses)

    def call[T](
        self,
        method: str,
        path: str,
        response_type: type[T],
        *,
        query: Mapping[str, object] | None = None,
        value: object = None,
        body: Body = b"",
        headers: Mapping[str, str] | None = None,
        timeout_s: float = RESPONSE_TIMEOUT_S,
        total_timeout_s: float = math.inf,
        resumable: bool = False,
    ) -> T:
        """Send a request, and decode its JSON response as `response_type`.

        The request's body is `value` encoded as JSON, or else `body` unchanged. `total_timeout_s`
        can shorten the session's retries. A `resumable` request uploads a blob (see `uploads.py`).

        Raises NoCluster, Unavailable, NotFound or Refused.
        """
        if query:
            path += "?" + urlencode(query)

        def send(value: object, more_headers: Mapping[str, str]) -> tuple[int, bytes]:
            all_headers = self._headers({**(headers or {}), **more_headers})
            if value is not None:
                all_headers["Content-Type"] = "application/json"
            sent = body if value is None else msgspec.json.encode(value)
            request = NodeRequest(
                method=method,
                path=path,
                body=sent,
                headers=all_headers,
                timeout_s=timeout_s,
                resumable=resumable,
                total_timeout_s=total_timeout_s,
            )
            with self._response(request) as response:
                return response.status, response.read()

        if (attempt := current_attempt()) is None:
            # A task names its job, so that a schedule recognizes changes by its own run.
            task = RUNNING.facts
            status, data = send(value, {RUN_HEADER: f"//{task.jobname}"} if task else {})
        else:
            from peerdisco.client.steps.tag_requests import send_for_run  # only runs load it

            status, data = send_for_run(attempt, method, path, value, send)
        if response_type is NoneType:
            return response_type()
        try:
            return msgspec.json.decode(data, type=response_type)
        except msgspec.MsgspecError as error:
            raise Refused(
                status, f"cannot decode the response; the node may run a newer version ({error})"
            ) from error

    def fetch_listing[T](self, fetch: Callable[[], T], is_complete: Callable[[T], bool]) -> T:
        """Return `fetch()`, and repeat it on a few other nodes while its result is incomplete."""
        listing = fetch()
        for address in self.addresses[1:LISTING_NODES_MAX]:
            if is_complete(listing):
                break
            with self._lock:
                self._addresses = [address, *self._other_addresses(address)]
            listing = fetch()
        return listing

    def command(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, object] | None = None,
        value: object = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Send a request and ignore its response; `value` is sent as JSON. Raises like `call`."""
        self.call(method, path, NoneType, query=query, value=value, headers=headers)

    @contextmanager
    def stream(
        self, method: str, path: str, *, headers: Mapping[str, str] | None = None
    ) -> Iterator[HTTPResponse]:
        """Send a request without a body, and yield its response, to be read inside the block."""
        all_headers = self._headers(headers)
        request = NodeRequest(method, path, b"", all_headers, RESPONSE_TIMEOUT_S, streamed=True)
        with self._response(request) as response:
            yield response

    def limit_retries(self, seconds: float) -> None:
        """Stop retrying later requests after this time, instead of waiting for an outage to end."""
        self._retry_timeout_s = min(self._retry_timeout_s, seconds)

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
            **self._authorization(),
        }

    @contextmanager
    def _response(self, request: NodeRequest) -> Iterator[HTTPResponse]:
        """Yield the successful response, and pool its connection again if it was fully read."""
        refuse_if_simulating()
        connection, response = self._send_unless_faulty(request)
        complete = False
        try:
            yield response
            complete = response.isclosed()
        finally:
            if complete and not response.will_close:
                self._release(connection)
            else:
                connection.close()

    def _send_unless_faulty(self, request: NodeRequest) -> tuple[Connection, HTTPResponse]:
        """Send a request to a node that is not faulty, or else to any node."""
        if time.monotonic() >= self._stays_until:
            try:
                return self._send(
                    replace(request, headers={**request.headers, FAILOVER_HEADER: "1"})
                )
            except _FaultyNode:
                self._stays_until = time.monotonic() + STAY_S
        return self._send(request)

    def _iterate_addresses(self) -> Iterator[Address]:
        """Yield each known address once, including those that are discovered meanwhile."""
        tried: set[Address] = set()
        while untried := [address for address in self.addresses if address not in tried]:
            tried.update(untried)
            yield from untried

    def _send(self, request: NodeRequest) -> tuple[Connection, HTTPResponse]:
        """Try each node in turn, and repeat with backoff until a node responds or time runs out."""
        deadline = time.monotonic() + request.total_timeout_s
        self._prefer_responsive_node(deadline)
        started = time.monotonic()
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        last_busy: Refused | None = None
        while True:
            failures: dict[Address, Exception] = {}
            wrong_cluster = busy = lasting = faulty = None
            for address in self._iterate_addresses():
                remaining_s = deadline - time.monotonic()
                is_late = remaining_s <= 0 and (failures or busy)
                if is_late or (faulty and len(failures) >= DETOURS_MAX):
                    break
                timeout_s = min(request.timeout_s, max(remaining_s, TIMEOUT_MIN_S))
                try:
                    connection, response = self._attempt(
                        address, replace(request, timeout_s=timeout_s)
                    )
                except WrongCluster as error:
                    wrong_cluster = error
                    continue
                except NETWORK_ERRORS as error:
                    failures[address] = error
                    continue
                if response.status < 400:
                    self._note_success(address)
                    return connection, response
                refusal = explain_expiry(self.target.token, response) or _parse_refusal(response)
                refusal.url = f"http://{format_address(address)}{request.path}"
                connection.close()
                if isinstance(refusal, _FaultyNode):
                    faulty = refusal
                    self._discover(address)
                elif response.status == STATUS_BUSY:
                    busy = last_busy = refusal
                elif response.status == STATUS_FULL or isinstance(refusal, ClockAhead):
                    lasting = refusal
                elif faulty is None or not _is_login_refused(refusal):
                    raise refusal
            if faulty is not None and busy is None:
                raise faulty
            if lasting is not None and busy is None:
                raise lasting  # All responding nodes have refused, and waiting will not help.
            if wrong_cluster is not None and not failures and busy is None:
                raise wrong_cluster
            kinds = set(map(type, failures.values()))
            reason = "; ".join(map(self._describe_failure, failures, failures.values()))
            self.is_replaced = _OtherCluster in kinds
            if kinds == {_OtherCluster} and busy is None:
                raise WrongCluster(f"{reason}. A new Job, DDFS or connect() will use that cluster.")
            retry_s = self._retry_timeout_s
            if not self.cluster_id and last_busy is None:
                retry_s = min(retry_s, FIRST_CONTACT_TIMEOUT_S)
            now = time.monotonic()
            if now >= deadline or (now - started > retry_s and _StaleConnection not in kinds):
                if last_busy is not None:
                    raise faulty or Unavailable(
                        f"the cluster cannot handle the request at the moment: {last_busy}"
                    )
                if now >= deadline and any(
                    isinstance(failure, TimeoutError) for failure in failures.values()
                ):
                    limit_s = request.total_timeout_s
                    raise Unavailable(f"no response within {limit_s:.3g} s ({reason})")
                raise wrong_cluster or _make_no_cluster(self.target, reason, failures)
            if _StaleConnection in kinds:
                # Other threads may return more dead connections to the pool.
                request = replace(request, fresh=True)
            self._interrupt.wait(min(backoff.next(), deadline - now))

    def _prefer_responsive_node(self, deadline: float) -> None:
        """Move a node that responds quickly to the front of the address list.

        This happens once, before the first request of a session that uses a client string.

        Otherwise every program would wait a whole connection timeout for each replaced machine.
        """
        addresses = self.addresses
        if not self.target.fingerprint or self._context is not None or len(addresses) == 1:
            return
        for address in addresses:
            if time.monotonic() + QUICK_CONTACT_TIMEOUT_S > deadline:
                return
            try:
                context = pinned_context(address, self.target.fingerprint, QUICK_CONTACT_TIMEOUT_S)
            except (WrongCluster, *NETWORK_ERRORS):
                continue
            with self._lock:
                self._context = context
                self._addresses = [address, *self._other_addresses(address)]
            return

    def _describe_failure(self, address: Address, error: Exception) -> str:
        # `strerror` omits the error number.
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        if isinstance(error, http.client.RemoteDisconnected) and not self.target.fingerprint:
            reason = (
                "closed the connection; if that node uses TLS, use its client string, which is "
                "in `identity/client` in its data directory"
            )
        return f"{format_address(address)}: {reason}"

    def _attempt(self, address: Address, request: NodeRequest) -> tuple[Connection, HTTPResponse]:
        """Send a request to one node, retrying on a new connection if a pooled one was closed."""
        if request.resumable:
            once = replace(request, resumable=False)
            return uploads.send(functools.partial(self._attempt, address), once)
        pooled = None if request.fresh else self._take_idle(address)
        if pooled is not None:
            try:
                return pooled, self._exchange(pooled, request)
            except NodeUnresponsive:
                raise
            except TimeoutError as error:
                self._close_idle(address)
                raise _StaleConnection(str(error)) from error
            except NETWORK_ERRORS:
                pass
        connection = Connection(address, self._context_for(address))
        return connection, self._exchange(connection, request)

    def _exchange(self, connection: Connection, request: NodeRequest) -> HTTPResponse:
        """Send a request and check that our cluster responded; close the connection on failure."""
        check = functools.partial(self._make_health_check, connection.address)
        try:
            if request.is_bulk:
                connection.ask_for_relay(self._authorization(), request.timeout_s, check)
            response = connection.exchange(
                request.method,
                request.path,
                request.body,
                request.headers,
                timeout_s=request.timeout_s,
                check=check,
            )
            self._check_cluster(response)
            self._check_clock(connection.address, response)
            if not request.streamed or response.status >= 400:
                preload_body(response)
        except BaseException:
            connection.close()
            raise
        return response

    def _make_health_check(self, known_as: Address, address: Address) -> HealthCheck:
        """Create a health check for a node that is slow to respond to a request."""
        connection = Connection(address, self._context_for(known_as))
        return HealthCheck(connection, functools.partial(self._demote, known_as))

    def _demote(self, address: Address) -> bool:
        """Move a dead node to the end of the list, and return False if no other node is known."""
        with self._lock:
            if others := self._other_addresses(address):
                self._addresses = [*others, address]
                return True
            has_warned = self._has_warned
            self._has_warned = True
        if not has_warned:
            sys.stderr.write(
                f"peerdisco: still waiting for {format_address(address)}, which does not "
                "respond; no other node is known\n"
            )
        return False

    def _check_cluster(self, response: HTTPResponse) -> None:
        cluster = response.headers.get(CLUSTER_HEADER, "")
        if cluster and self.cluster_id not in ("", cluster):
            response.close()
            raise _OtherCluster("belongs to another cluster")
        self.cluster_id = self.cluster_id or cluster

    def _check_clock(self, address: Address, response: HTTPResponse) -> None:
        """Use a node that its clock cuts off from the cluster only as the last resort."""
        clock = describe_slow_clock(response)
        if clock and address not in self._behind and len(self.addresses) > 1:
            self._behind.append(address)
            response.close()
            self._demote(address)
            raise ConnectionError(clock)

    def _context_for(self, address: Address) -> ssl.SSLContext | None:
        if self.target.fingerprint and self._context is None:
            self._context = pinned_context(address, self.target.fingerprint)
        return self._context

    def _take_idle(self, address: Address) -> Connection | None:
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

    def _release(self, connection: Connection) -> None:
        connection.reset()
        with self._lock:
            if len(self._idle) < IDLE_CONNECTIONS_MAX:
                self._idle.append(connection)
                return
        connection.close()

    def _note_success(self, address: Address) -> None:
        """Prefer this node from now on, and refresh the list of nodes if that is due."""
        self.is_replaced = self._has_warned = False
        now = time.monotonic()
        with self._lock:
            moved = self._addresses[0] != address
            if moved:
                self._addresses = [address, *self._other_addresses(address)]
            knows_few = self.target.fingerprint and self._live_count <= FEW_NODES
            interval_s = FEW_NODES_DISCOVERY_INTERVAL_S if knows_few else DISCOVERY_INTERVAL_S
            if not moved and now < self._discovered_at + interval_s:
                return
            self._discovered_at = now
        warn_of_expiry(self.target.token, known_nodes.find_folder(self.target))
        self._discover(address)

    def _discover(self, address: Address) -> None:
        """Fetch the list of members. A failure is ignored: a later request tries again."""
        request = NodeRequest(
            "GET", "/api/v1/members", b"", self._authorization(), DISCOVERY_TIMEOUT_S
        )
        try:
            connection, response = self._attempt(address, request)
        except NETWORK_ERRORS:
            return
        try:
            data = response.read()
            if response.status == 200:
                self._update_addresses(address, msgspec.json.decode(data, type=MemberList))
        except (*NETWORK_ERRORS, msgspec.MsgspecError):
            connection.close()
            return
        self._release(connection)

    def _update_addresses(self, address: Address, member_list: MemberList) -> None:
        """Update the known addresses from the member list, with the live nodes first.

        A long-running program may outlive all the nodes that it started with. Loopback addresses
        are ignored if they are reported by a remote node.

        If `address` is not a member's own, this client may be outside the nodes' network. The
        configured addresses then stay first, because the members' own may all be unreachable.
        """
        up = (MemberState.ALIVE, MemberState.SUSPECT)
        members = [view for view in member_list.members if view.state in up and not view.ephemeral]
        reported = [parse_http(member.http) for member in members]
        live = {
            other: None
            for other in reported
            if other is not None and (not is_loopback(other[0]) or is_loopback(address[0]))
        }
        configured = self.target.addresses
        advertised = {parse_http(member.http) for member in member_list.members}
        with self._lock:
            self._live_count = len(live)
            known = (address, *self._addresses)
            others = [
                *self._other_addresses(address),
                *(candidate for candidate in live if candidate not in known),
            ]
            others.sort(key=lambda other: 0 if other in live else 1 + (other not in configured))
            if self.target.fingerprint and address not in advertised:
                others.sort(key=lambda other: other not in configured or other in advertised)
            self._addresses = [address, *others][:PEERS_MAX]
        if self.target.fingerprint:
            self._save_addresses(member_list)

    def _save_addresses(self, member_list: MemberList) -> None:
        """Save the members' client addresses for later programs, with the live members first.

        Members that are down are kept too, because they may be the ones that return.
        """
        members = [member for member in member_list.members if not member.ephemeral]
        members.sort(key=lambda member: member.state is not MemberState.ALIVE)
        addresses = filter(None, (parse_http(member.http) for member in members))
        usable = [address for address in addresses if not is_loopback(address[0])]
        if not all(member.http for member in members):  # The node has just restarted.
            usable = list(dict.fromkeys((*usable, *known_nodes.load(self.target))))
        known_nodes.save(self.target, usable)

    def _other_addresses(self, address: Address) -> list[Address]:
        return [other for other in self._addresses if other != address]

    def _authorization(self) -> dict[str, str]:
        token = self.target.token
        return {"Authorization": f"Bearer {token}"} if token else {}


def responds_at(address: Address, target: Target) -> bool:
    """Return True if a node of a client string's cluster responds quickly at this address."""
    try:
        pinned_context(address, target.fingerprint, QUICK_CONTACT_TIMEOUT_S)
    except (WrongCluster, *NETWORK_ERRORS):
        return False
    return True


def _make_no_cluster(
    target: Target, reason: str, failures: Mapping[Address, Exception]
) -> NoCluster:
    wrong_clock = next(filter(None, map(explain_early_certificate, failures.values())), "")
    advice = "Start one with `peerdisco`, or set PEERDISCO to the address of one."
    if target.fingerprint and not all(is_loopback(host) for host, _ in target.addresses):
        advice = (
            "Check that the nodes are running, and that no firewall blocks these ports. If this "
            "machine is outside the nodes' network, name their public addresses: run `peerdisco "
            "token create --address HOST,...` on a node, and set PEERDISCO to the output."
        )
    return NoCluster(
        wrong_clock
        or f"no node responds ({reason}). {advice} `peerdisco config` shows the `peer` in use."
    )


def _close_all(connections: list[Connection]) -> None:
    """Close and remove all connections in a list. This also runs when a session is finalized."""
    while connections:
        connections.pop().close()


def _is_login_refused(refusal: Refused) -> bool:
    """Return True if a node does not admit this client, which another node may still do."""
    return refusal.status == http.HTTPStatus.UNAUTHORIZED and not isinstance(refusal, TokenNeeded)


def _parse_refusal(response: HTTPResponse) -> Refused:
    data = response.read(1 << 20)
    kind = NotFound if response.status == 404 else Refused
    try:
        problem = msgspec.json.decode(data, type=Problem)
        message = problem.detail or problem.title
        kind = {PROTECTED_TAG: TokenNeeded, FAULTY_NODE: _FaultyNode, UNCONFIRMED: Unconfirmed}.get(
            problem.type, kind
        )
    except msgspec.MsgspecError:
        is_text = response.headers.get("Content-Type", "").startswith("text/plain")
        text = data[:TEXT_BYTES_MAX].decode(errors="replace").strip() if is_text else ""
        message = text or f"HTTP {response.status} {response.reason}"
    if response.status == STATUS_BUSY and (clock := describe_slow_clock(response)):
        message = f"{clock} ({message})"
    return kind(response.status, message)
