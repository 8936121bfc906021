"""Malformed traffic on the ports of a real node."""

import http.client
import socket
import ssl

import pytest

pytestmark = pytest.mark.ci


def test_malformed_traffic_changes_nothing_and_fills_no_log(three, cluster):
    node = three[1]
    length = len(node.log.read_text())
    noise = bytes(range(256)) * 20
    long = b"GET /" + b"a" * 20_000 + b" HTTP/1.1\r\n\r\n"
    for port, data in ((node.peer_port, noise), (node.http_port, noise), (node.http_port, long)):
        with socket.create_connection(("127.0.0.1", port), 5) as stream:
            stream.sendall(data)
    with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        for size in (0, 1, 20, 64, 1200, 5000):
            datagrams.sendto(noise[:size], ("127.0.0.1", node.peer_port))
    assert 3 == cluster.status().alive
    told = node.log.read_text()[length:]
    assert "Traceback" not in told
    assert "ERROR" not in told


def test_the_peer_port_requires_a_certificate_of_the_cluster(three):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    for path in ("call/dht/put", "call/gossip/exchange", "fetch/segments/read", "link", ""):
        connection = http.client.HTTPSConnection(
            "127.0.0.1", three[0].peer_port, timeout=5, context=context
        )
        connection.request("POST", f"/{path}", b"abc")
        response = connection.getresponse()
        assert 401 == response.status, path
        assert b"only nodes of this cluster may connect" == response.read()
        connection.close()
