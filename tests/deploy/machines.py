"""Machines with addresses and DNS names, as namespaces on a bridge that leads nowhere else."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil

from peerdisco.security.tokens import CLIENT_PREFIX, parse_token

WAIT_S = 90.0
NETWORK = "10.89.89"

HUB = f"""
for file in hosts host.conf nsswitch.conf; do
    [ ! -e /etc/$file ] || mount --bind "$0/$file" /etc/$file
done
ip link set lo up; ip link add hub type bridge
ip address add {NETWORK}.254/24 dev hub; ip link set hub up
echo ready; read -r _
"""
BOOT = f"""
ip link set lo up; ip link add eth0 type veth peer name "v$$" netns "$1"
nsenter --target "$1" --net ip link set "v$$" master hub up
ip address add "$2/24" dev eth0; ip link set eth0 up; ip route add default via {NETWORK}.254
echo "$0" >/proc/sys/kernel/hostname || hostname "$0"
shift 2; exec "$@"
"""


def until(condition, what):
    """The first true value of a condition in other processes."""
    deadline = time.monotonic() + WAIT_S
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {WAIT_S:.0f} s: {what}"
        time.sleep(0.3)
    return value


def is_alive(process):
    """A zombie's other threads may still hold its files."""
    try:
        return process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
    except psutil.NoSuchProcess:
        return False


class Machine:
    """Runs one command line, whose absolute paths are taken as below `root`."""

    def __init__(self, network, name, variables):
        self.network = network
        self.name = name
        self.root = network.root / name
        self.root.mkdir()
        self.address = ""
        self.process = None
        self.variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(self.root),
            "PEERDISCO_CONFIG": str(network.root / "config.toml"),
            **{name: self._inside(value) for name, value in variables.items()},
        }

    def path(self, absolute):
        path = self.root / absolute.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    def _inside(self, word):
        option, equals, value = word.rpartition("=")
        return f"{option}{equals}{self.path(value)}" if value.startswith("/") else word

    def start(self, number, command):
        self.address = f"{NETWORK}.{number}"
        boot = ["unshare", "--net", "--uts", "sh", "-ec", BOOT, self.name, str(self.network.pid)]
        with (self.root / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*self.network.enter, *boot, self.address, *map(self._inside, command)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self.variables,
            )

    @property
    def log(self):
        return (self.root / "log").read_text()

    def wait_for(self, text):
        def is_logged():
            assert self.process.poll() is None or text in self.log, self.log
            return text in self.log

        until(is_logged, f"{self.name} logs {text}")

    def run(self, *command, **variables):
        """The output of a command beside the running one."""
        enter = ["nsenter", f"--target={self.process.pid}", "--net", "--mount", "--uts"]
        environment = {**self.variables, **variables}
        done = subprocess.run(
            [*enter, *command], capture_output=True, text=True, env=environment, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def ask(self, path):
        """The JSON at a route, with the token of an open client port if there is one."""
        curl, base = ["curl", "--silent", "--show-error", "--fail"], "http://127.0.0.1:8989"
        for file in self.root.glob("**/identity/client"):
            token = parse_token(file.read_text(), CLIENT_PREFIX)
            curl += ["--insecure", "--header", f"Authorization: Bearer {token.grant}"]
            base = "https://127.0.0.1:8989"
        return json.loads(self.run(*curl, base + path))

    def living(self):
        members = self.ask("/api/v1/members")["members"]
        return sorted(one["name"] for one in members if one["state"] == "alive")

    def stop(self, number=signal.SIGTERM):
        """Signal all its processes, and wait for them; returns the exit code."""
        if self.process is None:
            return None
        if self.process.poll() is None:
            children = psutil.Process(self.process.pid).children(recursive=True)
            self.process.send_signal(number)
            for child in children:
                with contextlib.suppress(psutil.NoSuchProcess):
                    child.send_signal(number)
            until(lambda: not any(map(is_alive, children)), f"{self.name} has stopped")
        return self.process.wait(WAIT_S)


class Network:
    """The bridge, and the names that its machines know."""

    def __init__(self, root):
        self.root = root
        self._machines = []
        (root / "host.conf").write_text("multi on\n")
        (root / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (root / "config.toml").write_text("slots = 1\n[set]\nlayout.join_after_s = 0\n")
        self.publish([])
        self._hub = subprocess.Popen(
            ["unshare", "--net", "--mount", "--propagation=private", "sh", "-ec", HUB, root],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.pid = self._hub.pid
        self.works = self._hub.stdout.readline() == b"ready\n"
        self.enter = ["nsenter", f"--target={self.pid}", "--net", "--mount"]

    def machine(self, name, variables=()):
        self._machines.append(Machine(self, name, dict(variables)))
        return self._machines[-1]

    def publish(self, records):
        """Replace all names by these pairs of an address and a name."""
        lines = [("127.0.0.1", "localhost"), *records]
        (self.root / "hosts").write_text("".join(f"{one} {name}\n" for one, name in lines))

    def close(self):
        for machine in self._machines:
            machine.stop(signal.SIGKILL)
        self._hub.communicate()
