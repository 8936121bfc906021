"""Checks whether a node's memory, disk or CPU usage grows with the number of jobs it has run.

    make bench NAME=soak                      20,000 small jobs, maps and queries
    make bench NAME=soak ARGS="--jobs 2000"   a shorter run, which ends before the caches are full

The three nodes keep only the newest jobs, and their timers are set to seconds instead of days. The
growth per job is the slope of a line that is fitted to the second half of the run. Afterwards, a
thousand jobs are purged at once. The CPU time covers the daemons and all processes that they start.
The last line of output is a JSON object.
"""

import argparse
import json
import re
import sqlite3
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import descendants, tree_cpu_s
from common_parts.reference import print_machine, reference_s
from common_parts.trial import usually

import peerdisco
from peerdisco.cli.job_lists import find_jobs
from peerdisco.client import Job, result_iterator
from peerdisco.client.cluster import Cluster
from peerdisco.demo.nodes import DaemonProcess
from peerdisco_common.urls import INPUT_TAG

SETTINGS = {
    "retention.sweep_interval_s": 5,
    "retention.grace_s": 5,
    "storage.tombstone_s": 15,
    "storage.collection_interval_s": 30,
    "storage.lease_s": 15,
    "storage.trash_s": 5,
    "storage.quarantine_s": 5,
    "storage.released_s": 5,
}
KEPT_JOBS = 100
SAMPLES = 100
SECTIONS = 10
"""The run is split into this many parts. The first (after a warm-up) is compared with the last."""
CLIENTS = 6
MAP_EVERY = 10
QUERY_EVERY = 100


class Sample(NamedTuple):
    """The nodes' resource usage after a number of jobs. Memory and disk have one value per node."""

    jobs: int
    cpu_s: float
    reference_s: float
    memory_bytes: list[int]
    disk_bytes: list[int]


def run_small_job(peers: str, number: int) -> None:
    job = Job("soak", peer=peers).run(
        input=[f"raw://one two {number}"],
        map=lambda line, params: [(word, 1) for word in line.split()],
    )
    assert (str(number), 1) in list(result_iterator(job.wait(show=False)))


def run_small_map(peers: str, number: int) -> None:
    assert list(peerdisco.map(abs, [-number, 1], peer=peers, show=False)) == [number, 1]


def run_small_query(peers: str, number: int) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "rows.csv")
        path.write_text(f"n\n{number}\n0\n")
        rows = peerdisco.read(str(path), peer=peers).filter("n > 0").collect(show=False)
    assert len(list(rows)) == 1


def run_mixed(peers: str, number: int) -> None:
    """Run a small job, or occasionally a map or a query, depending on `number`."""
    if number % QUERY_EVERY == 1:
        run_small_query(peers, number)
    elif number % MAP_EVERY == 0:
        run_small_map(peers, number)
    else:
        run_small_job(peers, number)


def run(work: Callable[[str, int], None], nodes: Sequence[DaemonProcess], numbers: range) -> None:
    """Run one job for each of `numbers`, submitting the jobs to the nodes in rotation."""
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(lambda number: work(nodes[number % len(nodes)].http, number), numbers))


def cpu_s(nodes: Sequence[DaemonProcess]) -> float:
    return sum(tree_cpu_s(node.pid) for node in nodes)


def read_memory_bytes(process: int) -> int:
    with suppress(OSError):
        if match := re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{process}/status").read_text()):
            return 1024 * int(match[1])
    return 0


def read_disk_bytes(root: Path) -> int:
    """Return the total size of a node's files.

    A SQLite store counts by its pages. Its write-ahead log is ignored, since it is a bounded
    buffer.
    """
    total = 0
    for path in root.rglob("*"):
        with suppress(OSError):
            if path.with_name(f"{path.name}-wal").exists():
                with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as store:
                    query = "SELECT * FROM pragma_page_count, pragma_page_size"
                    [(pages, page_bytes)] = store.execute(query).fetchall()
                total += pages * page_bytes
            elif not path.name.endswith(("-wal", "-shm")):
                total += path.stat().st_size
    return total


def take_sample(nodes: Sequence[DaemonProcess], jobs: int) -> Sample:
    """Record the nodes' current CPU, memory and disk usage.

    The sample also includes the time of a fixed workload, which shows the machine's current speed.
    """
    began = time.process_time()
    sum(range(1_000_000))
    speed_s = time.process_time() - began
    memory = [read_memory_bytes(node.pid) for node in nodes]
    return Sample(
        jobs, cpu_s(nodes), speed_s, memory, [read_disk_bytes(node.root) for node in nodes]
    )


