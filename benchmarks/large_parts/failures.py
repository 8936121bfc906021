"""Runs a sort and appends to tags on 24 daemons with network delay, and kills two of them."""

import os
import random
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.trial import usually
from large_parts.delay import DelayingSwitch

from peerdisco import DDFS, Job, result_iterator
from peerdisco_sim.real.abilities import Abilities, find_abilities
from peerdisco_sim.real.cluster import RealCluster, open_cluster
from peerdisco_sim.real.namespaces import PREFIX, run_inside

NODES = usually(24, trial=8)
DELAY_S = 0.01
MOST_SLOTS = 64
START_EVERY_S = usually(3, trial=1)
"""The pause between node starts. Each join costs every member CPU time on this shared machine."""
DEAD_AFTER_S = 60
"""How long a node may be down before its data is rebuilt, instead of the default ten minutes."""
LINES = usually(1_000_000, trial=50_000)
CHUNKS = usually(128, trial=16)
APPENDERS = 4
TAGS_EACH = 15
PAUSE_S = 0.2
WAIT_S = 240.0


def measure() -> dict[str, object]:
    """Run the two-failure scenario, and return its measurements.

    The result is empty if network namespaces are unavailable.

    Raises AssertionError for a wrong result, or the client's error if there is no result.
    """
    if reason := find_abilities().no_network:
        print(f"skipping failures, because network namespaces are unavailable: {reason}")
        return {}
    switch = DelayingSwitch(f"{PREFIX}{os.getpid()}", NODES + 1, DELAY_S)
    with open_cluster(Abilities("", "not asked for"), switch) as cluster:
        return run_inside(cluster.client_host, lambda: _run(cluster))


def _run(cluster: RealCluster) -> dict[str, object]:
    for number in range(1, NODES + 1):
        slots = MOST_SLOTS if number == NODES else 2
        cluster.add("--slots", str(slots), "--set", f"layout.dead_after_s={DEAD_AFTER_S}")
        time.sleep(START_EVERY_S)
    _wait_until_tolerant(cluster, NODES)
    round_trip_s = min(_time_round_trip(cluster) for _ in range(5))
    lines = _store_lines(cluster)
    stop = threading.Event()
    _wait_until_tolerant(cluster, NODES)
    with ThreadPoolExecutor(APPENDERS) as pool:
        appenders = [pool.submit(_append, cluster, number, stop) for number in range(APPENDERS)]
        try:
            began = time.monotonic()
            job = Job("sort", peer=cluster.rest()).run(
                input=["tag://lines"],
                map=lambda line, params: [(line[:16], line[16:].rstrip())],
                reduce=lambda pairs, params: pairs,
                partitions=NODES,
                sort="total",
            )
            killed_at = _kill_two(cluster, job)
            results = job.wait(timeout=WAIT_S)
            sort_s = time.monotonic() - began
            print(f"sorted in {sort_s:.0f} s; {cluster.rest().status().verdict.headline}")
            _wait_until_tolerant(cluster, NODES - 2)
            healed_s = time.monotonic() - killed_at
        finally:
            stop.set()
        waits = sorted(wait_s for appender in appenders for wait_s in appender.result())
    assert sorted(lines) == [key + rest for key, rest in result_iterator(results)], "wrong records"
    errors = [error for daemon in cluster.daemons.values() for error in daemon.tracebacks()]
    assert not errors, errors
    return {
        "round_trip_ms": round(1000 * round_trip_s, 1),
        "sort_s": round(sort_s),
        "healed_s": round(healed_s),
        "appends": len(waits),
        "append_p50_ms": round(1000 * waits[len(waits) // 2]),
        "append_max_s": round(waits[-1], 1),
    }


def _wait_until_tolerant(cluster: RealCluster, nodes: int) -> None:
    """Wait until `nodes` nodes have joined, and the cluster can survive any two failures."""
    rest = cluster.rest()
    deadline = time.monotonic() + WAIT_S
    headline = ""
    while True:
        view = rest.status()
        if view.verdict.headline != headline:
            headline = view.verdict.headline
            print(time.strftime("%X"), headline, flush=True)
        if (view.alive, view.verdict.can_lose, view.facts.joining) == (nodes, 2, ()):
            assert not view.facts.lost_blobs, view.verdict
            return
        assert time.monotonic() < deadline, view.verdict
        time.sleep(1.0)


def _time_round_trip(cluster: RealCluster) -> float:
    began = time.monotonic()
    with socket.create_connection(cluster.daemons["n1"].http_address, WAIT_S):
        return time.monotonic() - began


def _store_lines(cluster: RealCluster) -> list[str]:
    rng = random.Random(1)
    lines = [rng.randbytes(50).hex() for _ in range(LINES)]
    with TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        paths = [Path(directory, f"{number}.txt") for number in range(CHUNKS)]
        for number, path in enumerate(paths):
            path.write_text("\n".join(lines[number::CHUNKS]) + "\n")
        DDFS(cluster.rest()).chunk("lines", paths)
    return lines


def _kill_two(cluster: RealCluster, job: Job) -> float:
    """Kill the job's coordinator and one other voting member of its Raft group.

    This first waits until a map task has finished.

    Return the time of the kills.
    """
    rest = cluster.rest()
    deadline = time.monotonic() + WAIT_S
    while not any(stage.name == "map" and stage.done for stage in rest.job(job.name).stages):
        assert time.monotonic() < deadline, "no map task has finished"
        time.sleep(PAUSE_S)
    view = rest.job(job.name)
    assert view.state == "active", "the job ended before the nodes could be killed"
    other = next(name for name in view.voters if name not in (view.coordinator, f"n{NODES}"))
    for name in (view.coordinator, other):
        cluster.daemons[name].kill()
    print(f"killed {view.coordinator} and {other}, of {len(view.voters)} voters", flush=True)
    return time.monotonic()


def _append(cluster: RealCluster, client: int, stop: threading.Event) -> list[float]:
    """Append to tags until `stop` is set, and return the duration of each append.

    At the end, this checks that the tags contain exactly the appended entries.
    """
    ddfs = DDFS(cluster.rest(client))
    waits = []
    sent: dict[str, list[str]] = {}
    for number in count():
        if stop.wait(PAUSE_S):
            break
        tag = f"appended:{client}:{number % TAGS_EACH}"
        began = time.monotonic()
        ddfs.tag(tag, [f"raw://{number}"])
        waits.append(time.monotonic() - began)
        sent.setdefault(tag, []).append(f"raw://{number}")
    for tag, urls in sent.items():
        assert urls[::-1] == [entry[0] for entry in ddfs.urls(tag)], f"wrong entries in {tag}"
    return waits
