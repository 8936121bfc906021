"""`make test-cloud`: the user data under real cloud-init and systemd, in QEMU.

It needs root, Heat, mmdebstrap, xorriso and qemu-system-x86, so no other target collects it.
"""

import json
import os
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, closing

import pytest

from tests.deploy.cloud_machine import WAIT_S, CloudMachine, Image
from tests.deploy.dockerfiles import DEPLOY
from tests.deploy.machines import NETWORK, Network
from tests.deploy.stacks import Heat, servers_by_name, settings_of

pytestmark = pytest.mark.timeout(2 * 3600)

SCRIPT = "/var/lib/cloud/scripts/per-boot/peerdisco"
SETTINGS = "/etc/peerdisco/first-boot.conf"
DATA = "/var/lib/peerdisco"
PROCESS = "systemctl show --property MainPID peerdisco"
VOLUME_BYTES = 1 << 30
INSTALLED = f"""
    stat -c '%n %i %Y' /etc/fstab /etc/peerdisco/* /opt/peerdisco/* /opt/peerdisco/builds/*/complete
    stat -c '%n %i %Y' /etc/systemd/system/peerdisco.service
    findmnt --noheadings --output UUID --mountpoint {DATA}
"""
WORD_COUNT = """
import peerdisco
from peerdisco.util import kvgroup

def split(line, params):
    return [(word, 1) for word in line.split()]

def add(pairs, params):
    return [(word, sum(counts)) for word, counts in kvgroup(sorted(pairs))]

job = peerdisco.Job().run(input=["tag://text"], map=split, reduce=add)
assert dict(peerdisco.result_iterator(job.wait())) == {"to": 2, "be": 2, "or": 1, "not": 1}
"""
IMPORT_TINY = """
import peerdisco

def look(_):
    import socket, tiny
    return socket.gethostname()

print(*peerdisco.map(look, [0]))
"""


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    made = Image(tmp_path_factory.mktemp("image"))
    yield made
    (made.folder / "image").unlink()


@pytest.fixture
def cloud(image, tmp_path):
    with ExitStack() as stack:
        yield Cloud(image, stack.enter_context(closing(Network(tmp_path))), stack)


