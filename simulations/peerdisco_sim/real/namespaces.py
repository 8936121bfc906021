"""Creates virtual hosts as network namespaces on one switch, and cuts links between them.

Links are cut with packet filters.

    switch namespace: bridge -- port1 port2 ...
    host namespace i: eth0, 10.99.0.i

Each host drops packets in its own filter, so every fault is one-way, as in the simulator.
Nothing here is connected to the machine's own network. Needs root, `ip` and `nft`.
"""

import contextlib
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path

from peerdisco_sim.real.shell import ToolFailed, call

SUBNET = "10.99.0"
HOSTS_MAX = 250
PREFIX = "pdsim"
_BRIDGE = "bridge"
_INTERFACE = "eth0"
_TABLE = "inet faults"
_DIRECTORY = Path("/run/netns")
_GONE_S_MAX = 5.0
_RANDOM_RANGE = 10_000


class Host:
    """A network namespace with one interface on the switch."""

    def __init__(self, switch: str, run: str, number: int) -> None:
        self.namespace = f"{run}-{number}"
        self.address = f"{SUBNET}.{number}"
        self._switch = switch
        self._port = f"port{number}"
        self._blocked: Counter[str] = Counter()
        """The number of faults that block each address."""
        self._loss: dict[str, float] = {}

    def connect(self) -> None:
        """Create the namespace and connect it to the switch."""
        inside = ("ip", "-n", self.namespace)
        call("ip", "netns", "add", self.namespace)
        call(
            "ip", "link", "add", _INTERFACE, "netns", self.namespace,
            "type", "veth", "peer", "name", self._port, "netns", self._switch,
        )  # fmt: skip
        call("ip", "-n", self._switch, "link", "set", self._port, "master", _BRIDGE, "up")
        call(*inside, "addr", "add", f"{self.address}/24", "dev", _INTERFACE)
        call(*inside, "link", "set", _INTERFACE, "up")
        call(*inside, "link", "set", "lo", "up")

    def enter(self) -> list[str]:
        """Return the command prefix that runs a program in this host's namespace."""
        return ["nsenter", f"--net={_DIRECTORY / self.namespace}"]

    def block(self, sources: list[str]) -> None:
        """Drop all packets from these addresses."""
        self._blocked += Counter(sources)
        self._filter()

    def unblock(self, sources: list[str]) -> None:
        """Undo one call of `block` for these addresses."""
        self._blocked -= Counter(sources)
        self._filter()

    def lose(self, probability: float, source: str = "") -> None:
        """Drop incoming packets with this probability, from one address or from all."""
        self._loss.pop(source, None)
        if probability > 0:
            self._loss[source] = probability
        self._filter()

    def heal(self) -> None:
        """Accept all packets again."""
        self._blocked.clear()
        self._loss.clear()
        self._filter()
        self.plug()

    def unplug(self) -> None:
        call("ip", "-n", self._switch, "link", "set", self._port, "down")

    def plug(self) -> None:
        call("ip", "-n", self._switch, "link", "set", self._port, "up")

    def processes(self) -> list[int]:
        return [int(line) for line in call("ip", "netns", "pids", self.namespace).split()]

    def kill_all(self) -> None:
        """Kill every process on this host, and wait until none is left."""
        deadline = time.monotonic() + _GONE_S_MAX
        while pids := self.processes():
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            if time.monotonic() > deadline:
                raise ToolFailed(f"processes {pids} in {self.namespace} do not end")
            time.sleep(0.02)

    def _filter(self) -> None:
        """Replace the host's whole packet filter atomically."""
        rules = ["type filter hook input priority 0; policy accept;", "iif lo accept"]
        rules += [f"ip saddr {source} drop" for source in self._blocked]
        for source, probability in self._loss.items():
            origin = f"ip saddr {source} " if source else ""
            share = round(probability * _RANDOM_RANGE)
            chance = (
                f"numgen random mod {_RANDOM_RANGE} < {share} " if share < _RANDOM_RANGE else ""
            )
            rules.append(f"{origin}{chance}drop")
        lines = [
            f"table {_TABLE}",
            f"delete table {_TABLE}",
            f"table {_TABLE} {{",
            "chain arrival {",
            *rules,
            "}",
            "}",
        ]
        call(*self.enter(), "nft", "-f", "-", text="\n".join(lines) + "\n")


class Switch:
    """A virtual switch and its hosts. `close` removes all of them.

    Args:
        run: The prefix of the namespaces' names; unique to one run.
    """

    def __init__(self, run: str) -> None:
        self.run = run
        self._namespace = f"{run}-switch"
        self._hosts: list[Host] = []

    def open(self) -> None:
        """Create the switch. Raises ToolFailed, leaving nothing behind, if this machine cannot."""
        try:
            call("ip", "netns", "add", self._namespace)
            call("ip", "-n", self._namespace, "link", "add", _BRIDGE, "type", "bridge")
            call("ip", "-n", self._namespace, "link", "set", _BRIDGE, "up")
        except ToolFailed:
            self.close()
            raise

    def add(self) -> Host:
        number = len(self._hosts) + 1
        assert number <= HOSTS_MAX
        host = Host(self._namespace, self.run, number)
        self._hosts.append(host)
        host.connect()
        return host

    def close(self) -> None:
        """Kill the processes on the hosts, and remove the hosts. Idempotent."""
        hosts, self._hosts = self._hosts, []
        for host in hosts:
            if (_DIRECTORY / host.namespace).exists():
                host.kill_all()
        for name in (*(host.namespace for host in hosts), self._namespace):
            with contextlib.suppress(ToolFailed):  # the namespace may never have been created
                call("ip", "netns", "del", name)


def run_inside[T](host: Host | None, function: Callable[[], T]) -> T:
    """Call a function in a thread that is inside the host's network namespace.

    Threads that the function starts are in that namespace too. If `host` is None, the function is
    called directly.
    """
    if host is None:
        return function()
    outcome: Future[T] = Future()

    def body() -> None:
        try:
            with (_DIRECTORY / host.namespace).open("rb") as namespace:
                os.setns(namespace, os.CLONE_NEWNET)  # This moves only the calling thread.
            outcome.set_result(function())
        except BaseException as error:
            outcome.set_exception(error)

    thread = threading.Thread(target=body, name=f"in {host.namespace}", daemon=True)
    thread.start()
    thread.join()
    return outcome.result()


def sweep() -> list[str]:
    """Remove the namespaces that killed runs left behind, and return their names.

    A run's namespaces carry its process id, so those of live runs stay.
    """
    if not _DIRECTORY.is_dir():
        return []
    removed = []
    for entry in sorted(_DIRECTORY.glob(f"{PREFIX}*-*")):
        owner = entry.name.removeprefix(PREFIX).partition("-")[0]
        if not owner.isdecimal() or Path("/proc", owner).exists():
            continue
        host = Host("", entry.name.rpartition("-")[0], 0)
        host.namespace = entry.name
        host.kill_all()
        call("ip", "netns", "del", entry.name)
        removed.append(entry.name)
    return removed
