"""Measures DDFS on three real daemons on loopback, with one client and three replicas.

    make bench NAME=ddfs                                 everything, about fifteen minutes
    make bench NAME=ddfs ARGS="--only put,get --megabytes 10240 --repeat 1"
    make bench NAME=ddfs ARGS="--root /fast/disk"        choose where the daemons keep their data

A write is acknowledged once two replicas are synced. The parts are put, get, tls, append, tags,
placement, lookup, displaced, endurance (which needs root) and rebuild. Each measurement prints a
line, with the median if it was repeated. The last line of output is a JSON object, with null for
what was not measured.

The client and all daemons share this machine, so CPU times are more meaningful than wall times. A
busy machine inflates both. The benchmark therefore prints the load and the CPU time of a fixed
Python workload at its start and at its end.

In a virtual machine, the first use of a memory page costs CPU time (we have seen 2 seconds per
GiB). To exclude that cost, the page cache that the blob will need is filled and released first.
"""

import argparse
import json
import os
import platform
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from common_parts.process_tree import tree_cpu_s
from common_parts.reference import reference_s
from common_parts.trial import usually
from ddfs_parts import displaced
from ddfs_parts.appends import measure_appends, measure_tags
from ddfs_parts.common import Figures, connect, format_median, say, wait_until
from ddfs_parts.endurance import run_endurance
from ddfs_parts.lookups import Network
from ddfs_parts.processes import Growth
from ddfs_parts.rebuild import NODES as REBUILD_NODES
from ddfs_parts.rebuild import measure_rebuild

from peerdisco.client import Cluster
from peerdisco.demo.nodes import HOST, DaemonProcess, daemons
from peerdisco.host.free_ports import free_ports
from peerdisco.host.own_client import CLIENT_PATH
from peerdisco_dht.layout.movement import shares_of
from peerdisco_dht.layout.placement import Candidate, place

PARTS = (
    "put", "get", "tls", "append", "tags", "placement", "lookup", "displaced",
    "endurance", "rebuild",
)  # fmt: skip
KEYS = (
    "fsync_ms_p50",
    "acked",
    "lost",
    "doubled",
    "put_mb_s",
    "put_cpu_s_per_gib",
    "get_mb_s",
    "get_tls_mb_s",
    "get_cpu_s_per_gib",
    "get_tls_cpu_s_per_gib",
    "rss_growth_mb",
    "append_p50_ms",
    "append_hot_per_s",
    "append_many_per_s",
    "list_100k_s",
    "resolve_10k_ms",
    "fullest_over_mean",
    "lookup_true_pct",
    "lookup_p95_ms",
    "displaced_messages_share",
    "unlinearizable",
    "rebuild_mb_s",
    "rebuild_peers",
    "rebuild_of_disk_pct",
)
SUMMED = ("acked", "lost", "doubled")
LARGEST = ("rss_growth_mb",)
MIB = 1 << 20
GIB = 1 << 30
REPLICAS = 3
READ_BYTES = 1 << 20
LOOKUP_NODES = 1000
LOOKUPS = 150
DISPLACED_NODES = usually(200, trial=12)
REBUILD_BLOB_BYTES = 16 << 20


def measure_fsync(root: Path) -> Figures:
    """Measure the median time to sync 4 KiB to the disk that holds `root`."""
    times = []
    with (root / "probe").open("wb", buffering=0) as file:
        for _ in range(60):
            file.write(bytes(4096))
            began = time.perf_counter()
            os.fsync(file.fileno())
            times.append(1000 * (time.perf_counter() - began))
    say(f"fsync of 4 KiB: p50 {statistics.median(times):.2f} ms")
    return {"fsync_ms_p50": statistics.median(times)}


