"""Measures Raft's throughput, latency, failover and idle cost, in three processes on loopback.

    make bench NAME=raft
    make bench NAME=raft ARGS="--rounds 1 --peers= --no-planted"    a quick run

Each node runs `Groups` on peerdisco's real links, datagrams and store. It uses mutual TLS, and
syncs to disk before every acknowledgement. The first run installs PySyncObj, which takes turns with
peerdisco, both unchanged and patched to sync.

The figures are medians over the rounds. The last line of output is a JSON object, in which
PySyncObj's figures are null if it did not run. The nodes' code is in `raft_parts/`.
"""

import argparse
import itertools
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from common_parts import peers
from common_parts.options import add_list_option
from common_parts.trial import usually
from raft_parts.children import Answer, Child, ask_all

HERE = Path(__file__).parent
ROOT = HERE.parent
PACKAGES = (".", "common", "gossip", "election")
NODES = 3
GROUPS = usually(100, trial=3)
IDLE_GROUPS = usually(1000, trial=3)
SETTLE_S = 1.0
FAILOVER_TIMEOUT_S = 20.0


class Cluster:
    """A Raft cluster of three peerdisco nodes, each in its own process."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._common: Answer = {
            "keys": [os.urandom(32).hex() for _ in range(NODES)],
            "secret": os.urandom(32).hex(),
            "ports": find_free_ports(NODES),
        }
        self._starts = [0] * NODES
        self.nodes = [self._start(number) for number in range(NODES)]
        for node in self.nodes:
            node.answer()

    def form(self, names: list[str], leader: int) -> None:
        """Create Raft groups on all nodes, and have the node with the number `leader` lead them."""
        followers = [node for number, node in enumerate(self.nodes) if number != leader]
        ask_all(followers, "form", names=names, leader=leader)
        self.nodes[leader].ask("form", names=names, leader=leader)

    def form_spread(self, prefix: str, count: int) -> None:
        """Create `count` Raft groups, with their leaders spread evenly over the nodes."""
        for leader in range(NODES):
            self.form([f"{prefix}{number}" for number in range(leader, count, NODES)], leader)

    def restart(self, number: int) -> None:
        self.nodes[number] = self._start(number)
        self.nodes[number].answer()

    def settle(self, prefix: str, groups: int) -> int:
        """Wait until every group has a leader and all nodes have committed their logs.

        Return the number of the node that leads the most groups.
        """
        deadline = time.monotonic() + FAILOVER_TIMEOUT_S
        while time.monotonic() < deadline:
            views = ask_all(self.nodes, "leads", prefix=prefix)
            leads = [view["leads"] for view in views]
            if sum(leads) == groups and all(view["current"] == groups for view in views):
                return leads.index(max(leads))
            time.sleep(0.05)
        raise SystemExit(f"the groups did not settle: {views}")

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()

    def _start(self, number: int) -> Child:
        home = self._directory / str(number)
        home.mkdir(exist_ok=True)
        self._starts[number] += 1
        settings = self._common | {
            "number": number,
            "directory": str(home),
            "generation": self._starts[number],
        }
        paths = os.pathsep.join(str(ROOT / package) for package in PACKAGES)
        log = self._directory / f"{number}.log"
        inherited = os.environ.get("PYTHONPATH", "")
        return Child(
            [sys.executable, HERE / "raft_parts" / "peerdisco_node.py"],
            settings,
            log,
            {"PYTHONPATH": os.pathsep.join(filter(None, (paths, inherited)))},
        )


@contextmanager
def start_cluster(root: Path) -> Iterator[Cluster]:
    directory = Path(tempfile.mkdtemp(dir=root))
    running = Cluster(directory)
    try:
        yield running
    finally:
        running.stop()
        shutil.rmtree(directory)


def measure_one_group(root: Path, seconds: float) -> dict[str, float]:
    """Measure one Raft group with one proposal at a time, and then with 256 outstanding.

    Bare store commits are timed between the single proposals, for comparison.
    """
    with start_cluster(root) as ours:
        ours.form(["one"], 0)
        ours.settle("one", 1)
        leader = ours.nodes[0]
        syncs = leader.ask("syncs", count=100)["latencies_ms"]
        single: list[float] = []
        commit: list[float] = []
        for _ in range(3):
            commit.append(leader.ask("commits", seconds=seconds / 6)["latencies_ms"]["p50"])
            answer = leader.ask("load", prefix="one", window=1, seconds=seconds / 3)
            single.append(answer["latencies_ms"]["p50"])
        load = leader.ask("load", prefix="one", window=256, seconds=seconds)
        return {
            "fdatasync_ms": syncs["p50"],
            "commit_ms": statistics.median(commit),
            "fsync_ms_p50": statistics.median(single),
            "one_at_a_time_over_commit_ms": statistics.median(single) - statistics.median(commit),
            "fsync_ops_w256": compute_rate(load),
            "w256_ms_p50": load["latencies_ms"]["p50"],
            "w256_ms_p99": load["latencies_ms"]["p99"],
            "leader_cpu_us_per_op": 1e6 * load["cpu_s"] / load["operations"],
        }


def measure_many_groups(root: Path, seconds: float) -> dict[str, float]:
    """Measure 100 groups with evenly spread leaders, and 256 outstanding proposals in each."""
    with start_cluster(root) as ours:
        ours.form_spread("many", GROUPS)
        ours.settle("many", GROUPS)
        answers = ask_all(ours.nodes, "load", prefix="many", window=256, seconds=seconds)
        ours.settle("many", GROUPS)
        terms = ours.nodes[0].ask("leads", prefix="many")["terms"]
        return {
            "fsync_ops_100_groups": sum(compute_rate(answer) for answer in answers),
            "elections_100_groups": terms - GROUPS,
        }


def measure_failover(root: Path, kills: int) -> dict[str, float]:
    """Measure the time from killing the leader until a survivor commits its first entry."""
    took: list[float] = []
    with start_cluster(root) as ours:
        ours.form(["failover"], 0)
        for _ in range(kills):
            leader = ours.settle("failover", 1)
            ours.nodes[leader].ask("warm", name="failover")
            time.sleep(SETTLE_S)
            survivors = [node for number, node in enumerate(ours.nodes) if number != leader]
            for node in survivors:
                node.tell("await_leadership", name="failover", timeout=FAILOVER_TIMEOUT_S)
            killed_at = ours.nodes[leader].kill()
            took.append(wait_for_first_commit(survivors) - killed_at)
            ours.restart(leader)
    took_ms = sorted(1e3 * duration_s for duration_s in took)
    return {
        "failover_ms_p50": statistics.median(took_ms),
        "failover_ms_p90": took_ms[min(len(took_ms) - 1, len(took_ms) * 9 // 10)],
        "failover_ms_max": took_ms[-1],
    }


def wait_for_first_commit(survivors: list[Child]) -> float:
    """Wait until a surviving node commits an entry as the new leader, and return that time.

    The other survivor is then told to stop waiting for leadership.
    """
    for node in itertools.cycle(survivors):
        answer = node.poll(0.005)
        if answer is None:
            continue
        if answer["committed_at"] is None:
            raise SystemExit("no node became the leader after the kill")
        for other in survivors:
            if other is not node:
                # The node responds twice: to this request, and to `await_leadership`.
                other.tell("stand_down")
                other.answer()
                other.answer()
        return float(answer["committed_at"])
    raise AssertionError


def measure_idle(root: Path, seconds: float) -> dict[str, float]:
    """Measure the CPU time and the memory that 1,000 idle groups of three nodes use."""
    with start_cluster(root) as ours:
        before = ask_all(ours.nodes, "usage")
        began = time.monotonic()
        ours.form_spread("idle", IDLE_GROUPS)
        ours.settle("idle", IDLE_GROUPS)
        formed = time.monotonic() - began
        time.sleep(2.0)
        started = time.monotonic()
        first = ask_all(ours.nodes, "usage")
        time.sleep(seconds)
        last = ask_all(ours.nodes, "usage")
        took = time.monotonic() - started
        elections = ours.nodes[0].ask("leads", prefix="idle")["terms"] - IDLE_GROUPS
    cpu = [
        100 * (later["cpu_s"] - earlier["cpu_s"]) / took
        for earlier, later in zip(first, last, strict=True)
    ]
    grown = [
        later["rss_mb"] - earlier["rss_mb"] for earlier, later in zip(before, last, strict=True)
    ]
    return {
        "idle_1000_cpu_pct": max(cpu),
        "idle_1000_mb": max(grown),
        "idle_1000_formed_s": formed,
        "idle_1000_elections": elections,
    }


def measure_pysyncobj(root: Path, seconds: float, *, synced: bool) -> float:
    """Measure PySyncObj's throughput in proposals per second, with 256 proposals in flight."""
    directory = Path(tempfile.mkdtemp(dir=root))
    addresses = [f"127.0.0.1:{port}" for port in find_free_ports(NODES)]
    nodes = []
    for number in range(NODES):
        home = directory / str(number)
        home.mkdir()
        settings = {
            "number": number,
            "addresses": addresses,
            "directory": str(home),
            "synced": synced,
        }
        program = HERE / "raft_parts" / "pysyncobj_node.py"
        log = directory / f"{number}.log"
        nodes.append(Child([peers.python("pysyncobj"), program], settings, log, {}))
    try:
        for node in nodes:
            node.answer()
        deadline = time.monotonic() + FAILOVER_TIMEOUT_S
        leading: list[Child] = []
        while not leading:
            if time.monotonic() > deadline:
                raise SystemExit("PySyncObj elected no leader")
            time.sleep(0.1)
            leading = [node for node in nodes if node.ask("leads")["leads"]]
        time.sleep(SETTLE_S)
        return compute_rate(leading[0].ask("load", window=256, seconds=seconds))
    finally:
        for node in nodes:
            node.kill()
        shutil.rmtree(directory)


