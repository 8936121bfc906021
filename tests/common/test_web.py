"""Opening web URLs."""

import socketserver
import threading
from urllib.request import Request

import pytest

from peerdisco_common.web import open_web

pytestmark = pytest.mark.ci

TLS_HANDSHAKE = b"\x16\x03"


def test_a_request_that_is_repeated_through_a_proxy_keeps_its_login_behind_tls():
    sent = []

    class Tunnel(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.recv(1 << 16)
            self.request.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
            sent.append(self.request.recv(1 << 16))

    request = Request("https://127.0.0.1:1/a.whl")
    request.add_unredirected_header("Authorization", "Basic secret")
    with socketserver.TCPServer(("127.0.0.1", 0), Tunnel) as proxy:
        for _ in range(3):
            threading.Thread(target=proxy.handle_request).start()
            with pytest.raises(OSError):
                open_web(request, 30, {"https": f"http://127.0.0.1:{proxy.server_address[1]}"})
    assert [TLS_HANDSHAKE] * 3 == [one[:2] for one in sent]
