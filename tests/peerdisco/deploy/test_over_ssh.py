"""`peerdisco deploy` as people use it, against real sshd on the machines of `ssh_hosts.py`."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from importlib.metadata import requires
from pathlib import Path

import psutil
import pytest

import peerdisco
from peerdisco.jobpack import PYTHON
from tests.ssh_hosts import START_TIMEOUT_S, network
from tests.wheels import Wheels, build_wheel

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

NAMES = ("ada@node1", "ada@node2", "ada@node3")
OWN, CONFIG = "ada/.local/share/peerdisco", "root/.config/peerdisco/config.toml"
SETTINGS = """
slots = 1
[set]
layout.join_after_s = 0
storage.retry_s = 0.2
gossip.probe_interval_s = 0.6
"""
JOB = """
import peerdisco
print(sorted(peerdisco.map(lambda number: number * 2, [1, 2, 3])))
"""
LACKING = """
import peerdisco, pytest
print(*peerdisco.map(lambda _: pytest.__version__, [1]))
"""
SECRET = "it's a $ecret #1"
VARIABLES = """# of the store
export KEY="it's"' a $ecret #1'
"""
REST = """
import json, sys, time
from peerdisco.client.errors import Refused
from peerdisco.client.resolve import find
try:
    now = find().session.call(*sys.argv[1:3], dict, value=json.loads(sys.argv[3]))
    while now["state"] == "running":
        time.sleep(0.3)
        now = find().session.call("GET", "/api/v1/deployments/" + now["id"], dict)
    print(json.dumps(now))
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
        common = ("deploy", "--json", "--timeout", "3m")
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


def equipment(host):
    """The KEY of a host's node, and the version of `tiny` that its Python imports."""
    pid, _, line = nodes_on(host)[0]
    variables = host.run("cat", f"/proc/{pid}/environ").stdout.split("\0")
    code = "import tiny; print(tiny.__version__)"
    version = host.run(line.partition(" -P")[0], "-c", code, check=False).stdout.strip()
    return next((one[4:] for one in variables if one.startswith("KEY=")), ""), version


def other_build(net, name, file, more):
    """The variables with which the operator runs a peerdisco that has more in one file."""
    copy = net.operator.folder / name / "peerdisco"
    shutil.copytree(Path(peerdisco.__file__).parent, copy)
    with (copy / file).open("a") as source:
        source.write(more)
    return {"PYTHONPATH": f"/srv/{name}"}


def test_a_cluster_is_made_grown_kept_upgraded_and_shrunk(net):
    """One cluster serves all steps, since an installation takes seconds."""
    system, user = net.add_host(systemd=True, sudo=True), net.add_host(systemd=True)
    plain = net.add_host(known=False)
    for host in net.hosts:
        (host.folder / "etc/peerdisco").mkdir()
        (host.folder / "etc/peerdisco/config.toml").write_text(SETTINGS)
    # Only the operator's machine and one host have an index with the package.
    for machine in (net.operator, user):
        (machine.folder / "wheels").mkdir()
        build_wheel(machine.folder / "wheels", "tiny", "1.0")
    (net.operator.folder / "variables").write_text(VARIABLES)
    make(net, system, user)
    add_by_rest(net, plain)
    assert [nodes_on(host)[0][1] for host in net.hosts] == ["peerdisco", "ada", "ada"]
    assert "can lose 1 of them" in net.peerdisco("status").stdout
    assert net.operator.run(sys.executable, "-c", JOB).stdout == "[2, 4, 6]\n"
    lacking = net.operator.run(sys.executable, "-c", LACKING, check=False).stderr
    assert re.search(r"peerdisco deploy --upgrade ada@node\d.* --with pytest==", lacking), lacking
    net.peerdisco("ddfs", "push", "kept", "/etc/hosts")
    repeat(net, plain)
    upgrade(net, user, plain)
    shrink(net, system, user, plain)


