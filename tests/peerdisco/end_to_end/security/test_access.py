"""Beyond loopback a node requires TLS and a token; IPv6 works like IPv4."""

import http.client
import re
import socket
import ssl
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from peerdisco import DDFS, Job, NoCluster, Refused, connect, result_iterator
from peerdisco.client import Cluster
from peerdisco.client.errors import WrongCluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.demo.nodes import DaemonProcess
from peerdisco.host.free_ports import free_ports

HOST = "127.0.0.1"
Until = Callable[..., None]


def has_ipv6():
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


def printed(node, label):
    """What the node printed after a label when it was ready."""
    lines = [line.strip() for line in node.log.read_text().splitlines()]
    found = [line.removeprefix(label).strip() for line in lines if line.startswith(label)]
    return found[-1] if found else ""


def session(client_string):
    return Cluster(Session(parse_target(client_string), retry_timeout_s=1.0))


@pytest.fixture
def open_node(nodes, until, monkeypatch, tmp_path):
    """A node whose client port is reachable from the network."""
    monkeypatch.setenv("HOME", str(tmp_path))
    node = DaemonProcess(nodes.root, "open")
    port = node.http_port
    started = nodes(
        "open", "--http", f"0.0.0.0:{port}", "--advertise", f"{HOST}:{node.peer_port}",
        "--listen", f"{HOST}:{node.peer_port}", wait=False,
    )  # fmt: skip
    started.http_port, started.peer_port = port, node.peer_port
    until(lambda: printed(started, "Use:"), "the node is ready")
    return started


def test_beyond_loopback_the_api_needs_a_token_over_pinned_tls(open_node, peerdisco, tmp_path):
    """The node prints a client string; every other access is refused."""
    port = open_node.http_port
    use = printed(open_node, "Use:")
    kept = Path(use.removeprefix("PEERDISCO=$(cat ").partition(")")[0])
    first = kept.read_text().strip()
    assert first.startswith("pdc1.")
    assert 0o600 == stat.S_IMODE(kept.stat().st_mode)
    assert re.search(r"pdc?1\.", open_node.log.read_text()) is None, "a log has a valid token"
    assert printed(open_node, "Look:").startswith(f"https://{HOST}:{port}/")
    own = peerdisco("token", "create", peer=first).stdout.strip()
    assert own.startswith("pdc1.")
    assert own.endswith(f"@{HOST}:{port}")
    assert own != first

    cluster = session(own)
    assert ["open"] == [member.name for member in cluster.members()]
    job = Job("secured", cluster).run(input=["raw://x"], map=lambda line, _: [(line, 1)])
    assert [("x", 1)] == list(result_iterator(job.wait(timeout=30)))
    (tmp_path / "data").write_bytes(b"secret" * 1000)
    DDFS(cluster).push("secured", [tmp_path / "data"])
    assert [b"secret" * 1000] == [file.read() for file in DDFS(cluster).pull("secured")]
    cluster.session.close()

    plain = http.client.HTTPConnection(HOST, port, timeout=5)
    plain.request("GET", "/api/v1/members")
    with pytest.raises((http.client.HTTPException, OSError)):
        plain.getresponse()
    plain.close()
    with pytest.raises(NoCluster):
        session(f"{HOST}:{port}").members()

    head, _, host = own.partition("@")
    mark, _, grant = head.rpartition(".")
    forged = f"{mark}.{grant[:-4]}AAAA@{host}"
    with pytest.raises(Refused, match="authentication required"):
        session(forged).members()
    done = peerdisco("status", peer=forged, code=1)
    assert "peerdisco token create" in done.stderr
    foreign = f"pdc1.{'a' * 24}.{grant}@{host}"
    with pytest.raises(WrongCluster, match="does not belong to the cluster"):
        session(foreign).members()
    peerdisco("status", peer=foreign, code=4)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    for path, status in (("/healthz", 200), ("/ca.pem", 200), ("/api/v1/members", 401), ("/", 401)):
        connection = http.client.HTTPSConnection(HOST, port, timeout=5, context=context)
        connection.request("GET", path)
        assert status == connection.getresponse().status, path
        connection.close()


