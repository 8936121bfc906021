"""A node that cannot start says why, exits with the right code, and changes nothing."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable

import pytest

from peerdisco import DDFS
from peerdisco.client import Cluster
from peerdisco.demo.nodes import HOST, DaemonProcess, join_token_of
from peerdisco.host.free_ports import free_ports
from peerdisco.node.joining.seed_joiner import Seeds
from peerdisco.security.secrets import ClusterSecret
from peerdisco.security.tokens import make_grant
from peerdisco_common.codec import encode
from tests.peerdisco.end_to_end.conftest import wait_until

Connect = Callable[[DaemonProcess], Cluster]
USAGE, UNREACHABLE, CONFIGURATION = 2, 4, 78


class NewNode:
    """Options of a node that will be refused."""

    def __init__(self, root):
        self.root = root / "refused"
        self.peer_port, self.http_port = free_ports(HOST, 2)

    def options(self, *more, listen="", http=""):
        return [
            "--data", str(self.root),
            "--listen", listen or f"{HOST}:{self.peer_port}",
            "--http", http or f"{HOST}:{self.http_port}",
            *more,
        ]  # fmt: skip

    @property
    def has_identity(self):
        """Whether more than the marks of a data directory was written."""
        return (self.root / "identity").exists()


@pytest.fixture
def new(tmp_path):
    return NewNode(tmp_path)


@contextlib.contextmanager
def taken(kind):
    """A port that is in use."""
    with socket.socket(type=kind) as other:
        other.bind((HOST, free_ports(HOST, 1)[0]))
        if kind is socket.SOCK_STREAM:
            other.listen()
        yield other.getsockname()[1]


@pytest.mark.parametrize(
    ("kind", "name"), [(socket.SOCK_STREAM, "TCP"), (socket.SOCK_DGRAM, "UDP")]
)
def test_a_peer_port_in_use_is_reported_with_its_protocol(new, peerdisco, kind, name):
    with taken(kind) as port:
        done = peerdisco(*new.options(listen=f"{HOST}:{port}"), code=CONFIGURATION)
    assert f"cannot listen on {HOST}:{port} ({name}): Address already in use" in done.stderr
    assert "--listen" in done.stderr
    assert not new.has_identity


def test_a_client_port_in_use_is_reported(new, peerdisco):
    with taken(socket.SOCK_STREAM) as port:
        done = peerdisco(*new.options(http=f"{HOST}:{port}"), code=CONFIGURATION)
    assert f"cannot listen on {HOST}:{port} (TCP)" in done.stderr
    assert "--http" in done.stderr


def test_invalid_addresses_and_options_are_refused(new, peerdisco):
    done = peerdisco(*new.options(listen="127.0.0.1:nonsense"), code=CONFIGURATION)
    assert "--listen: invalid address" in done.stderr
    done = peerdisco(*new.options("--advertise", "a b"), code=CONFIGURATION)
    assert "--advertise: invalid address" in done.stderr
    done = peerdisco(*new.options("--slots", "0"), code=USAGE)
    assert "--slots" in done.stderr
    done = peerdisco("frobnicate", code=USAGE)
    assert "frobnicate" in done.stderr
    assert not new.has_identity


@pytest.mark.parametrize("token", ["nonsense", "pdc1.a.b@c", "", "pd1.short.AA@127.0.0.1:1"])
def test_a_malformed_token_is_refused_without_sending_it(new, peerdisco, token):
    done = peerdisco(*new.options("--join", "-"), stdin=token + "\n", code=CONFIGURATION)
    assert "--join: invalid token: expected pd1." in done.stderr
    assert not new.has_identity


def tampered(token, *, grant):
    head, _, hosts = token.partition("@")
    return f"{head.rpartition('.')[0]}.{grant}@{hosts}"


def test_a_forged_or_expired_token_is_refused_by_the_cluster(three, new, peerdisco):
    token = join_token_of(three[0])
    forged = tampered(token, grant=make_grant(ClusterSecret(bytes(32)), "join", 2e9, bytes(8)))
    done = peerdisco(*new.options("--join", forged), code=CONFIGURATION)
    assert (
        "the cluster refused the join: the token is from another cluster or incomplete"
        in done.stderr
    )

    secret = bytes.fromhex((three[0].root / "identity" / "cluster.secret").read_text())
    grant = make_grant(ClusterSecret(secret), "join", time.time() - 7200, bytes(8))
    done = peerdisco(*new.options("--join", tampered(token, grant=grant)), code=CONFIGURATION)
    assert "the token expired 720" in done.stderr
    assert "check the clocks" in done.stderr
    # A token for programs does not let machines in.
    grant = make_grant(ClusterSecret(secret), "api", time.time() + 60, bytes(8))
    peerdisco(*new.options("--join", tampered(token, grant=grant)), code=CONFIGURATION)
    assert not new.has_identity


def test_an_unresponsive_address_is_reported_in_time(three, new, peerdisco):
    with taken(socket.SOCK_STREAM) as port:
        token = join_token_of(three[0]).partition("@")[0] + f"@{HOST}:{port}"
        done = peerdisco(*new.options("--join", token), code=UNREACHABLE)
    assert f"{HOST}:{port}: no TCP response within 5 s" in done.stderr


@contextlib.contextmanager
def tcp_only(target):
    """A port that forwards TCP but no datagrams, like a firewall."""
    done = threading.Event()

    def pump(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def serve(listener, pairs):
        while not done.is_set():
            with contextlib.suppress(TimeoutError):
                near = pairs.enter_context(listener.accept()[0])
                near.settimeout(30)
                far = pairs.enter_context(socket.create_connection((HOST, target), 30))
                for ends in ((near, far), (far, near)):
                    thread = threading.Thread(target=pump, args=ends)
                    thread.start()
                    threads.append(thread)

    threads: list[threading.Thread] = []
    with socket.create_server((HOST, 0)) as listener, contextlib.ExitStack() as pairs:
        listener.settimeout(0.1)
        server = threading.Thread(target=serve, args=(listener, pairs))
        server.start()
        try:
            yield listener.getsockname()[1]
        finally:
            done.set()
            server.join()
            for thread in threads:
                thread.join()


def test_blocked_udp_is_reported_if_tcp_works(three, new, peerdisco):
    with tcp_only(three[0].peer_port) as port:
        token = join_token_of(three[0]).partition("@")[0] + f"@{HOST}:{port}"
        done = peerdisco(*new.options("--join", token), code=UNREACHABLE)
    assert f"{HOST}:{port} accepts TCP, but no UDP packet came back" in done.stderr
    assert not new.has_identity


@pytest.mark.ci
@pytest.mark.slow
def test_a_node_with_data_does_not_change_clusters(three, nodes, peerdisco, connect_to):
    """One whose cluster is empty does, and uses only the new cluster's layout group."""
    rich, poor = nodes("rich"), nodes("poor")
    DDFS(connect_to(rich)).tag("precious", ["raw://x"])
    rich.stop()
    ports = ("--listen", f"{HOST}:{rich.peer_port}", "--http", rich.http)
    token = join_token_of(three[0])
    done = peerdisco("--data", str(rich.root), *ports, "--join", token, code=CONFIGURATION)
    assert "holds data of another cluster" in done.stderr
    rich.start()
    rich.wait_ready()
    assert [["raw://x"]] == DDFS(connect_to(rich)).urls("precious")

    host = nodes("host")
    poor.stop()
    poor.start(join_token_of(host))
    poor.wait_ready(members=2)
    assert connect_to(host).status().facts.cluster == connect_to(poor).status().facts.cluster
    wait_until(
        lambda: connect_to(host).status().facts.epoch == connect_to(poor).status().facts.epoch,
        "the same layout",
    )
    assert "layout_changed" not in poor.log.read_text().rpartition("cluster of 2 nodes")[2]


def test_a_node_with_a_wrong_secret_learns_nothing_and_is_not_seen(three, nodes, connect_to, until):
    """It knows the address of the cluster and has a key of its own."""
    stranger = nodes("stranger", join=join_token_of(nodes("host")))
    stranger.stop()
    (stranger.root / "identity" / "cluster.secret").write_text(bytes(32).hex())
    (stranger.root / "identity" / "roster").unlink(missing_ok=True)
    seeds = Seeds(tuple((HOST, node.peer_port) for node in three))
    (stranger.root / "identity" / "seeds").write_bytes(encode(seeds))
    before = len(stranger.log.read_text())
    stranger.start()
    until(lambda: "join_failed" in stranger.log.read_text()[before:], "it knocks")
    time.sleep(1.5)  # and sends datagrams
    members = connect_to(three[0]).members()
    assert ["node-1", "node-2", "node-3"] == sorted(member.name for member in members)
    told = stranger.log.read_text()[before:]
    for member in members:
        assert member.id not in told
