"""`peerdisco deploy` as people use it, against real sshd on the machines of `ssh_hosts.py`."""

import json
import re
import shutil
import sys
from importlib.metadata import requires
from pathlib import Path

import pytest

import peerdisco
from tests.ssh_hosts import QUICK, network, until
from tests.wheels import Wheels

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

JOB = """
import peerdisco
print(sorted(peerdisco.map(lambda number: number * 2, [1, 2, 3])))
"""
REST = """
import json, sys
from peerdisco.client.errors import Refused
from peerdisco.client.resolve import find
try:
    value = json.loads(sys.argv[3])
    print(json.dumps(find().session.call(*sys.argv[1:3], dict, value=value)))
except Refused as error:
    print(json.dumps({"status": error.status, "detail": str(error)}))
"""


@pytest.fixture
def net(tmp_path):
    with network(tmp_path) as made:
        yield made


class Outcome:
    """What a run of the command has printed."""

    def __init__(self, net, *words, **variables):
        common = ("deploy", "--json", "--extras", "none", "--timeout", "3m")
        done = net.peerdisco(*common, *words, check=False, **variables)
        self.status, self.text = done.returncode, done.stdout + done.stderr
        lines = list(map(json.loads, done.stdout.splitlines()))
        self.steps = [one for one in lines if "step" in one]
        self.summary = next((one for one in lines if "step" not in one), {})

    def last(self, host, step=None):
        return [one for one in self.steps if one["host"] == host and step in (None, one["step"])][
            -1
        ]


def nodes_on(host):
    """The process id, user and command line of each node there."""
    listed = host.run("ps", "-eww", "-o", "pid=,user:20=,args=").stdout.splitlines()
    return [line.split(maxsplit=2) for line in listed if "-m peerdisco --data" in line]


def other_build(net, name, file, more):
    """The variables with which the operator runs a peerdisco that has more in one file."""
    copy = net.operator.folder / name / "peerdisco"
    shutil.copytree(Path(peerdisco.__file__).parent, copy)
    with (copy / file).open("a") as source:
        source.write(more)
    return {"PYTHONPATH": f"/srv/{name}"}


def test_a_cluster_is_made_kept_upgraded_and_shrunk(net):
    system = net.add_host(systemd=True, sudo=True)
    user, plain = net.add_host(systemd=True), net.add_host()
    hosts, names = (system, user, plain), ("ada@node1", "ada@node2", "node3")

    first = Outcome(net, *names, "node1:2222", "--", *QUICK)
    assert (first.status, first.summary["failed"]) == (1, ["node1:2222"]), first.text
    assert "Connection refused" in first.last("node1:2222")["detail"]
    assert first.summary["verdict"]["can_lose"] == 1
    assert [[node[1] for node in nodes_on(host)] for host in hosts] == [
        ["peerdisco"],
        ["ada"],
        ["root"],
    ]
    assert (system.folder / "etc/systemd/system/peerdisco.service").exists()
    assert "enable-linger" in (user.folder / "ada/.fake-systemd/calls").read_text()
    assert "pd1." not in first.text
    assert "pdc1." not in first.text
    assert (plain.folder / "root/.local/share/peerdisco/join").stat().st_mode & 0o777 == 0o600
    ours = {"PEERDISCO": net.operator.run("cat", first.summary["client_file"]).stdout.strip()}
    assert net.operator.run(sys.executable, "-c", JOB, **ours).stdout == "[2, 4, 6]\n"
    net.peerdisco("ddfs", "push", "kept", "/etc/hosts", **ours)

    # Repeating changes nothing, but starts what is down.
    before = list(map(nodes_on, hosts))
    plain.run("kill", "-KILL", before[2][0][0])
    again = Outcome(net, *names)
    assert again.status == 0, again.text
    assert list(map(nodes_on, hosts[:2])) == before[:2]
    assert "--slots 1" in nodes_on(plain)[0][2]

    # A build that does not start is taken back, and reaches no second node.
    broken = other_build(net, "broken", "daemon/daemon.py", "run = lambda _: sys.exit('broken!')\n")
    failed = Outcome(net, "--upgrade", "node3", "ada@node2", **ours, **broken)
    assert failed.summary["failed"] == ["node3", "ada@node2"], failed.text
    assert "broken!\nThe node runs as before" in failed.last("node3")["detail"]
    assert nodes_on(user) == before[1]

    newer = other_build(net, "newer", "limits.py", "# newer\n")
    upgraded = Outcome(net, "--upgrade", "ada@node2", "node3", **ours, **newer)
    assert upgraded.status == 0, upgraded.text
    order = [one["host"] for one in upgraded.steps if one["step"] == "start"]
    assert order == sorted(order)
    for host, home in ((user, "ada"), (plain, "root")):
        python = nodes_on(host)[0][2].split()[0]
        source = "import peerdisco.limits as one; print(open(one.__file__).read())"
        assert "# newer" in host.run(python, "-c", source).stdout
        assert len(list(host.folder.glob(f"{home}/.local/share/peerdisco/builds/*"))) == 2

    refused = Outcome(net, "--remove", *names)
    assert "no node would be left" in refused.text
    removed = Outcome(net, "--remove", "ada@node1", "ada@node2", **ours)
    assert removed.status == 0, removed.text
    assert removed.summary["verdict"]["headline"].startswith("1 node alive;")
    assert nodes_on(system) == nodes_on(user) == []
    for folder in ("opt", "var/lib", "etc/systemd/system", "usr/local/bin"):
        assert list((system.folder / folder).iterdir()) == []
    kept = net.peerdisco("ddfs", "cat", "kept", **ours).stdout
    assert kept == (net.operator.folder / "etc/hosts").read_text()

    assert Outcome(net, "--remove", "--force", "node3").status == 0
    assert nodes_on(plain) == []
    assert (plain.folder / "root/.local/state/peerdisco/identity/cluster.secret").exists()


