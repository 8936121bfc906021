"""Failover: the client uses any node, and the next one if that dies."""

import socket
import threading
import urllib.error
import urllib.request
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest

from peerdisco.client import Cluster, NoCluster, NotFound, Refused, Unavailable
from peerdisco.client.errors import WrongCluster
from peerdisco.client.resolve import connect
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import PEERS_MAX, Session
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco.node.status.usable import Faults
from peerdisco_common.rest.messages import OPERATION_HEADER, MemberList, TagPage
from peerdisco_dht.layout.layout import Placement
from tests.whole_node import Listeners


def a_free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@pytest.mark.ci
def test_other_nodes_are_learned_and_used_when_one_dies(cluster, servers):
    assert cluster.status().alive == 2
    assert len(cluster.session.addresses) == 2
    servers.stop(0)
    blob = cluster.put_blob(b"still here")
    assert cluster.open_blob(blob.id).read() == b"still here"
    assert cluster.session.addresses[0] == parse_target(servers.addresses[1]).addresses[0]


def test_a_program_may_outlive_all_nodes_it_started_with(cluster, monkeypatch):
    """As where every container gets a new address."""
    here, there = cluster.members()
    for number in range(200):
        gone = msgspec.structs.replace(there, http=f"10.0.0.{number}:8989")
        monkeypatch.setattr(ClusterApi, "members", lambda _, gone=gone: [here, gone])
        cluster.session._discovered_at = float("-inf")
        cluster.status()
    monkeypatch.setattr(ClusterApi, "members", lambda _: [here, there])
    cluster.session._discovered_at = float("-inf")
    cluster.status()
    assert cluster.session.addresses[1] == parse_target(there.http).addresses[0]
    assert len(cluster.session.addresses) <= PEERS_MAX


def test_a_dead_address_in_the_list_is_skipped(servers):
    target = parse_target(f"127.0.0.1:{a_free_port()},{servers.addresses[0]}")
    session = Session(target)
    assert Cluster(session).status().facts.name == "node-a"
    session.close()


@pytest.mark.ci
def test_the_error_without_any_node_lists_the_addresses():
    port = a_free_port()
    session = Session(parse_target(f"127.0.0.1:{port}"), retry_timeout_s=0.1)
    with pytest.raises(NoCluster, match=f"127.0.0.1:{port}.*PEERDISCO") as caught:
        Cluster(session).status()
    assert caught.value.exit_code == 4


def test_a_node_of_another_cluster_is_skipped(nodes, servers, strangers):
    """An address may belong to another cluster by now."""
    target = parse_target(f"{servers.addresses[0]},{strangers.addresses[0]}")
    cluster = Cluster(Session(target, retry_timeout_s=0.5))
    assert cluster.status().facts.cluster == nodes[0].node.identity.secret.cluster_id
    servers.stop(0)
    servers.stop(1)
    with pytest.raises(NoCluster, match="another cluster"):
        cluster.status()
    cluster.session.close()


@pytest.mark.ci
def test_only_new_sessions_use_a_cluster_that_replaced_another(nodes, strangers, monkeypatch):
    """Requests meant for the old cluster never reach the new one."""
    [address] = strangers.addresses
    before = connect(address)
    before.status()
    strangers.stop(0)
    port = parse_target(address).addresses[0][1]
    successors = Listeners(monkeypatch, nodes[:1], port)
    try:
        with pytest.raises(WrongCluster, match="belongs to another cluster"):
            before.status()
        now = connect(address)
        assert now.status().facts.cluster == nodes[0].node.identity.secret.cluster_id
        assert connect(address) is now
        with pytest.raises(WrongCluster):
            before.status()
        now.session.close()
    finally:
        successors.close()


@pytest.mark.ci
def test_errors_have_the_message_of_the_node(cluster):
    with pytest.raises(NotFound, match="tag 'x' does not exist"):
        cluster.tag("x")
    with pytest.raises(Refused, match="not a job pack") as caught:
        cluster.submit(b"rubbish")
    assert caught.value.status == 400


def test_requests_to_an_unavailable_cluster_are_retried(cluster, monkeypatch):
    async def fails(*_, **__):
        raise TimeoutError("too few replicas respond")

    monkeypatch.setattr(TagsApi, "tag", fails)
    with pytest.raises(Unavailable, match="too few replicas respond"):
        cluster.tag("x")