def count_planted_bugs() -> dict[str, int]:
    """Count the bugs that the Raft tests plant deliberately, and how many of them are caught."""
    tests = ROOT / "tests" / "election" / "test_planted_bugs.py"
    command = [sys.executable, "-m", "pytest", "-q", "--no-header", "-p", "no:cacheprovider", tests]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    killed = sum(map(int, re.findall(r"(\d+) passed", output)))
    missed = sum(map(int, re.findall(r"(\d+) failed", output)))
    return {"planted": killed + missed, "planted_killed": killed}


def compute_rate(answer: Answer) -> float:
    return float(answer["operations"] / answer["seconds"])


def find_free_ports(count: int) -> list[int]:
    """Return `count` ports that are currently free for both TCP and UDP."""
    ports: list[int] = []
    while len(ports) < count:
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", 0))
            port = tcp.getsockname()[1]
            try:
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
            ports.append(port)
    return ports


def compute_medians(rounds: list[dict[str, float]]) -> dict[str, float]:
    return {key: statistics.median(figures[key] for figures in rounds) for key in rounds[0]}


def compare(root: Path, rounds: int, seconds: float, *, has_peer: bool) -> dict[str, Any]:
    """Measure peerdisco and PySyncObj alternately, and return the medians over the rounds."""
    ours: list[dict[str, float]] = []
    unsynced: list[float] = []
    synced: list[float] = []
    for number in range(1, rounds + 1):
        figures = measure_one_group(root, seconds)
        if has_peer:
            unsynced.append(measure_pysyncobj(root, seconds, synced=False))
            synced.append(measure_pysyncobj(root, seconds, synced=True))
            figures["pysyncobj_unsynced_w256"] = unsynced[-1]
            figures["pysyncobj_synced_w256"] = synced[-1]
        figures |= measure_many_groups(root, seconds)
        ours.append(figures)
        print(f"round {number}: {round_figures(figures)}", flush=True)
    result: dict[str, Any] = {"pysyncobj_unsynced_w256": None, "pysyncobj_synced_w256": None}
    return result | compute_medians(ours)


