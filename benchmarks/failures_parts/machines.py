"""Emulates machines with Linux namespaces, connected by a switch with no route to the outside.

Each machine has its own network, processes, host name and disk.
"""

import itertools
import os
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from common_parts import peers

from peerdisco_sim.real.namespaces import HOSTS_MAX, PREFIX, SUBNET, Switch
from peerdisco_sim.real.power import PowerDisk
from peerdisco_sim.real.shell import call

PROGRAMS = Path(__file__).with_name("programs")
END_S_MAX = 30.0
COMMAND_S_MAX = 60.0
DISK_MIB = 16384
"""The size of a disk that can lose power. Its file is sparse."""

# The first process lives until its input ends, so a machine cannot outlive the benchmark. Names are
# looked up only in our own hosts file.
_BOOT = """
set -e
hostname "$1"
mount --bind "$2" "$3/disk"
mount --bind "$3/hosts" /etc/hosts
mount --bind "$3/nsswitch.conf" /etc/nsswitch.conf
mount -t tmpfs tmpfs /dev/shm
echo booted
cat
"""
_site_numbers = itertools.count()
_power_lock = threading.Lock()
"""Mounting a loop device is not safe from two threads."""


class Site:
    """The switch and the machines of one run. `close` removes all of them.

    Attributes:
        folder: Files that all machines share, and that survive every fault.
        disk: The path at which each machine sees its own disk.
        outside: A machine that never fails, for the user's terminal and the peers' services.
    """

    def __init__(self, folder: Path, *, loses_power: bool) -> None:
        self.folder = folder
        self.disk = folder / "disk"
        self.machines: list[Machine] = []
        self.switch = Switch(f"{PREFIX}{os.getpid()}-bench{next(_site_numbers)}")
        self._loses_power = loses_power
        self._cleanup = ExitStack()

    def open(self) -> None:
        for name in ("disk", "store", "logs"):
            (self.folder / name).mkdir()
        (self.folder / "starts").touch()
        hosts = [f"{SUBNET}.{number} machine{number}\n" for number in range(1, HOSTS_MAX)]
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(hosts))
        (self.folder / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        self.switch.open()
        self._cleanup.callback(self.switch.close)
        self.outside = self.add_machine()

    def add_machine(self) -> Machine:
        """Start a machine with a new address and an empty disk."""
        name = f"machine{len(self.machines) + 1}"
        disk = None
        if self._loses_power and self.machines:
            disk = PowerDisk(self.folder, name, DISK_MIB)
            self._cleanup.callback(disk.close)
            with _power_lock:
                disk.make()
        machine = Machine(self, name, disk)
        self.machines.append(machine)
        self._cleanup.callback(machine.kill)
        machine.boot()
        return machine

    def close(self) -> None:
        self._cleanup.close()


class Machine:
    """One emulated machine. `cut_at` is when its link was cut, or None while it is connected."""

    def __init__(self, site: Site, name: str, disk: PowerDisk | None) -> None:
        self.name = name
        self.cut_at: float | None = None
        self._site = site
        self._disk = disk
        self._host = site.switch.add()
        self.address = self._host.address
        self.namespace = self._host.namespace
        self._keeper: subprocess.Popen[bytes] | None = None
        self._first_pid = 0
        self._processes: list[subprocess.Popen[bytes]] = []

    @property
    def is_on(self) -> bool:
        return self._keeper is not None

    def boot(self) -> None:
        folder = self._disk.directory if self._disk else self._site.folder / self.name
        folder.mkdir(exist_ok=True)
        unshare = ["unshare", "--pid", "--uts", "--mount-proc", "--fork", "--kill-child"]
        script = ["sh", "-c", _BOOT, "boot", self.name, str(folder), str(self._site.folder)]
        keeper = self._keeper = subprocess.Popen(
            [*self._host.enter(), *unshare, *script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert keeper.stdout is not None
        if not keeper.stdout.readline():
            raise OSError(f"cannot create the namespaces of {self.name}")
        self._first_pid = int(Path(f"/proc/{keeper.pid}/task/{keeper.pid}/children").read_text())

    def start(
        self, command: Sequence[object], log: Path, variables: Mapping[str, str]
    ) -> subprocess.Popen[bytes]:
        """Start a command in its own process group, and append its output to `log`."""
        disk = str(self._site.disk)
        # The user's own settings, such as a default cluster or a proxy, must not reach a machine.
        environment = {"PATH": os.environ["PATH"], "HOME": disk, "TMPDIR": disk, "LANG": "C.UTF-8"}
        inherited = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
        environment |= peers.build_environment(self.address, [PROGRAMS, *map(Path, inherited)])
        enter = ["nsenter", f"--target={self._first_pid}", "--net", "--pid", "--uts", "--mount"]
        with log.open("ab") as output:
            process = subprocess.Popen(
                [*enter, "env", f"--chdir={disk}", *map(str, command)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**environment, "PYTHONUNBUFFERED": "1", **variables},
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def run(self, command: Sequence[object], variables: Mapping[str, str]) -> str:
        """Return the output of a command, or an empty string if it fails or hangs."""
        log = self._site.folder / "logs" / f"command{len(self._processes)}.{self.name}"
        process = self.start(command, log, variables)
        try:
            return "" if process.wait(COMMAND_S_MAX) else log.read_text()
        except subprocess.TimeoutExpired:
            kill_group(process)
            return ""

    def cut(self) -> None:
        """Disconnect the machine. Other machines receive no TCP reset, and notice only silence."""
        self._host.unplug()
        self.cut_at = time.monotonic()

    def reconnect(self) -> None:
        self._host.plug()
        self.cut_at = None

    def kill(self) -> None:
        """End all processes at once, by killing the first process of the namespace."""
        keeper = self._keeper
        self._keeper = None
        if keeper is None:
            return
        keeper.kill()
        keeper.communicate(timeout=END_S_MAX)
        for process in self._processes:
            process.wait(END_S_MAX)

    def cut_power(self) -> None:
        """End all processes, and lose what they have not synced to the disk."""
        assert self._disk is not None
        self.kill()
        self._disk.cut()

    def restore_power(self) -> None:
        assert self._disk is not None
        with _power_lock:
            self._disk.unmount()
            self._disk.mount()
        self.boot()
        self.reconnect()

    def change_address(self, verb: str, address: str) -> None:
        """Add or delete a second IP address, and flush it from all machines' ARP caches.

        `verb` is `add` or `del`.
        """
        call("ip", "-n", self.namespace, "addr", verb, f"{address}/24", "dev", "eth0")
        for machine in self._site.machines:
            call("ip", "-n", machine.namespace, "neigh", "flush", "to", address)


def kill_group(process: subprocess.Popen[bytes]) -> None:
    """Kill a process that `Machine.start` has started, with its children."""
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(END_S_MAX)
