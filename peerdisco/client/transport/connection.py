"""A persistent HTTP connection to one node, either plain or with TLS pinned to a cluster.

For pinning, the client fetches the cluster's CA certificate over an unverified connection, and
compares it with the fingerprint in the client string. From then on, OpenSSL verifies every node
against that certificate. Nothing secret is sent before the comparison.
"""

import contextlib
import http.client
import io
import math
import socket
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import BinaryIO

from peerdisco.client.errors import WrongCluster
from peerdisco.client.simulating import check_allowed
from peerdisco.client.transport.liveness import (
    CHECK_AFTER_S,
    DEAD_AFTER_S,
    Check,
    WatchedSocket,
    WatchedTlsSocket,
)
from peerdisco.host.local_tokens import read_local_token
from peerdisco.security.names import ANY_NODE
from peerdisco.security.names import fingerprint as fingerprint_of
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_common.rest.messages import RELAY_HEADER, RELAY_PATH

CONNECT_TIMEOUT_S = 3.0
RELAY_TIMEOUT_S = 10.0
"""The timeout of the TLS handshake with a data transfer process, which may have to start first."""
CHECK_INTERVAL_S = 2.0
"""The interval between successful health checks while a request is still waiting."""
SEND_BLOCK_BYTES = 1 << 20
PEM_BYTES_MAX = 64 * 1024
AUTHORIZATION = "Authorization"

type Body = bytes | Callable[[], AbstractContextManager[BinaryIO]]
"""A request body: bytes, or a function that opens a seekable binary file for each attempt.

That file must not raise OSError, which would be mistaken for a network error.
"""

CLOSED_BY_NODE = (BrokenPipeError, ConnectionResetError, ConnectionAbortedError)
"""The errors from sending on a connection that the node has closed. Windows raises the last."""

NETWORK_ERRORS = (OSError, http.client.HTTPException)
"""The exceptions that `http.client` raises when the peer or the network fails."""


@dataclass(frozen=True, slots=True)
class NodeRequest:
    """An HTTP request that a session sends to one node after another until a node responds.

    Attributes:
        resumable: Whether to send only the rest of the body after a broken connection.
        streamed: Whether the caller reads the response's body. Otherwise it is read at once, and a
            truncated body counts as a failure of the node.
        fresh: Whether to use a new connection, because a pooled connection may be dead.
        is_bulk: Whether the body is large enough to send to a data transfer process (mover).
        total_timeout_s: The limit for all attempts together. It cannot extend the session's limit.
    """

    method: str
    path: str
    body: Body
    headers: Mapping[str, str]
    timeout_s: float
    resumable: bool = False
    streamed: bool = False
    fresh: bool = False
    total_timeout_s: float = math.inf
    is_bulk: bool = False