def make(net, system, user):
    offer = ("--offer", net.key, "ada@node?", "--extras", "none")
    offer += ("--with", "tiny", "--env-file", "/srv/variables")
    first = Outcome(net, *NAMES[:2], "node1:2222", *offer, "--", "--labels", "first")
    assert (first.status, first.summary["failed"]) == (1, ["node1:2222"]), first.text
    assert "Connection refused" in first.last("node1:2222")["detail"]
    assert (system.folder / "etc/systemd/system/peerdisco.service").exists()
    assert "enable-linger" in (user.folder / "ada/.fake-systemd/calls").read_text()
    assert "pd1." not in first.text
    assert "pdc1." not in first.text
    assert equipment(system) == equipment(user) == (SECRET, "1.0")
    fetched = [one["host"] for one in first.steps if "on this machine" in one["detail"]]
    assert fetched == ["ada@node1"]
    assert "$ecret" not in first.text + system.run("ps", "-eww", "-o", "args").stdout
    found = system.run("grep", "-rlF", "$ecret #1", "/opt", "/etc/systemd").stdout
    assert found == "/opt/peerdisco/environment\n"
    files = (system.folder / "opt/peerdisco/environment", user.folder / OWN / "join")
    for secret in (*files, net.operator.folder / CONFIG):
        assert secret.stat().st_mode & 0o777 == 0o600


def add_by_rest(net, new):
    def call(method, path="", value=None):
        words = (method, f"/api/v1/deployments{path}", json.dumps(value))
        return json.loads(net.operator.run(sys.executable, "-c", REST, *words, **first).stdout)

    client = (net.hosts[0].folder / "var/lib/peerdisco/identity/client").read_text()
    first = {"PEERDISCO": client.strip()}
    assert call("POST", value={"host": "root@node3"})["status"] == 403
    asked = call("POST", value={"host": "node3"})
    assert (asked["state"], asked["fingerprint"]) == ("unknown-key", new.fingerprint), asked
    assert "Accepted" not in (new.folder / "sshd.log").read_text()
    confirm = f"/{asked['id']}/confirm"
    assert call("POST", confirm, {"fingerprint": "SHA256:other"})["status"] == 409

    done = call("POST", confirm, {"fingerprint": new.fingerprint})
    assert done["state"] == "done", done
    assert [one["step"] for one in done["steps"]] == ["connect", "install", "start", "join"]
    members = json.loads(net.peerdisco("nodes", "--json").stdout)
    assert [one["name"] for one in members if one["id"] == done["node"]] == ["node3"]
    # A deployed node passes on the very build that it was given, but no packages.
    builds = [next(one.folder.glob("**/peerdisco/builds/*")).name for one in net.hosts]
    assert builds[0] == builds[1]
    assert builds[0].split("-")[:2] == builds[2].split("-")[:2]


def repeat(net, plain):
    """It changes nothing, but starts what is down."""
    before = list(map(nodes_on, net.hosts))
    plain.run("kill", "-KILL", before[2][0][0])
    again = Outcome(net, *NAMES, "--accept-host-key", plain.fingerprint)
    assert again.status == 0, again.text
    after = list(map(nodes_on, net.hosts))
    assert after[:2] == before[:2]
    assert after[2][0][2] == before[2][0][2]


def upgrade(net, user, plain):
    # A build that does not start is taken back, and reaches no second node. It fails by a file, so
    # that the same build can succeed afterwards.
    breaks = "if os.path.exists('/srv/broken'):\n    run = lambda _: sys.exit('broken!')\n"
    newer = other_build(net, "newer", "node/startup/daemon.py", f"import os\n{breaks}")
    (plain.folder / "broken").touch()
    before = nodes_on(user)
    more = ("--env-file", "/srv/variables")
    failed = Outcome(net, "--upgrade", "ada@node3", "ada@node2", *more, **newer)
    assert failed.summary["failed"] == ["ada@node3", "ada@node2"], failed.text
    assert "broken!\nThe node runs as before" in failed.last("ada@node3")["detail"]
    assert nodes_on(user) == before
    assert equipment(plain) == ("", "")

    (plain.folder / "broken").unlink()
    upgraded = Outcome(net, "--upgrade", *NAMES[1:], **newer)
    assert upgraded.status == 0, upgraded.text
    order = [one["host"] for one in upgraded.steps if one["step"] == "start"]
    assert order == sorted(order)
    assert nodes_on(user)[0][2].split()[1:] == before[0][2].split()[1:]
    assert equipment(user) == (SECRET, "1.0")
    for host in (user, plain):
        build = host.folder / Path(nodes_on(host)[0][2].split()[0]).parents[1].relative_to("/srv")
        assert breaks in next(build.glob("**/peerdisco/node/startup/daemon.py")).read_text()
        assert list(build.glob("lib/*/site-packages/uv")) == []  # no extras, as before
        assert len(list(host.folder.glob(f"{OWN}/builds/*"))) == 2


