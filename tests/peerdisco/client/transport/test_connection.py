"""The client's HTTP: requests in one packet, and the heads of responses."""

import http.client
import socket
import threading
import time
from collections.abc import Callable

import pytest

from peerdisco.client.transport.connection import Connection

pytestmark = pytest.mark.ci

Speak = Callable[[bytes], Connection]


@pytest.fixture
def speak():
    """A server that sends these bytes to every client and closes the connection."""
    servers: list[tuple[socket.socket, threading.Thread]] = []

    def start(words):
        server = socket.create_server(("127.0.0.1", 0))

        def serve():
            peer, _ = server.accept()
            with peer:
                peer.recv(65536)
                peer.sendall(words)

        thread = threading.Thread(target=serve)
        thread.start()
        servers.append((server, thread))
        return Connection(("127.0.0.1", server.getsockname()[1]), None)

    yield start
    for server, thread in servers:
        thread.join()
        server.close()


@pytest.mark.parametrize(
    ("words", "body", "will_close"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", b"hello", False),
        (b"HTTP/1.1 200 OK\r\ncontent-length:5\r\nConnection: close\r\n\r\nhello", b"hello", True),
        (b"HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello", b"hello", True),
        (b"HTTP/1.1 200 OK\r\n\r\nuntil the end", b"until the end", True),
        (
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
            b"hello",
            False,
        ),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b"", False),
        (
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
            b"ok",
            False,
        ),
    ],
)
def test_a_response_is_read_as_its_headers_say(speak, words, body, will_close):
    connection = speak(words)
    response = connection.exchange("GET", "/", b"", {}, 5)
    assert response.read() == body
    assert response.will_close is will_close
    connection.close()


@pytest.mark.parametrize(
    "words",
    [
        b"",
        b"SSH-2.0-OpenSSH\r\n",
        b"HTTP/1.1 2x0 OK\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Le",
        b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n",
        b"HTTP/1.1 200 OK\r\nX: " + b"x" * 70_000,
        b"HTTP/1.1 200 OK\r\n" + b"".join(b"X%d: y\r\n" % n for n in range(101)) + b"\r\n",
    ],
)
def test_a_malformed_response_is_a_connection_error(speak, words):
    connection = speak(words)
    with pytest.raises((http.client.HTTPException, OSError)):
        connection.exchange("GET", "/", b"", {}, 5)
    connection.close()


def test_a_small_request_is_one_packet():
    with socket.create_server(("127.0.0.1", 0)) as server:
        seen: list[bytes] = []

        def serve():
            peer, _ = server.accept()
            with peer:
                seen.append(peer.recv(65536))
                peer.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

        thread = threading.Thread(target=serve)
        thread.start()
        address = ("127.0.0.1", server.getsockname()[1])
        connection = Connection(address, None)
        connection.exchange("POST", "/x", b"body", {"X-Peerdisco": "1"}, 5).read()
        thread.join()
        connection.close()
    host = f"127.0.0.1:{address[1]}"
    head = f"POST /x HTTP/1.1\r\nHost: {host}\r\nX-Peerdisco: 1\r\nContent-Length: 4\r\n\r\n"
    assert seen == [head.encode() + b"body"]


def test_a_long_body_may_take_longer_than_the_timeout():
    body = bytes(24 << 20)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)

        def serve():
            peer, _ = server.accept()
            with peer, peer.makefile("rb") as received:
                while received.readline().strip():
                    pass
                for _ in range(0, len(body), 1 << 20):
                    time.sleep(0.1)
                    received.read(1 << 20)
                peer.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

        thread = threading.Thread(target=serve)
        thread.start()
        connection = Connection(("127.0.0.1", server.getsockname()[1]), None)
        try:
            assert connection.exchange("POST", "/", body, {}, 1).status == 200
        finally:
            connection.close()
            thread.join()


def test_a_header_with_a_line_break_is_refused():
    with socket.create_server(("127.0.0.1", 0)) as server:
        connection = Connection(("127.0.0.1", server.getsockname()[1]), None)
        with pytest.raises(ValueError, match="a single line"):
            connection.exchange("GET", "/", b"", {"X": "a\r\nY: b"}, 5)
        connection.close()