def measure_growth(
    nodes: Sequence[DaemonProcess], cluster: Cluster, jobs: int
) -> dict[str, object]:
    """Run the jobs, and return how the nodes' costs grow with the number of jobs."""
    cluster.set_retention(max_jobs=KEPT_JOBS)
    step = max(1, jobs // SAMPLES)
    samples = []
    for first in range(1, jobs + 1, step):
        run(run_mixed, nodes, range(first, first + step))
        samples.append(take_sample(nodes, first + step - 1))
        print(samples[-1], file=sys.stderr, flush=True)
    half = samples[(len(samples) - 1) // 2 :]
    part = max(1, len(samples) // SECTIONS)
    early = samples[part // 2 :][: part + 1]
    late = samples[-part - 1 :]

    def slope(values: Callable[[Sample], list[int]]) -> int:
        by_node = zip(*map(values, half), strict=True)
        counts = [point.jobs for point in half]
        return round(max(statistics.linear_regression(counts, series).slope for series in by_node))

    def job_ms(points: Sequence[Sample]) -> float:
        return 1000 * (points[-1].cpu_s - points[0].cpu_s) / (points[-1].jobs - points[0].jobs)

    def speed_s(points: Sequence[Sample]) -> float:
        return statistics.median(point.reference_s for point in points)

    return {
        "memory_bytes_per_job": slope(lambda point: point.memory_bytes),
        "disk_bytes_per_job": slope(lambda point: point.disk_bytes),
        "late_x_early": round(job_ms(late) / max(job_ms(early), 1e-3), 2),
        "reference_late_x_early": round(speed_s(late) / speed_s(early), 2),
        "job_cpu_ms": round(job_ms(half), 1),
        "memory_mb": round(max(samples[-1].memory_bytes) / 1e6, 1),
        "disk_mb": round(max(samples[-1].disk_bytes) / 1e6, 1),
    }


def measure_purge(nodes: Sequence[DaemonProcess], cluster: Cluster, jobs: int) -> dict[str, object]:
    """Select all jobs and purge them, as `peerdisco job purge PATTERN` does."""
    cluster.set_retention()
    run(run_mixed, nodes, range(1, jobs + 1))
    before_listing = cpu_s(nodes)
    names = [job.name for job in find_jobs(cluster, with_sizes=False).jobs]
    assert not cluster.needed_jobs(names)
    before = cpu_s(nodes)
    began = time.monotonic()
    cluster.purge_all(names)
    purged = len(names)
    return {
        "purge_cpu_ms": round(1000 * (cpu_s(nodes) - before) / purged, 2),
        "purge_ms": round(1000 * (time.monotonic() - began) / purged, 2),
        "selection_cpu_ms": round(1000 * (before - before_listing) / purged, 2),
        "purged": purged,
        "upload_tags_left": len(cluster.tags(prefix=INPUT_TAG).names),
    }


def measure_idle(nodes: Sequence[DaemonProcess], idle_s: float) -> dict[str, object]:
    """Wait `idle_s` seconds, and measure what the idle nodes still use.

    The result is the size of the write-ahead logs and the memory of the worker processes.
    """
    time.sleep(idle_s)
    logs = max(sum(path.stat().st_size for path in node.root.rglob("*-wal")) for node in nodes)
    workers = max(sum(map(read_memory_bytes, descendants(node.pid))) for node in nodes)
    return {"idle_logs_mb": round(logs / 1e6, 1), "idle_workers_mb": round(workers / 1e6, 1)}


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--jobs", type=int, default=usually(20_000, trial=3), help="number of jobs to run"
    )
    parser.add_argument(
        "--purged", type=int, default=usually(1000, trial=1), help="number of jobs to purge at once"
    )
    parser.add_argument(
        "--idle", type=float, default=usually(330, trial=0), help="seconds to stay idle at the end"
    )
    options = parser.parse_args()
    before = print_machine()
    settings = [part for name, value in SETTINGS.items() for part in ("--set", f"{name}={value}")]
    with peerdisco_cluster("--slots", "2", *settings) as nodes:
        cluster = Job("soak", peer=nodes[0].http).cluster
        figures = measure_growth(nodes, cluster, options.jobs)
        print(json.dumps(figures), flush=True)
        figures |= measure_purge(nodes, cluster, options.purged)
        figures |= measure_idle(nodes, options.idle)
    print(json.dumps({"jobs": options.jobs, **figures, "reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