def shrink(net, system, user, plain):
    assert "no node would be left" in Outcome(net, "--remove", *NAMES).text
    removed = Outcome(net, "--remove", *NAMES[:2])
    assert removed.status == 0, removed.text
    assert removed.summary["verdict"]["headline"].startswith("1 node alive;")
    assert nodes_on(system) == nodes_on(user) == []
    assert not (system.folder / "opt/peerdisco").exists()
    for folder in ("var/lib", "etc/systemd/system", "usr/local/bin"):
        assert list((system.folder / folder).iterdir()) == []
    kept = net.peerdisco("ddfs", "cat", "kept").stdout
    assert kept == (net.operator.folder / "etc/hosts").read_text()

    assert Outcome(net, "--remove", "--force", "ada@node3").status == 0
    assert nodes_on(plain) == []
    assert (plain.folder / "ada/.local/state/peerdisco/identity/cluster.secret").exists()
    assert not (net.operator.folder / CONFIG).exists()


def test_ctrl_c_ends_the_question_about_a_key(net):
    net.add_host(known=False)
    ours, terminal = os.openpty()
    words = net.operator.command(sys.executable, "-m", "peerdisco", "deploy", "node1")
    with subprocess.Popen(words, stdin=terminal, stderr=subprocess.PIPE) as process:
        try:
            assert any(b"has the unknown" in line for line in process.stderr)
            psutil.Process(process.pid).children()[0].send_signal(signal.SIGINT)
            assert process.wait(START_TIMEOUT_S) != 0
        finally:
            os.close(ours)
            os.close(terminal)
    assert net.known_hosts.read_text() == ""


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
    assert "/bin/false is not CPython 3.14 or" in outcome.last("node4")["detail"]
    assert net.known_hosts.read_text() == known

    accepted = ("--accept-host-key", unknown.fingerprint)
    outcome = Outcome(net, "ada@node1", "--service", "system", *accepted)
    assert "sudo without a password" in outcome.last("ada@node1")["detail"]
    net.operator.run("ssh", "-o", "BatchMode=yes", "node1", "true")


def test_data_that_the_user_of_a_service_cannot_reach_is_refused(net):
    host = net.add_host(systemd=True, sudo=True)
    (host.folder / "ada").chmod(0o700)
    outcome = Outcome(net, "ada@node1", "--extras", "none", "--", "--data", "~/x")
    assert "cannot enter /srv/ada: name another --data" in outcome.text
    assert not (host.folder / "ada/x").exists()


def test_incompatible_libraries_are_fetched_from_the_hosts_or_operators_index(net):
    host = net.add_host()
    index = Wheels(host.folder)
    for line in requires("peerdisco"):
        if ";" not in line:
            index.add_installed(re.split(r"[^\w-]", line)[0])
    # What is sent lacks the libraries, as if they were linked to something of this machine.
    lacking = "Build.library_archive = lambda self: self._archive('none', {}, {})\n"
    build = other_build(net, "lacking", "deploy/build.py", lacking)

    with (host.folder / "etc/pip.conf").open("a") as settings:
        settings.write("compile=false\n")
    (host.folder / "python").symlink_to(f"bin/python{PYTHON}")

    chosen = ("--directory", "/srv/local disk", "--python", "/srv/python", "--extras", "none")
    index.add("tiny", "1.0")
    (net.operator.folder / "variables").write_text(VARIABLES)
    more = ("--with", "tiny", "--env-file", "/srv/variables")
    outcome = Outcome(net, "node1", *chosen, *more, **build)
    assert outcome.status == 0, outcome.text
    assert "fetching libraries from its index" in outcome.text
    assert (host.folder / "local disk/data/format").exists()

    # The host remembers all that was chosen, so this finds nothing to change.
    before = nodes_on(host)
    again = Outcome(net, "--upgrade", "node1", **build)
    assert (again.status, nodes_on(host)) == (0, before), again.text
    assert equipment(host) == (SECRET, "1.0")

    assert "add --upgrade" in Outcome(net, "node1", "--without", "tiny", **build).text
    # Without the host's index, the libraries come from that of the operator.
    index.folder.rename(net.operator.folder / "wheels")
    less = ("--without", "tiny", "--env-file", "/dev/null")
    dropped = Outcome(net, "--upgrade", "node1", *less, **build)
    assert dropped.status == 0, dropped.text
    assert equipment(host) == ("", "")
    assert not (host.folder / "local disk/environment").exists()