class Connection(http.client.HTTPConnection):
    """An HTTP connection to a node, which uses the cluster's TLS if `context` is given."""

    def __init__(self, address: Address, context: ssl.SSLContext | None) -> None:
        super().__init__(
            address[0], address[1], timeout=CONNECT_TIMEOUT_S, blocksize=SEND_BLOCK_BYTES
        )
        self.address = address
        self._context = context
        self._is_local = False
        self._local_token = ""
        self._offers_relay = False
        """Whether the node may hand this connection to a data transfer process (mover)."""

    def connect(self) -> None:
        """Open the socket. The host name is not verified, because certificates identify nodes."""
        check_allowed("connect", format_address(self.address))
        super().connect()
        if self._context is None:
            sock = self.sock
            node = sock.getpeername()[:2]  # a host name may resolve to any address
            self._is_local = is_loopback(node[0])
            self._local_token = read_local_token(node) if self._is_local else ""
            self.sock = WatchedSocket(sock.family, sock.type, sock.proto, sock.detach())
        else:
            self._begin_tls(self.sock)
            self._offers_relay = self._context.check_hostname

    def _begin_tls(self, plain: socket.socket) -> None:
        assert self._context is not None
        name = ANY_NODE if self._context.check_hostname else None
        self._context.sslsocket_class = WatchedTlsSocket
        self.sock = self._context.wrap_socket(plain, server_hostname=name)

    def exchange(
        self,
        method: str,
        path: str,
        body: Body,
        headers: Mapping[str, str],
        timeout_s: float,
        check: Check | None = None,
    ) -> http.client.HTTPResponse:
        """Send a request, and read the response's headers. `timeout_s` is an idle timeout.

        With `check`, a node that has disappeared is abandoned sooner, even while the body is being
        read.
        """
        if self.sock is None:
            self.timeout = min(CONNECT_TIMEOUT_S, timeout_s)
            self.connect()
        sock = self.sock
        assert isinstance(sock, WatchedSocket)
        sock.watch(timeout_s, check)
        headers = self._with_token(headers)
        if self._context is not None:
            # A node refuses names that it does not know, such as its public address in a cloud.
            # With TLS, the certificate identifies the node, so any name that it accepts will do.
            headers = {"Host": f"localhost:{self.port}", **headers}
        if isinstance(body, bytes):
            offer = {RELAY_HEADER: "1"} if self._offers_relay and method == "GET" else {}
            response = self._exchange_bytes(method, path, body, {**headers, **offer})
        else:
            with body() as content:
                response = self._exchange_file(method, path, content, headers)
        if sock.at_eof:  # `http.client` takes a truncated head for a complete one
            response.close()
            raise http.client.RemoteDisconnected(
                "the node closed the connection without a response"
            )
        # The node has handed the socket to a transfer process: start TLS with it, and resend.
        if response.status == http.client.SWITCHING_PROTOCOLS and self._offers_relay:
            response.close()
            self._offers_relay = False
            plain = socket.socket(fileno=sock.detach())
            plain.settimeout(RELAY_TIMEOUT_S)
            self._begin_tls(plain)
            return self.exchange(method, path, body, headers, timeout_s, check)
        return response

    def ask_for_relay(self, headers: Mapping[str, str], timeout_s: float, check: Check) -> None:
        """Ask the node to hand this connection to a data transfer process.

        Call this before a large upload.
        """
        if self._context is not None and (self.sock is None or self._offers_relay):
            response = self.exchange("GET", RELAY_PATH, b"", headers, timeout_s, check)
            response.read()
            if response.will_close:
                self.close()

    def reset(self) -> None:
        """Clear the timeout and the health check of the last request.

        The health check refers to the session, and would prevent its garbage collection.
        """
        if isinstance(self.sock, WatchedSocket):
            self.sock.watch(CONNECT_TIMEOUT_S)

    def _with_token(self, headers: Mapping[str, str]) -> Mapping[str, str]:
        """Return the request headers, with this user's token added if the node is local.

        A token that is already in the headers takes precedence.

        Without TLS, no token is sent to another machine, whichever address the cluster reported.
        """
        if self._context is None and not self._is_local:
            return {name: headers[name] for name in headers if name != AUTHORIZATION}
        if self._local_token:
            return {AUTHORIZATION: f"Bearer {self._local_token}", **headers}
        return headers

    def _exchange_file(
        self, method: str, path: str, body: BinaryIO, headers: Mapping[str, str]
    ) -> http.client.HTTPResponse:
        # A node that refuses a body responds before it has read all of it.
        with contextlib.suppress(*CLOSED_BY_NODE):
            self.request(
                method, path, body, {**headers, "Content-Length": str(remaining_length(body))}
            )
        return self.getresponse()

    def _exchange_bytes(
        self, method: str, path: str, body: bytes, headers: Mapping[str, str]
    ) -> http.client.HTTPResponse:
        """Send the headers and body in one write, which wakes the node once instead of twice."""
        assert self.sock is not None
        fields = {"Host": format_address(self.address), **headers, "Content-Length": str(len(body))}
        lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {fields[name]}" for name in fields)]
        if any("\r" in line or "\n" in line for line in lines):
            raise ValueError("a header value must be a single line")
        head = "\r\n".join(lines).encode("latin-1") + b"\r\n\r\n"
        data = memoryview(head + body)
        with contextlib.suppress(*CLOSED_BY_NODE):
            self.sock.sendall(data)
        response = http.client.HTTPResponse(self.sock, method=method)
        try:
            response.begin()
        except BaseException:
            response.close()
            raise
        return response


