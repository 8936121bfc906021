"""Measures concurrent appends to tags, listing many tags, and reading one large tag."""

import os
import statistics
import threading
import time
from collections.abc import Callable

from common_parts.trial import usually
from ddfs_parts.common import Figures, connect, format_median, say
from ddfs_parts.processes import cpu_s

from peerdisco.client import Cluster
from peerdisco.demo.nodes import DaemonProcess
from peerdisco.errors import PeerdiscoError

HOT_THREADS = usually(32, trial=3)
MANY_THREADS = usually(128, trial=3)

type Append = Callable[[Cluster, int, int], None]
"""A function that appends once, given a client, a thread number and a sequence number."""
type ClusterOf = Callable[[int], Cluster]
"""A function that returns the client for the thread with the given number."""


def append_concurrently(
    cluster_of: ClusterOf, threads: int, seconds: float, limit: int, append: Append
) -> tuple[list[tuple[int, int]], float]:
    """Append from many threads, for `seconds` or until `limit` appends are acknowledged.

    Return the thread and sequence numbers of the acknowledged appends, and the elapsed time.
    """
    acked: list[tuple[int, int]] = []
    deadline = time.perf_counter() + seconds

    def work(thread: int) -> None:
        cluster = cluster_of(thread)
        number = 0
        while time.perf_counter() < deadline and len(acked) < limit:
            try:
                append(cluster, thread, number)
            except PeerdiscoError as error:
                say(f"not acknowledged: {error}")
            else:
                acked.append((thread, number))
            number += 1

    began = time.perf_counter()
    workers = [threading.Thread(target=work, args=(thread,)) for thread in range(threads)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    return acked, time.perf_counter() - began


def spread_clients(nodes: list[DaemonProcess]) -> ClusterOf:
    """Return a function that creates each thread's client, spreading them evenly over the nodes."""
    return lambda number: connect(nodes[number % len(nodes)].http)


def read_cpu_s(nodes: list[DaemonProcess]) -> tuple[float, float]:
    """Return the CPU seconds used so far by the daemons, and by this client process."""
    return cpu_s([node.pid for node in nodes]), cpu_s([os.getpid()])


def format_cpu_per_operation(
    before: tuple[float, float], nodes: list[DaemonProcess], count: int
) -> str:
    """Format the CPU time per operation, for the daemons and for this client.

    `before` is the CPU time that both had used before the `count` operations.
    """
    daemons_ms, client_ms = (
        1000 * (now - earlier) / max(1, count)
        for now, earlier in zip(read_cpu_s(nodes), before, strict=True)
    )
    return f"CPU ms per append: {daemons_ms:.2f} in the daemons, {client_ms:.2f} in the client"


def measure_appends(nodes: list[DaemonProcess], seconds: float, repeat: int) -> Figures:
    """Measure sequential appends, concurrent appends to one tag, and appends during a restart."""
    cluster = connect(nodes[0].http)
    times = []
    for number in range(usually(200, trial=4)):
        began = time.perf_counter()
        cluster.append(f"bench:calm:{number % 4}", [[f"raw://{number}"]], brief=True)
        times.append(1000 * (time.perf_counter() - began))
    say(f"append, one at a time: p50 {statistics.median(times):.1f} ms")

    acked: dict[str, list[tuple[int, int]]] = {}
    rates = []
    cpu = read_cpu_s(nodes)
    for turn in range(repeat):
        name = f"bench:hot:{turn}"
        acked[name], took = append_concurrently(
            spread_clients(nodes), HOT_THREADS, seconds, 10**9, append_to(name)
        )
        rates.append(len(acked[name]) / took)
    say(f"append, {HOT_THREADS} clients on one tag: {format_median(rates)}/s, "
        f"{format_cpu_per_operation(cpu, nodes, sum(map(len, acked.values())))}")  # fmt: skip

    killer = threading.Thread(target=kill_and_restart, args=(nodes[2], seconds / 3))
    killer.start()
    name = "bench:storm"
    acked[name], took = append_concurrently(
        spread_clients(nodes), HOT_THREADS, seconds, 10**9, append_to(name)
    )
    killer.join()
    nodes[2].wait_ready(members=3)
    say(f"with a node killed and started again: {len(acked[name]) / took:.0f}/s")
    figures: Figures = {"append_p50_ms": statistics.median(times)}
    figures["append_hot_per_s"] = statistics.median(rates)
    figures.update(check_appends(cluster, acked))
    return figures


def append_to(name: str) -> Append:
    """Return a function that appends a unique entry to the tag `name` on each call."""

    def append(cluster: Cluster, thread: int, number: int) -> None:
        cluster.append(name, [[f"raw://{thread}/{number}"]], brief=True)

    return append


def check_appends(cluster: Cluster, acked: dict[str, list[tuple[int, int]]]) -> Figures:
    """Count the acknowledged appends that are missing from their tags or stored twice."""
    lost = doubled = 0
    for tag, sent in acked.items():
        stored = [urls[0] for urls in cluster.tag(tag).urls]
        distinct = dict.fromkeys(stored)
        lost += sum(f"raw://{thread}/{number}" not in distinct for thread, number in sent)
        doubled += len(stored) - len(distinct)
    total = sum(map(len, acked.values()))
    say(f"{total} acknowledged, {lost} lost, {doubled} doubled")
    return {"acked": total, "lost": lost, "doubled": doubled}


def kill_and_restart(node: DaemonProcess, pause_s: float) -> None:
    time.sleep(pause_s)
    node.kill()
    time.sleep(pause_s)
    node.start()


def measure_tags(nodes: list[DaemonProcess], count: int, repeat: int) -> Figures:
    """Measure creating many small tags, listing them, and reading a tag of 10,000 entries."""
    rates = []
    for turn in range(repeat):

        def append_to_new_tag(cluster: Cluster, thread: int, number: int) -> None:
            name = f"many:{turn}:{thread:03}:{number:06}"  # noqa: B023 - called within the turn
            cluster.append(name, [["raw://x"]], brief=True)

        cpu = read_cpu_s(nodes)
        acked, took = append_concurrently(
            spread_clients(nodes), MANY_THREADS, 900.0, count // repeat, append_to_new_tag
        )
        rates.append(len(acked) / took)
        say(f"append over many tags: {rates[-1]:.0f}/s ({len(acked)} new tags in {took:.0f} s), "
            f"{format_cpu_per_operation(cpu, nodes, len(acked))}")  # fmt: skip
    cluster = connect(nodes[0].http)
    began = time.perf_counter()
    names = 0
    after = ""
    while True:
        page = cluster.tags(prefix="many:", after=after, limit=10_000)
        names += len(page.names)
        if not (after := page.next):
            break
    seconds = time.perf_counter() - began
    say(f"listing {names} tags: {seconds:.2f} s")
    scaled = seconds * 100_000 / max(1, names)
    blobs = [[f"raw://{number:064x}"] for number in range(usually(10_000, trial=10))]
    cluster.replace("bench:large", blobs)
    times = []
    for _ in range(7):
        began = time.perf_counter()
        assert len(cluster.tag("bench:large").urls) == len(blobs)
        times.append(1000 * (time.perf_counter() - began))
    say(f"resolving a tag of 10,000 entries: {statistics.median(times):.0f} ms")
    return {
        "append_many_per_s": statistics.median(rates),
        "list_100k_s": scaled,
        "resolve_10k_ms": statistics.median(times),
    }