def test_a_run_receives_a_token_and_does_not_print_it(open_node, peerdisco, tmp_path):
    program = tmp_path / "program.py"
    program.write_text(
        "import os, peerdisco as p; print(*p.map(abs, [-1]), os.getenv('PEERDISCO'))"
    )
    result = peerdisco("run", str(program), peer=f"{HOST}:{open_node.http_port}")
    assert re.match(r"1 pdc1\.\w+\.\*+@", result.stdout), result.stdout


def test_the_nodes_own_user_needs_no_client_string(open_node, peerdisco, monkeypatch, tmp_path):
    """Commands and programs read `identity/client`; whoever cannot is told about it."""
    address = f"{HOST}:{open_node.http_port}"
    assert "reported by open" in peerdisco("status", peer=address).stdout
    assert ["open"] == [member.name for member in connect(address).members()]
    monkeypatch.setenv("HOME", str(tmp_path / "another"))
    assert "identity/client" in peerdisco("status", peer=address, code=4).stderr
    configuration = tmp_path / "another" / "peerdisco" / "config.toml"
    configuration.parent.mkdir(parents=True)
    configuration.write_text(f'data = "{open_node.root}"')
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "another"))
    assert "reported by open" in peerdisco("status", peer=address).stdout
    token = peerdisco("token", "create", "--read-only", "--name", "look", peer=address).stdout

    assert "read-only" in peerdisco("token", "list", peer=token, code=1).stderr
    assert "\tlook\tclient\tread-only\t" in peerdisco("token", "list", peer=address).stdout
    assert "Revoked" in peerdisco("token", "revoke", "-", peer=address, stdin=token).stdout
    assert "has been revoked" in peerdisco("status", peer=token, code=1).stderr


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback")
def test_two_nodes_form_a_cluster_over_ipv6(nodes, peerdisco, until):
    peer_ports, http_ports = free_ports(HOST, 2), free_ports(HOST, 2)

    def start(number, *more):
        return nodes(
            f"six-{number}", "--listen", f"[::1]:{peer_ports[number]}",
            "--http", f"[::1]:{http_ports[number]}", *more, wait=False,
        )  # fmt: skip

    first = start(0)
    until(lambda: printed(first, "Join:"), "the first node is ready")
    address = f"[::1]:{http_ports[0]}"
    assert f"http://{address}/" == printed(first, "Look:")
    token = peerdisco("token", "join", peer=address).stdout.split()[-1]
    assert token.endswith(f"@[::1]:{peer_ports[0]}")
    second = start(1, "--join", token)
    until(lambda: printed(second, "Join:"), "the second node is ready")
    other = f"[::1]:{http_ports[1]}"
    until(
        lambda: 2 == sum(row["storage"] for row in peerdisco.json("nodes", peer=other)),
        "both nodes hold data",
    )
    cluster = Cluster(Session(parse_target(other)))
    job = Job("six", cluster).run(
        input=[f"raw://{n}" for n in range(6)], map=lambda line, _: [(line, 1)], partitions=2
    )
    assert 6 == len(list(result_iterator(job.wait(timeout=30))))
    DDFS(cluster).tag("six", ["raw://6"])
    assert [["raw://6"]] == peerdisco.json("ddfs", "urls", "six", peer=address)
    cluster.session.close()


@pytest.mark.ci
@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback")
def test_all_interfaces_include_ipv4_and_ipv6(nodes, until):
    """`[::]` also accepts IPv4, which the node announces to others."""
    peer_port, http_port = free_ports(HOST, 2)
    node = nodes(
        "both", "--listen", f"[::]:{peer_port}", "--http", f"[::]:{http_port}",
        "--advertise", HOST, wait=False,
    )  # fmt: skip
    until(lambda: printed(node, "Use:"), "the node is ready")
    for host in (HOST, "::1"):
        for port in (peer_port, http_port):
            socket.create_connection((host, port), timeout=5).close()