@pytest.mark.ci
def test_connections_are_reused(cluster):
    cluster.status()
    kept = list(cluster.session._idle)
    cluster.status()
    cluster.members()
    assert cluster.session._idle == kept
    blob = cluster.put_blob(b"hello")
    assert cluster.blob_size(blob.id) == 5
    assert cluster.session._idle == kept


class StubNode(BaseHTTPRequestHandler):
    """Responds with an empty list of members."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.answer(b'{"members":[]}')

    def answer(self, body, *, cut=False):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[:10] if cut else body)
        self.close_connection = cut

    def log_message(self, *_):
        """Say nothing."""


@contextmanager
def session_to(stub, over, kind=Session, retry_timeout_s=0.1):
    """A session with such a node; at the end `over` frees requests that wait for it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), stub) as node:
        threading.Thread(target=node.serve_forever).start()
        session = kind(
            parse_target(f"127.0.0.1:{node.server_port}"), retry_timeout_s=retry_timeout_s
        )
        try:
            yield session
        finally:
            over.set()
            session.close()
            node.shutdown()


def test_a_new_connection_is_made_if_all_kept_ones_are_dead():
    """As after a change of networks, which closes none of them."""
    lost, seen, over = set(), set(), threading.Event()

    class Node(StubNode):
        def do_GET(self):
            seen.add(self.client_address)
            if self.client_address in lost:
                over.wait()
            super().do_GET()

    with session_to(Node, over) as session:
        assert Cluster(session).members() == ()
        assert len(seen) == 2
        lost |= seen
        assert session.call("GET", "/", MemberList, timeout_s=0.5).members == ()


@pytest.mark.ci
def test_an_unresponsive_node_is_skipped_although_other_threads_use_it():
    """Threads share a session, and the requests of others are answered."""
    over = threading.Event()

    class Node(StubNode):
        def do_GET(self):
            if self.path == "/never":
                over.wait()
            super().do_GET()

    class Shared(Session):
        def _close_idle(self, address):
            super()._close_idle(address)
            Cluster(self).members()

    with session_to(Node, over, Shared) as session:
        Cluster(session).members()
        with pytest.raises(NoCluster, match="timed out"):
            session.call("GET", "/never", MemberList, timeout_s=0.2)


def test_a_request_with_a_truncated_response_is_repeated():
    """The change may have been applied: the cluster recognizes the repetition by its id."""
    operations = []

    class Node(StubNode):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            operations.append(self.headers[OPERATION_HEADER])
            self.answer(b'{"name":"t","version":7}', cut=len(operations) < 3)

    with session_to(Node, threading.Event(), retry_timeout_s=9.0) as session:
        assert Cluster(session).append("t", [["raw://x"]]).version == 7
        assert len(operations) == 3
        assert len(set(operations)) == 1


@pytest.fixture
def faulty(nodes, monkeypatch):
    """Makes the first node send its clients elsewhere."""
    node = nodes[0].node
    monkeypatch.setattr(Faults, "find", lambda _: {node.identity.node_id: "a false alarm"})
    monkeypatch.setattr(Placement, "survives", lambda *_: True)


@pytest.mark.ci
@pytest.mark.usefixtures("faulty")
def test_a_faulty_node_sends_a_client_to_a_node_that_it_did_not_know(cluster, addresses):
    cluster.put_blob(bytes(5 << 20))
    assert cluster.status().facts.name == "node-b"
    with closing(Session(parse_target(addresses[0]))) as session:
        assert "a false alarm" in Cluster(session).status().facts.reason
        with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
            urllib.request.urlopen(f"http://{addresses[0]}/readyz")
        refusal.value.close()


@pytest.mark.ci
@pytest.mark.usefixtures("faulty")
def test_a_faulty_node_serves_a_client_that_reaches_no_other_node(servers):
    servers.stop(1)
    with closing(Session(parse_target(servers.addresses[0]))) as session:
        assert Cluster(session).put_blob(b"stored").size == 6


@pytest.mark.ci
def test_an_incomplete_listing_is_repeated_on_another_node(cluster, nodes, monkeypatch):
    async def lose_all(*_, **__):
        return TagPage(names=(), missing=4096)

    cluster.append("orders", [["raw://1"]])
    monkeypatch.setattr(nodes[0].node.api.tags, "list", lose_all)
    assert cluster.tags().names == ("orders",)
