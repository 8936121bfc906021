"""Machines that disappear: their connections stay open, but no data arrives."""

import gc
import random
import socket
import struct
import threading
import weakref
from contextlib import suppress

import pytest

from peerdisco.client import Cluster, Job
from peerdisco.client.target import parse_target
from peerdisco.client.transport import connection, session
from peerdisco.client.transport.session import Session
from peerdisco_common.rest.messages import BlobView, ClusterView, MemberList

DATA = random.Random(4).randbytes(12 << 20)
LONG_S = 600.0
"""Longer than a test may take."""


RESET = struct.pack("ii", 1, 0)
"""SO_LINGER: closing resets the connection."""


class Cable:
    """Carries bytes between clients and a node until it is pulled.

    Attributes:
        sent: How many bytes it has carried.
        breaks: At these numbers of bytes it resets a connection.
    """

    def __init__(self, node):
        self.plugged = threading.Event()
        self.plugged.set()
        self.bytes_left = 1 << 62
        """After so many it is pulled."""
        self.sent, self.breaks = 0, []
        self._node = parse_target(node).addresses[0]
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._ends = [self._listener]
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

    def close(self):
        self.bytes_left = 1 << 62
        self.plugged.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()  # from now on there are no more
        for end in self._ends[1:]:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        for end in self._ends:
            end.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                node = socket.create_connection(self._node)
                self._ends += [client, node]
                for ends in ((client, node), (node, client)):
                    self._threads.append(threading.Thread(target=self._carry, args=ends))
                    self._threads[-1].start()

    def _carry(self, source, sink):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                self.bytes_left -= len(data)
                self.sent += len(data)
                if self.breaks and self.sent >= self.breaks[0]:
                    self.breaks.pop(0)
                    for end in (source, sink):
                        end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
                        end.shutdown(socket.SHUT_RDWR)
                        end.close()
                    return
                if self.bytes_left < 0:
                    self.plugged.clear()
                self.plugged.wait()
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


@pytest.fixture
def cable(servers):
    """A cable to the first node."""
    made = Cable(servers.addresses[0])
    yield made
    made.close()


@pytest.fixture
def both(servers, cable, monkeypatch):
    """A cluster whose first node is behind the cable."""
    monkeypatch.setattr(session, "RESPONSE_TIMEOUT_S", LONG_S)
    made = Cluster(Session(parse_target(f"{cable.address},{servers.addresses[1]}")))
    yield made
    made.session.close()


@pytest.mark.parametrize("has_answered", [False, True])
def test_a_call_continues_at_another_node(both, cable, *, has_answered):
    if has_answered:
        both.status()
    cable.plugged.clear()
    assert both.session.call("GET", "/api/v1/status", ClusterView, timeout_s=LONG_S).alive == 2
    assert not cable.plugged.is_set()


def test_reading_the_status_of_a_job_leaves_time_for_another_node(both, cable, cluster):
    job = Job(peer=cluster).run(input=["raw://x"], map=lambda entry, params: [(entry, 1)])
    assert len(job.wait()) == 1
    cable.plugged.clear()
    assert len(Job(job.name, both).wait(timeout=0)) == 1


def test_a_download_continues_at_another_node(both, cable):
    blob = both.put_blob(DATA).id
    cable.bytes_left = len(DATA) // 2
    with both.open_blob(blob) as file:
        assert file.read() == DATA
    assert not cable.plugged.is_set()


def test_an_upload_restarts_at_another_node(both, cable):
    cable.bytes_left = len(DATA) // 2
    call = both.session.call
    path = "/api/v1/blobs"
    blob = call("POST", path, BlobView, body=DATA, timeout_s=LONG_S, resumable=True)
    assert both.open_blob(blob.id).read() == DATA
    assert not cable.plugged.is_set()


def test_a_file_is_sent_about_once_however_often_the_connection_breaks(cable, puts):
    cable.breaks = [len(DATA) // 4, len(DATA) // 2, len(DATA) // 2 + 100_000, len(DATA)]
    alone = Cluster(Session(parse_target(cable.address)))
    blob = alone.put_blob(DATA, replicas=2, owner="me")
    assert len(DATA) <= cable.sent < 1.9 * len(DATA)
    assert puts.received == len(DATA)
    assert (puts.blobs, blob.copies, puts.asked[0]["owner"]) == ([blob], 2, "me")
    assert alone.open_blob(blob.id).read() == DATA
    alone.session.close()


def test_a_slow_node_gets_a_request_once(both, puts):
    puts.pause_s = 5
    both.put_blob(b"much work")
    assert len(puts.asked) == 1


@pytest.mark.ci
def test_an_unresponsive_single_node_is_named_in_the_error(cable, capsys, monkeypatch):
    monkeypatch.setattr(connection, "DEAD_AFTER_S", 0.2)
    alone = Session(parse_target(cable.address), retry_timeout_s=0.0)
    cable.plugged.clear()
    demote = alone._demote

    def plug_in_when_found_dead(address):
        has_others = demote(address)
        cable.plugged.set()
        return has_others

    monkeypatch.setattr(alone, "_demote", plug_in_when_found_dead)
    assert alone.call("GET", "/api/v1/members", MemberList).members
    assert f"still waiting for {cable.address}" in capsys.readouterr().err
    alone.close()


def test_an_unused_session_is_garbage_collected(cable):
    """Its connections are closed with it."""
    made = Session(parse_target(cable.address))
    Cluster(made).status()
    forgotten = weakref.ref(made)
    del made
    gc.collect()
    assert forgotten() is None
