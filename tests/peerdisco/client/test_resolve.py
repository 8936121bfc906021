"""Which cluster a program uses if it names none."""

import socket
import subprocess
import sys
import threading

import pytest

from peerdisco.client import NoCluster, embedded, resolve


@pytest.fixture
def listener(monkeypatch):
    """Listens where a node of this machine would."""

    def start(*_):
        raise AssertionError("an embedded node, although there may be one")

    monkeypatch.setenv(resolve.VARIABLE, "")
    monkeypatch.setattr(embedded, "EmbeddedSession", start)
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setattr(resolve, "LOCAL", server.getsockname())
        resolve._default.cache_clear()
        yield server
    resolve._default.cache_clear()


def test_a_node_that_is_briefly_busy_is_found(listener):
    """Otherwise the program would store its data in an embedded node and lose it at the end."""

    def answer():
        peer, _ = listener.accept()
        with peer:
            peer.recv(4096)
            threading.Event().wait(2)
            peer.sendall(b'HTTP/1.1 200 OK\r\nContent-Length: 17\r\n\r\n{"peerdisco":"1"}')

    node = threading.Thread(target=answer)
    node.start()
    assert resolve.connect().session.addresses == (listener.getsockname(),)
    node.join()


@pytest.mark.ci
def test_an_unresponsive_node_is_not_replaced_by_an_embedded_one(listener, monkeypatch):
    monkeypatch.setattr(resolve, "PROBE_TIMEOUT_S", 0.1)
    with pytest.raises(NoCluster, match="accepts connections but does not respond"):
        resolve.connect()


def test_a_program_can_ask_for_an_embedded_node_although_another_one_runs(listener, monkeypatch):
    """Its tasks reach that node, too, and start none of their own."""
    monkeypatch.setenv(resolve.VARIABLE, ":embedded:")
    program = f"""
import peerdisco
from peerdisco.client import resolve
resolve.LOCAL = {listener.getsockname()}
def port(_):
    from peerdisco.client import resolve
    return resolve.connect().session.addresses[0][1]
assert [port(0)] == list(peerdisco.map(port, [0]))
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
    with pytest.raises(NoCluster, match="only within one program"):
        resolve.find()