class Cloud:
    """Emulated machines, nodes in namespaces and a client, on one bridge."""

    def __init__(self, image, network, stack):
        self.network = network
        self.client = ""
        self._image = image
        self._stack = stack
        stack.callback(stack.enter_context(image.serve(network)).kill)

    def machine(self, name, address, user_data):
        made = CloudMachine(self._image, self.network, name, address, user_data)
        return self._stack.enter_context(closing(made))

    def volume(self, name=None):
        path = self.network.root / (name or str(uuid.uuid4()))
        path.touch()
        os.truncate(path, VOLUME_BYTES)
        return path

    def python(self, *words):
        root = self.network.root
        variables = {"PATH": os.environ["PATH"], "HOME": root, "PEERDISCO": self.client}
        done = subprocess.run(
            [*self.network.enter, sys.executable, *words],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=variables,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def peerdisco(self, *words):
        return self.python("-m", "peerdisco", *words)

    def deploy(self, machine, *words):
        keys = ["-i", self._image.folder / "key", "--known-hosts", self._image.folder / "known"]
        return self.peerdisco("deploy", f"debian@{machine.address}", *keys, *words)

    def living_nodes(self):
        nodes = json.loads(self.peerdisco("nodes", "--json"))
        return {node["name"]: node["id"] for node in nodes if node["state"] == "alive"}

    def wait_until_fault_tolerant(self):
        deadline = time.monotonic() + WAIT_S
        while "can lose 1" not in (status := self.peerdisco("status")):
            assert time.monotonic() < deadline, status
            time.sleep(5)


def start_in_namespace(cloud, server):
    settings = settings_of(server)
    node = cloud.network.machine(server["name"])
    node.path("/secret").write_text(settings["secret"])
    words = ["peerdisco", "--data", "/data", "--http", "0.0.0.0:8989", "--secret-file", "/secret"]
    words += ["--seeds", settings["seeds"], *settings["options"].split()]
    node.start(server["networks"]["lan"][1].split(".")[-1], words)
    return node


def test_a_server_of_the_heat_template_runs_jobs_and_keeps_its_data(cloud, image, tmp_path):
    with closing(Heat(tmp_path)) as heat:
        stack = heat.create(
            source=image.wheel,
            python=image.python,
            workers="1",
            extras="fsspec",
            libraries="tiny>=1,<2",
        )
    assert "CREATE_COMPLETE" == stack["status"], stack["reason"]
    name = "demo-storage-0"
    servers = servers_by_name(stack)
    server = servers.pop(name)
    volume = cloud.volume(*server["volumes"])
    machine = cloud.machine(name, stack["storage_addresses"][0], server["userdata"])
    others = [start_in_namespace(cloud, other) for other in servers.values()]

    # The volume arrives only after the setup has begun.
    machine.boot()
    machine.wait_for("grep -q 'waiting for the volume' /var/log/cloud-init-output.log")
    machine.attach(volume)
    assert [] == machine.wait_for_cloud_init()
    assert "Valid" in machine.shell("cloud-init schema --system")
    assert_secret_is_private(machine, settings_of(server)["secret"])
    cloud.client = machine.shell("peerdisco token create")
    cloud.wait_until_fault_tolerant()
    nodes = cloud.living_nodes()
    assert {name, *servers} == set(nodes)
    (tmp_path / "text").write_text("to be or\nnot to be\n")
    cloud.peerdisco("ddfs", "push", "text", tmp_path / "text")
    cloud.python("-c", WORD_COUNT)

    # From here on, only the emulated machine runs tasks.
    for other in others:
        cloud.peerdisco("nodes", "pause", other.name)
    installed = machine.shell(INSTALLED)
    process = machine.shell(PROCESS)
    machine.shell(SCRIPT)
    cloud.deploy(machine)
    assert process == machine.shell(PROCESS)
    machine.shut_down()
    boot_with_late_volume(machine, volume)
    assert installed == machine.shell(INSTALLED)
    cloud.wait_until_fault_tolerant()
    assert nodes == cloud.living_nodes()
    cloud.python("-c", WORD_COUNT)
    assert name == cloud.python("-c", IMPORT_TINY)

    cloud.deploy(machine, "--upgrade", "--", "--slots", "2")
    assert "first-boot" not in machine.shell("readlink /opt/peerdisco/current")
    assert "--seeds" in machine.shell("systemctl cat peerdisco")
    assert name == cloud.python("-c", IMPORT_TINY)

    # A replacement server takes over the volume, although its service user has another ID.
    machine.close()
    machine = cloud.machine(name, machine.address, server["userdata"] + "bootcmd: [useradd -r x]\n")
    machine.boot(volume)
    assert [] == machine.wait_for_cloud_init()
    cloud.wait_until_fault_tolerant()
    assert nodes == cloud.living_nodes()
    cloud.python("-c", WORD_COUNT)


def assert_secret_is_private(machine, secret):
    places = "/etc /opt/peerdisco/*.json /run/cloud-init /var/lib/cloud /var/log /proc/*/cmdline"
    search = f"grep -rlsF -f <(echo {secret}) {places}"
    assert "/etc/peerdisco/secret" in machine.run(search).stdout
    assert "/var/log" not in machine.run(search).stdout
    assert "" == machine.run(f"runuser -u nobody -- bash <<'END'\n{search}\nEND").stdout


def boot_with_late_volume(machine, volume):
    machine.boot()
    assert "peerdisco.service" in machine.shell("systemctl list-jobs")
    assert "" == machine.shell(f"ls -A {DATA}")
    machine.attach(volume)
    assert [] == machine.wait_for_cloud_init()


def test_a_machine_spares_disks_with_data_and_joins_by_token_from_a_commit(cloud, image):
    first = cloud.network.machine("first")
    first.start(1, ["peerdisco", "--data", "/data", "--http", "0.0.0.0:8989"])
    first.wait_for("runs in a cluster")
    cloud.client = first.path("/data/identity/client").read_text().strip()
    disks = create_disks_with_data(cloud)
    hashes = subprocess.check_output(["cksum", *disks])
    user_data = (DEPLOY / "cloud-init/node.yaml").read_text()
    values = {"source": image.commit, "join": cloud.peerdisco("token", "join")}
    for setting, value in (values | {"volume": disks[0].name}).items():
        user_data = user_data.replace(f"<{setting}>", value)
    machine = cloud.machine("second", f"{NETWORK}.2", user_data.replace("\n", "\r\n"))

    machine.boot(*disks)
    assert "is not empty, so it was left unchanged" in machine.wait_for_cloud_init()[-1]
    assert "Valid" in machine.shell("cloud-init schema --system")
    for volume in (*(disk.name for disk in disks[1:]), "/dev/nvme0n1"):
        done = machine.run(f"sed -i 's|^volume=.*|volume={volume}|' {SETTINGS}; {SCRIPT}")
        assert (1, True) == (done.returncode, "is not empty" in done.stderr), done.stderr
    machine.shell(f"sed -i 's|^volume=.*|volume=none|' {SETTINGS}")
    machine.shut_down()
    assert hashes == subprocess.check_output(["cksum", *disks])

    # The reboot resumes the setup with the corrected settings.
    machine.boot()
    machine.wait_for("test -e /opt/peerdisco/lock")
    assert "already running" in machine.run(SCRIPT).stderr
    assert [] == machine.wait_for_cloud_init()
    assert {"first", "second"} == set(cloud.living_nodes())
    check = "import peerdisco.native as native; print(native.missing)"
    assert "" == machine.shell(f"/opt/peerdisco/current/bin/python -c '{check}'")

    cloud.deploy(machine, "--remove")
    machine.shell(SCRIPT)
    machine.shell("test ! -e /opt/peerdisco; test ! -e /etc/systemd/system/peerdisco.service")

    # With join=later, only a deployment starts the node.
    changes = f"s|^join=.*|join=later|; s|^source=.*|source={image.wheel}|"
    machine.shell(f"rm /etc/peerdisco/first-boot.finished; sed -i '{changes}' {SETTINGS}; {SCRIPT}")
    machine.shell(f"test ! -e /etc/systemd/system/peerdisco.service; test ! -e {DATA}/format")
    cloud.client = ""
    cloud.deploy(machine)
    assert "1 node alive" in machine.shell("peerdisco status")


def create_disks_with_data(cloud):
    """Return disks with one byte at the end, with a partition table, and with a file system."""
    unknown, partitioned, foreign = disks = [cloud.volume() for _ in range(3)]
    for disk, offset, data in (
        (unknown, VOLUME_BYTES - 1, b"x"),
        (partitioned, 446, bytes.fromhex("00000000 83000000 00080000 00100000")),
        (partitioned, 510, b"\x55\xaa"),
    ):
        with disk.open("r+b") as file:
            file.seek(offset)
            file.write(data)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-L", "photos", foreign], check=True)
    return disks
