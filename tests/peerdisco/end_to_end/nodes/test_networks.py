"""Nodes and clients on machines with several networks, in network namespaces."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.host.hardware.client_port import choose_host_beside
from peerdisco_sim.real.namespaces import PREFIX, Switch, run_inside
from peerdisco_sim.real.shell import ToolFailed, call

HOME_ADDRESS = "192.168.5.20"


class Network:
    """Machines on one switch, which stands for a VPN."""

    def __init__(self, switch, root, until):
        self.add = switch.add
        self._root = root
        self._until = until
        self.processes = {}

    def start(self, host, name, *options):
        variables = {key: value for key, value in os.environ.items() if key != "PEERDISCO"}
        command = [*host.enter(), sys.executable, "-m", "peerdisco", "--name", name, "--slots=1"]
        command += ["--data", str(self._root / name), "--set", "layout.join_after_s=0.5", *options]
        with (self._root / f"{name}.log").open("w") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=variables)

    def log(self, name):
        return (self._root / f"{name}.log").read_text()

    def wait_for(self, name):
        self._until(
            lambda: "Use:" in self.log(name) or self.processes[name].poll(), f"{name} starts"
        )
        assert "Use:" in self.log(name)

    def stop(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def saved_string(self, name):
        return (self._root / name / "identity/client").read_text().strip()

    def command(self, host, peer, *arguments):
        command = [*host.enter(), sys.executable, "-m", "peerdisco", *arguments, "--peer", peer]
        return subprocess.check_output(command, text=True).strip()


@pytest.fixture
def network(tmp_path, monkeypatch, until):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    switch = Switch(f"{PREFIX}{os.getpid()}-nets")
    try:
        switch.open()
    except ToolFailed as error:
        pytest.skip(f"this machine cannot create network namespaces: {error}")
    made = Network(switch, tmp_path, until)
    try:
        yield made
    finally:
        for name in made.processes:
            made.stop(name)
        switch.close()


def add_home_network(host, address=HOME_ADDRESS):
    """Give a machine a second network, which has the default route and leads nowhere."""
    inside = ("ip", "-n", host.namespace)
    call(*inside, "link", "add", "lan", "type", "veth", "peer", "name", "router")
    call(*inside, "addr", "add", f"{address}/24", "dev", "lan")
    call(*inside, "link", "set", "lan", "up")
    call(*inside, "link", "set", "router", "up")
    call(*inside, "route", "add", "default", "via", address.rpartition(".")[0] + ".254")


def ask(host, client_string, question):
    """Ask a cluster from a machine, as a new program would."""

    def run():
        session = Session(parse_target(client_string))
        try:
            return question(Cluster(session))
        finally:
            session.close()

    return run_inside(host, run)


@pytest.mark.ci
def test_a_cluster_on_a_vpn_serves_a_saved_string_after_its_first_node_is_lost(network, until):
    first, second, laptop = network.add(), network.add(), network.add()
    add_home_network(second)
    network.start(first, "a", "--http", first.address)
    network.wait_for("a")
    saved = network.saved_string("a")
    assert saved.endswith(f"@{first.address}:8989")
    join = shlex.split(network.command(laptop, saved, "token", "join"))
    assert join[3:] == ["--http", f"via={first.address}:8989"]
    assert ask(laptop, saved, Cluster.join_command).rsplit(" ", 1)[1].startswith("pd1.")

    network.start(second, "b", *join[1:], "--advertise", HOME_ADDRESS)
    assert network.processes["b"].wait(60) != 0
    error = network.log("b").splitlines()[-1]
    for part in (f"cannot reach this node at {HOME_ADDRESS}:8990 by TCP", "--advertise", "UDP"):
        assert part in error
    assert [member.name for member in ask(laptop, saved, Cluster.members)] == ["a"]

    network.start(second, "b", *join[1:], "--capacity", "3")
    network.wait_for("b")
    until(lambda: len(ask(laptop, saved, Cluster.layout).nodes) == 2, "the new node stores data")
    joined = ask(laptop, saved, Cluster.members)[1]
    assert (joined.address, joined.http) == (f"{second.address}:8990", f"{second.address}:8989")
    both = f"@{first.address}:8989,{second.address}:8989"
    assert ask(laptop, saved, Cluster.client_string).endswith(both)
    until(
        lambda: network.saved_string("a") == saved + f",{second.address}:8989", "the file follows"
    )

    first.unplug()
    network.stop("a")
    assert ask(laptop, saved, Cluster.status).facts.name == "b"


def test_a_node_that_receives_no_datagrams_at_its_address_cannot_join(network):
    first, second = network.add(), network.add()
    network.start(first, "a", "--http", "0.0.0.0")
    network.wait_for("a")
    join = shlex.split(network.command(first, network.saved_string("a"), "token", "join"))
    assert join[3:] == ["--http", "0.0.0.0:8989"]
    # Like a container that publishes only its TCP port, the machine can still send and get replies.
    call("ip", "-n", second.namespace, "addr", "add", "10.99.0.200/24", "dev", "eth0")
    rule = "ip daddr 10.99.0.200 udp dport 8990 drop"
    rules = f"table ip t {{\nchain c {{\ntype filter hook input priority 0\n{rule}\n}}\n}}\n"
    call(*second.enter(), "nft", "-f", "-", text=rules)
    network.start(second, "b", *join[1:], "--advertise", "10.99.0.200")
    assert network.processes["b"].wait(60) != 0
    assert "cannot reach this node at 10.99.0.200:8990 by UDP" in network.log("b")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("home", "neighbour", "is_node", "expected"),
    [
        (HOME_ADDRESS, "10.99.0.77", False, "10.99.0.1"),
        (HOME_ADDRESS, "10.8.0.1", False, "127.0.0.1"),
        (HOME_ADDRESS, "10.8.0.1", True, "127.0.0.1"),
        (HOME_ADDRESS, "192.168.5.1", True, HOME_ADDRESS),
        ("192.31.196.20", "10.8.0.1", True, "127.0.0.1"),
    ],
    ids=[
        "on the VPN",
        "not on the VPN",
        "while the VPN is down",
        "on the cluster's network",
        "only a public address",
    ],
)
def test_a_private_client_port_does_not_become_public(network, home, neighbour, is_node, expected):
    host = network.add()
    add_home_network(host, home)
    nodes = [(neighbour, 8990)] if is_node else []
    assert run_inside(host, lambda: choose_host_beside(neighbour, nodes)) == expected


FIREWALLS = {
    "all-tcp": ("input", "meta l4proto tcp drop"),
    "new-connections": ("input", "tcp flags syn / syn,ack reject with tcp reset"),
    "large-incoming-packets": ("input", "meta l4proto tcp meta length > 1300 drop"),
    "large-outgoing-packets": ("output", "meta l4proto tcp meta length > 1300 drop"),
}


@pytest.mark.slow
@pytest.mark.parametrize("firewall", FIREWALLS)
def test_the_status_names_a_node_behind_a_firewall_that_passes_udp(network, until, firewall):
    first, second, third = network.add(), network.add(), network.add()
    network.start(first, "a", "--http", first.address)
    network.wait_for("a")
    saved = network.saved_string("a")
    join = shlex.split(network.command(first, saved, "token", "join"))
    network.start(second, "b", *join[1:])
    network.start(third, "c", *join[1:])

    def read_status():
        return ask(first, saved, Cluster.status)

    until(lambda: read_status().verdict.can_lose, "the cluster is safe")
    hook, rule = FIREWALLS[firewall]
    table = (
        f"table inet test {{\nchain test {{\ntype filter hook {hook} priority 0\n{rule}\n}}\n}}\n"
    )
    call(*third.enter(), "nft", "-f", "-", text=table)
    until(lambda: read_status().faulty, "the fault is noticed")
    with pytest.raises(subprocess.CalledProcessError) as failed:
        network.command(first, saved, "status", "--check")
    assert re.search(r"1 of them faulty \(c: [^)]* over TCP", failed.value.output)
    assert read_status().verdict.can_lose == 0

    call(*third.enter(), "nft", "delete", "table", "inet", "test")
    until(lambda: read_status().verdict.can_lose, "the node counts again")
    assert "can lose 1" in network.command(first, saved, "status", "--check")