def warm_page_cache(path: Path, size: int) -> None:
    """Fill `size` bytes of page cache, up to half the memory, and release them again.

    In a virtual machine, the first use of a memory page costs CPU time that would distort the
    figures.
    """
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    with path.open("wb") as file:
        for _ in range(min(size, memory // 2) // MIB):
            file.write(bytes(MIB))
    path.unlink()


def write_random_file(path: Path, size: int) -> Path:
    """Write a file of random bytes, since zeros or repeated blocks would be too easy to store."""
    rng = random.Random(size)
    with path.open("wb") as file:
        for _ in range(size // MIB):
            file.write(rng.randbytes(MIB))
    return path


def change_content(path: Path) -> None:
    """Overwrite the start of a file with random bytes, so that no node already stores it."""
    with path.open("r+b") as file:
        file.write(os.urandom(READ_BYTES))


def is_settled(cluster: Cluster, blobs: int) -> bool:
    """Return True if no data is moving, and each node stores at least `blobs` blobs."""
    layout = cluster.layout()
    return not layout.moving and all(node.blobs >= blobs for node in layout.nodes)


def measure_put(
    nodes: list[DaemonProcess], cluster: Cluster, source: Path, repeat: int
) -> tuple[str, Figures]:
    """Measure the speed and the cost of uploading new blobs.

    Returns the ID of the last blob, and the measurements.
    """
    size = source.stat().st_size
    pids = [*(node.pid for node in nodes), os.getpid()]
    rates = []
    costs = []
    growth_mb = 0.0
    for _ in range(repeat):
        change_content(source)
        before_blobs = max(0, min(node.blobs for node in cluster.layout().nodes))
        growth = Growth(pids)
        cpu = tree_cpu_s(os.getpid())
        began = time.perf_counter()
        blob = cluster.put_blob(lambda: source.open("rb"), replicas=REPLICAS)
        seconds = time.perf_counter() - began
        wait_until(lambda: is_settled(cluster, before_blobs + 1), "every replica")  # noqa: B023 - called at once
        cpu = tree_cpu_s(os.getpid()) - cpu
        rates.append(size / 1e6 / seconds)
        costs.append(cpu / (size / GIB) / REPLICAS)
        growth_mb = max(growth_mb, growth.largest_mb())
    say(f"put {size / MIB:.0f} MiB: {format_median(rates)} MB/s until two copies were synced, "
        f"{format_median(costs, 2)} CPU s per GiB and copy, in all processes; "
        f"memory growth {growth_mb:.0f} MB")  # fmt: skip
    return blob.id, {
        "put_mb_s": statistics.median(rates),
        "put_cpu_s_per_gib": statistics.median(costs),
        "rss_growth_mb": growth_mb,
    }


def measure_get(
    nodes: list[DaemonProcess], cluster: Cluster, blob: str, kind: str, repeat: int
) -> Figures:
    """Time downloads of a blob, from whichever node the client currently prefers."""
    rates = []
    costs = []
    growth_mb = 0.0
    buffer = memoryview(bytearray(READ_BYTES))
    pids = [*(node.pid for node in nodes), os.getpid()]
    for _ in range(repeat):
        growth = Growth(pids)
        cpu = tree_cpu_s(os.getpid())
        began = time.perf_counter()
        size = 0
        with cluster.open_blob(blob) as file:
            while count := file.raw.readinto(buffer):
                size += count
        seconds = time.perf_counter() - began
        cpu = tree_cpu_s(os.getpid()) - cpu
        rates.append(size / 1e6 / seconds)
        costs.append(cpu / (size / GIB))
        growth_mb = max(growth_mb, growth.largest_mb())
    say(f"{kind}: {format_median(rates)} MB/s, {format_median(costs, 2)} CPU s per GiB, "
        f"in all processes; memory growth {growth_mb:.0f} MB")  # fmt: skip
    return {
        f"{kind}_mb_s": statistics.median(rates),
        f"{kind}_cpu_s_per_gib": statistics.median(costs),
        "rss_growth_mb": growth_mb,
    }


@contextmanager
def start_tls_node(root: Path) -> Iterator[tuple[DaemonProcess, Cluster]]:
    """Start a separate node that serves clients with TLS, and yield it with a client.

    The node listens on all addresses, which makes it use TLS.
    """
    peer, port = free_ports(HOST, 2)
    options = ("--advertise", f"{HOST}:{peer}", "--http", f"0.0.0.0:{port}")
    node = DaemonProcess(root, "tls", options)
    node.start()
    try:
        client_file = node.root / CLIENT_PATH
        wait_until(
            lambda: client_file.exists() and client_file.read_text().endswith("\n"),
            "a client string",
        )
        yield node, connect(client_file.read_text().strip())
    finally:
        node.stop()


def measure_placement() -> Figures:
    """Measure how evenly replicas are placed on clusters of 10, 50 and 200 nodes."""
    worst = 0.0
    for count in (10, 50, 200):
        nodes = [Candidate(f"{number:032}", "", 1) for number in range(count)]
        shares = shares_of(place(nodes, REPLICAS))
        worst = max(worst, max(shares.values()) / (sum(shares.values()) / count))
    say(f"placement on 10, 50 and 200 nodes: the fullest has {worst:.3f} times the mean")
    return {"fullest_over_mean": worst}


def measure_lookups() -> Figures:
    """Measure the accuracy and the duration of simulated lookups with 30 % dead nodes."""
    share, p95_s = Network(LOOKUP_NODES, 7).measure(0.3, LOOKUPS)
    say(f"lookups, {LOOKUP_NODES} nodes, 30 % dead: {share:.1f} % right, p95 {1000 * p95_s:.0f} ms")
    return {"lookup_true_pct": share, "lookup_p95_ms": 1000 * p95_s}


def measure_displaced_reads() -> Figures:
    """Count the messages needed to read blobs that are not on their usual nodes.

    This uses a simulated cluster, and compares a Kademlia lookup with asking all nodes.
    """
    shares = []
    for cause, costs in displaced.measure(DISPLACED_NODES).items():
        say(f"{costs.blobs} blobs displaced ({cause}), {DISPLACED_NODES} nodes: "
            f"{costs.with_lookup} messages per read, "
            f"or {costs.asking_all} when asking all nodes")  # fmt: skip
        shares.append(costs.with_lookup / costs.asking_all)
    return {"displaced_messages_share": max(shares)}


def measure_endurance(appends: int, seed: int) -> Figures:
    """Run the endurance test, which appends during partitions, crashes and layout changes."""
    outcome = run_endurance(appends, seed, say)
    if outcome is None:
        return {}
    faults = ", ".join(f"{count} {kind}" for kind, count in sorted(outcome.faults.items()))
    say(f"endurance: {outcome.acked} appends acknowledged in {outcome.seconds:.0f} s, "
        f"{outcome.unknown} unanswered, {outcome.reads} reads; {faults}; {outcome.epochs} epochs; "
        f"{outcome.lost} lost, {outcome.doubled} doubled, "
        f"{len(outcome.wrong)} histories of {outcome.tags} not linearizable")  # fmt: skip
    for reason in outcome.wrong:
        say(f"  {reason}")
    return {
        "acked": outcome.acked,
        "lost": outcome.lost,
        "doubled": outcome.doubled,
        "unlinearizable": len(outcome.wrong),
    }


def measure_loss(root: Path, megabytes: int) -> Figures:
    """Kill one of ten nodes, and measure how fast its replicas are rebuilt."""
    with daemons(root, REBUILD_NODES) as nodes:
        count = megabytes * MIB // REBUILD_BLOB_BYTES
        rebuilt = measure_rebuild(nodes, connect, count, REBUILD_BLOB_BYTES, say)
    return {
        "rebuild_mb_s": rebuilt.mb_s,
        "rebuild_peers": rebuilt.peers,
        "rebuild_of_disk_pct": 100 * rebuilt.mb_s / rebuilt.disk_mb_s,
    }


def merge(figures: Figures, new_figures: Figures) -> None:
    """Merge the measurements in `new_figures` into `figures`.

    If both contain the same figure, counts are added, and memory growth takes the larger value.
    """
    for key, value in new_figures.items():
        previous = figures.get(key)
        if previous is not None and value is not None and key in (*SUMMED, *LARGEST):
            figures[key] = previous + value if key in SUMMED else max(previous, value)
        else:
            figures[key] = value


def measure_on_daemons(root: Path, parts: list[str], options: argparse.Namespace) -> Figures:
    """Start three daemons, and run the selected benchmark parts that need real daemons."""
    figures: Figures = {}
    repeat = options.repeat
    size = options.megabytes * MIB
    source = write_random_file(root / "source", size) if "put" in parts else None
    warm_page_cache(root / "unused", (REPLICAS + 2) * size if source else 0)
    with daemons(root, 3) as nodes:
        cluster = connect(nodes[0].http)
        wait_until(
            lambda: len(cluster.layout().nodes) == 3 and is_settled(cluster, 0),
            "the storage layout",
        )
        if source is not None:
            blob, put_figures = measure_put(nodes, cluster, source, repeat)
            merge(figures, put_figures)
            if "get" in parts:
                merge(figures, measure_get(nodes, cluster, blob, "get", repeat))
        if "append" in parts:
            merge(figures, measure_appends(nodes, options.seconds, repeat))
        if "tags" in parts:
            merge(figures, measure_tags(nodes, options.tags, repeat))
        if "tls" in parts and source is not None:
            with start_tls_node(root) as (node, client):
                stored = client.put_blob(lambda: source.open("rb"))
                merge(figures, measure_get([node], client, stored.id, "get_tls", repeat))
    return figures


def measure(parts: list[str], options: argparse.Namespace) -> Figures:
    """Run the selected parts one after another, and return all figures."""
    figures: Figures = dict.fromkeys(KEYS)
    if "placement" in parts:
        merge(figures, measure_placement())
    if "lookup" in parts:
        merge(figures, measure_lookups())
    if "displaced" in parts:
        merge(figures, measure_displaced_reads())
    if any(part in parts for part in ("put", "get", "tls", "append", "tags")):
        if "get" in parts or "tls" in parts:
            parts.append("put")
        with tempfile.TemporaryDirectory(dir=options.root) as directory:
            merge(figures, measure_fsync(Path(directory)))
            merge(figures, measure_on_daemons(Path(directory), parts, options))
    if "endurance" in parts:
        merge(figures, measure_endurance(options.appends, options.seed))
    if "rebuild" in parts:
        with tempfile.TemporaryDirectory(dir=options.root) as directory:
            merge(figures, measure_loss(Path(directory), options.rebuild_megabytes))
    return figures


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--only", default=",".join(PARTS), help="comma-separated parts")
    parser.add_argument("--repeat", type=int, default=3, help="repetitions of each measurement")
    parser.add_argument("--megabytes", type=int, default=1024, help="size of the blob")
    parser.add_argument(
        "--seconds", type=float, default=10.0, help="duration of each append measurement"
    )
    parser.add_argument("--tags", type=int, default=100_000, help="tags to create and list")
    parser.add_argument(
        "--appends", type=int, default=50_000, help="appends that `endurance` must complete"
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="random seed for the faults of `endurance`"
    )
    parser.add_argument(
        "--rebuild-megabytes",
        type=int,
        default=4800,
        help="data that `rebuild` stores on ten nodes",
    )
    parser.add_argument("--root", type=Path, help="where the daemons keep their data")
    options = parser.parse_args()
    parts = options.only.split(",")
    unknown = [part for part in parts if part not in PARTS]
    if unknown:
        sys.exit(f"unknown part: {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    cores = os.cpu_count()
    version = platform.python_version()
    before = reference_s()
    say(f"load {os.getloadavg()[0]:.1f} on {cores} cores, Python {version}, reference {before} s")
    figures = measure(parts, options)
    after = reference_s()
    say(f"load {os.getloadavg()[0]:.1f}, reference {after} s")
    rounded: dict[str, Any] = {
        key: None if value is None else round(value, 3) for key, value in figures.items()
    }
    rounded["reference_s"] = [before, after]
    print(json.dumps(rounded))


if __name__ == "__main__":
    main()