def round_figures(figures: dict[str, Any]) -> dict[str, Any]:
    return {
        key: round(value, 2) if isinstance(value, float) else value
        for key, value in figures.items()
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of the throughput runs")
    parser.add_argument(
        "--seconds", type=float, default=3.0, help="duration of each throughput run"
    )
    parser.add_argument("--kills", type=int, default=20, help="failovers to measure; 0 skips them")
    parser.add_argument(
        "--idle", type=float, default=15.0, help="seconds to measure idle groups; 0 skips them"
    )
    parser.add_argument(
        "--planted",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="also run the tests that plant bugs in Raft",
    )
    add_list_option(parser, "--peers", ["pysyncobj"], "the systems to compare with")
    arguments = parser.parse_args()
    has_peer = bool(peers.available(arguments.peers))
    with tempfile.TemporaryDirectory(prefix="raft-bench-") as name:
        root = Path(name)
        figures = compare(root, arguments.rounds, arguments.seconds, has_peer=has_peer)
        if arguments.kills:
            took = measure_failover(root, arguments.kills)
            figures |= took
            print(f"fail-over: {round_figures(took)}", flush=True)
        if arguments.idle:
            figures |= measure_idle(root, arguments.idle)
    if arguments.planted:
        figures |= count_planted_bugs()
    print(json.dumps(round_figures(figures)))


if __name__ == "__main__":
    main()