class HealthCheck:
    """Probes a node repeatedly, in a thread that ends with the `with` block.

    Args:
        connection: A connection to the node that is not yet open.
        on_dead: Called when the node is considered dead; returns whether another node is known.
    """

    def __init__(self, connection: Connection, on_dead: Callable[[], bool]) -> None:
        self._connection = connection
        self._on_dead = on_dead
        self._stopped = threading.Event()
        self._silent_since = math.inf

    def __enter__(self) -> Callable[[], bool]:
        # No thread can start during interpreter shutdown; calls then wait for their full timeout.
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=self._probe, name="peerdisco-health", daemon=True).start()
        return self._should_fail_over

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    def _should_fail_over(self) -> bool:
        return time.monotonic() - self._silent_since > DEAD_AFTER_S and self._on_dead()

    def _probe(self) -> None:
        pause_s = 0.0
        while not self._stopped.wait(pause_s):
            self._silent_since = min(self._silent_since, time.monotonic())
            try:
                self._connection.connect()
                if isinstance(self._connection.sock, ssl.SSLSocket):
                    # The kernel accepts any connection, but a TLS handshake proves that the node is
                    # alive, so a busy node gets a full timeout again for its response.
                    self._silent_since = time.monotonic()
                self._connection.exchange("GET", "/healthz", b"", {}, DEAD_AFTER_S).read()
            except NETWORK_ERRORS:
                pause_s = CHECK_AFTER_S
            else:
                self._silent_since = math.inf
                pause_s = CHECK_INTERVAL_S
            finally:
                # Nodes limit the number of unauthenticated connections.
                self._connection.close()


def preload_body(response: http.client.HTTPResponse) -> None:
    """Buffer a response's body, so that reading it cannot fail later. Raises NETWORK_ERRORS."""
    try:
        data = response.read()
    except http.client.IncompleteRead as error:
        raise ConnectionResetError(
            "the node closed the connection in the middle of a response"
        ) from error
    response.fp = io.BytesIO(data)  # type: ignore[assignment]  # only read from
    response.length = len(data)
    response.chunked = False


def remaining_length(file: BinaryIO) -> int:
    """Return the number of bytes from a file's current position to its end."""
    start = file.tell()
    length = file.seek(0, 2) - start
    file.seek(start)
    return length


def unchecked_context() -> ssl.SSLContext:
    """Return a TLS context that accepts any server, for requests that contain no secrets."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def pinned_context(
    address: Address, fingerprint: str, timeout_s: float = CONNECT_TIMEOUT_S
) -> ssl.SSLContext:
    """Return a TLS context that accepts only the nodes of the cluster with this fingerprint.

    Raises WrongCluster if the node at `address` belongs to another cluster, or OSError.
    """
    with contextlib.closing(Connection(address, unchecked_context())) as connection:
        response = connection.exchange("GET", "/ca.pem", b"", {}, timeout_s)
        pem = response.read(PEM_BYTES_MAX).decode("ascii", "replace")
    try:
        actual = fingerprint_of(ssl.PEM_cert_to_DER_cert(pem))
    except ValueError:
        actual = ""
    if actual != fingerprint:
        raise WrongCluster(
            f"{format_address(address)} does not belong to the cluster of this client string. If "
            "you trust that node, create a new client string on it with `peerdisco token create`."
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=pem)
    return context
