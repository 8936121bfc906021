"""Machines of `ssh_hosts.py` in a private network, and a laptop that sees only public addresses.

The router translates each public address to a private address, as most clouds do, and silently
drops all other packets from the laptop. No namespace has a route to any other machine.
"""

import shutil
import subprocess
import sys
import tarfile
from contextlib import closing, contextmanager
from pathlib import Path

from peerdisco.deploy.build import Build
from peerdisco.jobpack import PYTHON
from tests import ssh_hosts
from tests.deploy.user_data import render

SCRIPT = "/var/lib/cloud/scripts/per-boot/peerdisco"
SETTINGS = "slots = 1\n[set]\nlayout.join_after_s = 0\nstorage.retry_s = 0.2\n"
ROUTER = """
ip address add 198.51.100.1/24 dev outside; ip link set outside up
echo 1 >/proc/sys/net/ipv4/ip_forward
nft -f - <<END
table ip cloud {
    chain translate { type nat hook prerouting priority dstnat; }
    chain forward {
        type filter hook forward priority filter
        iifname outside ct status dnat accept
        iifname outside counter drop
    }
}
END
"""
LAPTOP = """
ip address add 198.51.100.2/24 dev eth0; ip link set eth0 up; ip route add default via 198.51.100.1
"""
WITHOUT_DOWNLOADS = f"""
install_packages() {{ true; }}
install_python() {{ true; }}
install_build() {{
    mkdir -p $ROOT && touch $ROOT/lock && python{PYTHON} -m venv --clear --without-pip $BUILD &&
        /usr/bin/cp -a /srv/site/. $BUILD/lib/python{PYTHON}/site-packages
}}
"""
"""Replaces the steps that need a network, which `real_cloud_init.py` tests."""


class PrivateNetwork:
    """The router, its hosts and the laptop. The host `nodeN` has the public name `publicN`."""

    def __init__(self, network, laptop, folder):
        self.router = network.operator
        self.laptop = laptop
        self._network = network
        self._folder = folder
        self._build = Build((), folder)
        ends = ["outside", "type", "veth", "peer", "eth0", "netns", str(laptop.pid)]
        enter = ["nsenter", "--target", str(self.router.pid), "--net"]
        subprocess.run([*enter, "ip", "link", "add", *ends], check=True)
        self.router.run("sh", "-ec", ROUTER)
        laptop.run("sh", "-ec", LAPTOP)
        shutil.copy(self.router.folder / "root/.ssh/id_ed25519", laptop.folder / "root/.ssh")

    def add_host(self, **settings):
        """Add a host with this user data, which `boot` runs. The host has the address `public`."""
        host = self._network.add_host(systemd=True)
        number = len(self._network.hosts)
        host.public = f"203.0.113.{number}"
        host.run("ip", "route", "add", "default", "via", self.router.address)
        rule = f"add rule ip cloud translate ip daddr {host.public} dnat to {host.address}"
        self.router.run("nft", rule)
        key = (host.folder / "host_key.pub").read_text()
        with (self.laptop.folder / "root/.ssh/known_hosts").open("a") as file:
            file.write(f"{host.public} {key}")
        with (self.laptop.folder / "etc/hosts").open("a") as file:
            file.write(f"{host.public} public{number}\n")
        self.write_user_data(host, settings)
        return host

    def write_user_data(self, host, settings):
        text, script = render({"source": "file:///peerdisco.whl", "volume": "none"} | settings)
        script = script.replace("HOME=/root", "HOME=/srv/root").replace("RETRY_S=15", "RETRY_S=0")
        script = script.replace("set_up() {", WITHOUT_DOWNLOADS + "set_up() {")
        files = {"/etc/peerdisco/first-boot.conf": text, "/etc/peerdisco/config.toml": SETTINGS}
        for name, content in (files | {SCRIPT: script}).items():
            path = host.folder / name.lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content)
        for archive in (self._build.own_archive(), self._build.library_archive()):
            with tarfile.open(archive) as opened:
                for entry in opened:
                    path = Path(host.folder, entry.name)
                    path.parent.mkdir(parents=True, exist_ok=True)
                    path.write_bytes(opened.extractfile(entry).read())

    def peerdisco(self, *words, check=True, **variables):
        """Run the command on the laptop."""
        return self.laptop.run(sys.executable, "-m", "peerdisco", *words, check=check, **variables)

    def count_dropped(self):
        """Return how many packets the laptop has sent to private addresses."""
        listed = self.router.run("nft", "list chain ip cloud forward").stdout
        return int(listed.partition("counter packets ")[2].split()[0])


def boot(host, *, check=True):
    """Run the script that cloud-init runs at every boot."""
    return host.run("bash", SCRIPT, check=check)


def is_running(host):
    return host.run("systemctl", "is-active", check=False).returncode == 0


@contextmanager
def private_network(folder):
    (folder / "inside").mkdir()
    with (
        ssh_hosts.network(folder / "inside") as network,
        closing(ssh_hosts.Machine(folder / "inside/laptop", "laptop", "198.51.100.2")) as laptop,
    ):
        yield PrivateNetwork(network, laptop, folder / "inside")