def test_a_node_adds_a_machine_once_its_key_is_confirmed(net):
    net.add_host(systemd=True)
    new = net.add_host(known=False)
    made = Outcome(net, "node1", "--offer", net.key, "ada@node?", "--", *QUICK)
    assert made.status == 0, made.text
    client = net.operator.run("cat", made.summary["client_file"]).stdout.strip()

    def call(method, path="", value=None):
        words = (method, f"/api/v1/deployments{path}", json.dumps(value))
        return json.loads(
            net.operator.run(sys.executable, "-c", REST, *words, PEERDISCO=client).stdout
        )

    def ended():
        now = call("GET", path)
        return now["state"] != "running" and now

    assert call("GET")["patterns"] == ["ada@node?"]
    assert call("POST", value={"host": "root@node2"})["status"] == 403
    path = "/" + call("POST", value={"host": "node2"})["id"]
    asked = until(ended, 300, pause_s=1)
    assert (asked["state"], asked["fingerprint"]) == ("unknown-key", new.fingerprint), asked
    assert "Accepted" not in (new.folder / "sshd.log").read_text()
    assert call("POST", f"{path}/confirm", {"fingerprint": "SHA256:other"})["status"] == 409

    call("POST", f"{path}/confirm", {"fingerprint": new.fingerprint})
    done = until(ended, 600, pause_s=2)
    assert done["state"] == "done", done
    assert [one["step"] for one in done["steps"]] == ["connect", "install", "start", "join"]
    members = json.loads(net.peerdisco("nodes", "--json", PEERDISCO=client).stdout)
    assert [one["name"] for one in members if one["id"] == done["node"]] == ["node2"]
    # A deployed node passes on the very build that it was given.
    builds = [next(host.folder.glob("**/peerdisco/builds/*")).name for host in net.hosts]
    assert builds[0] == builds[1]


def test_each_host_says_why_it_cannot_be_used(net):
    unknown, changed, locked, _ = (net.add_host(known=number > 1) for number in range(4))
    with net.known_hosts.open("a") as file:
        file.write(f"node2 {(unknown.folder / 'host_key.pub').read_text()}")
    (locked.folder / "authorized_keys").write_text("")
    known = net.known_hosts.read_text()

    names = ("node1", "node2", "node3", "node4")
    outcome = Outcome(
        net, *names, "--python", "/bin/false", "--accept-host-key", changed.fingerprint
    )
    assert (outcome.status, outcome.summary["failed"]) == (1, list(names))
    assert outcome.last("node1")["fingerprint"] == unknown.fingerprint
    assert "is not the one that ssh knows" in outcome.last("node2")["detail"]
    assert "ssh-copy-id" in outcome.last("node3")["detail"]
    assert "is no Python 3.11 to" in outcome.last("node4")["detail"]
    assert net.known_hosts.read_text() == known

    accepted = ("--accept-host-key", unknown.fingerprint)
    outcome = Outcome(net, "ada@node1", "--service", "system", *accepted)
    assert "sudo without a password" in outcome.last("ada@node1")["detail"]
    net.operator.run("ssh", "-o", "BatchMode=yes", "node1", "true")


def test_libraries_that_do_not_work_on_a_host_come_from_its_index(net):
    host = net.add_host()
    index = Wheels(host.folder)
    for line in requires("peerdisco"):
        if ";" not in line:
            index.add_installed(re.split(r"[^\w-]", line)[0])
    # What is sent lacks a library, as if that were linked to something of this machine.
    lacking = "_all = _files\n_files = lambda one: () if one.name == 'msgspec' else _all(one)\n"
    build = other_build(net, "lacking", "deploy/build.py", lacking)

    outcome = Outcome(net, "node1", "--directory", "/srv/local disk", **build)
    assert outcome.status == 0, outcome.text
    assert "fetching libraries from its index" in outcome.text
    assert (host.folder / "local disk/data/format").exists()
