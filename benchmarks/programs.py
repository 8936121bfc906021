"""Measures programs, shared slots and schedules on three daemons with two slots each.

    make bench NAME=programs                                 everything, about five minutes
    make bench NAME=programs ARGS="--size 0.2 --rounds 1"    a quick run

The last line of output is a JSON object with these figures. The first three are medians over the
rounds.

    restart_s                 The time from killing the node of a program that has finished 50
                              jobs until the program submits its next job from another node.
    shared_query_wait_tasks   How much longer a query with five stages takes on a full cluster than
                              on an idle one, in multiples of the other job's 20-second tasks. The
                              query has the same priority, and arrives just after those tasks start.
    full_query_extra_s        The same difference in seconds, for a SQL query over a tag.
    idle_schedules_cpu_pct    The most CPU usage that 100 waiting schedules add to any node, in
                              percent of a core.
"""

import argparse
import json
import os
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.options import among
from common_parts.process_tree import tree_cpu_s
from common_parts.reference import print_machine, reference_s

import peerdisco
from peerdisco.demo.nodes import DaemonProcess, daemons

NODES = 3
SLOTS = 2
JOBS = 50
STAGES = 5
TASK_S = 20.0
TABLE = "tag://numbers"
TABLE_ROWS = 1_000_000
SCHEDULES = 100
SETTLE_S = 10.0
IDLE_S = 60.0
WAIT_S_MAX = 120.0
POLL_S = 0.02
PARTS = ("restart", "query", "schedules")

PROGRAM = """
import sys
import time
from pathlib import Path

from peerdisco import Job


def submit(number):
    return Job("step").run(input=[f"raw://{number}"], map=lambda line, params: [(line, 1)])


folder, count = Path(sys.argv[1]), int(sys.argv[2])
for number in range(count):
    assert list(submit(number).result()) == [(str(number), 1)]
if not (folder / "finished").exists():
    (folder / "finished").touch()
    time.sleep(600)  # The node is killed here.
last = submit(count)
(folder / "submitted").touch()
last.wait()
"""


@contextmanager
def start_cluster() -> Iterator[tuple[list[DaemonProcess], Path]]:
    """Start the daemons, and yield them with the path of the program."""
    with (
        TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), NODES, ("--slots", str(SLOTS))) as nodes,
    ):
        os.environ["PEERDISCO"] = nodes[0].http
        program = Path(directory, "steps.py")
        program.write_text(PROGRAM)
        yield nodes, program


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the cluster made no progress within {WAIT_S_MAX:.0f} s")
        time.sleep(POLL_S)


def measure_restart(jobs: int) -> float:
    """Kill a program's node after `jobs` jobs, and return the seconds until its next job."""
    with start_cluster() as (nodes, program):
        folder = program.parent
        run = peerdisco.run_program(program, [str(folder), str(jobs)])
        wait_until((folder / "finished").exists)
        (attempt,) = run.status().attempts
        victim = next(node for node in nodes if node.name == attempt.node)
        began = time.monotonic()
        victim.kill()
        wait_until((folder / "submitted").exists)
        restart_s = time.monotonic() - began
        run.wait(show=False)
        assert len(list(run.cluster.all_jobs("step@"))) == jobs + 1, "a job was repeated"
    print(f"restart after {jobs} jobs: {restart_s:.2f} s")
    return restart_s


def time_query() -> float:
    """Run a small query with STAGES stages, and return its wall time."""
    query = peerdisco.from_items([{"key": number, "n": 1} for number in range(1000)], tasks=4)
    for _ in range(STAGES - 1):
        query = query.with_columns(key="key // 3").group_by("key").agg(n="sum(n)")
    began = time.monotonic()
    result = query.collect(show=False, single_task=False)
    took_s = time.monotonic() - began
    stages = result.jobs[0].status().stages
    assert sum(stage.done > 0 for stage in stages) == STAGES, "the plan has changed"
    return took_s


def time_tag_query() -> float:
    """Run a SQL query over a stored table, and return its wall time."""
    began = time.monotonic()
    text = "select key % 10 as digit, sum(n) as n from numbers group by 1 order by 1"
    rows = peerdisco.query(text, numbers=peerdisco.read(TABLE)).collect(show=False)
    assert [row["n"] for row in rows] == [TABLE_ROWS // 10] * 10
    return time.monotonic() - began


def sleep(line: str, seconds: float) -> Iterator[tuple[str, int]]:
    time.sleep(seconds)
    yield line, 1


def measure_wait_s(time_action: Callable[[], float], task_s: float) -> float:
    """Measure how long a query is delayed when tasks of `task_s` seconds occupy every slot."""
    alone_s = time_action()
    inputs = [f"raw://{number}" for number in range(1000)]
    other = peerdisco.Job("long").run(input=inputs, map=sleep, params=task_s)
    wait_until(lambda: other.status().stages[0].running == NODES * SLOTS)
    shared_s = time_action()
    other.purge()
    print(f"query: {alone_s:.2f} s alone, {shared_s:.2f} s beside tasks of {task_s:g} s")
    return shared_s - alone_s


def measure_idle_cpu_pct(nodes: Sequence[DaemonProcess], size: float) -> list[float]:
    time.sleep(SETTLE_S * size)
    before = [tree_cpu_s(node.pid) for node in nodes]
    time.sleep(IDLE_S * size)
    used = [tree_cpu_s(node.pid) - start for node, start in zip(nodes, before, strict=True)]
    return [round(100 * cpu_s / (IDLE_S * size), 2) for cpu_s in used]


def measure_idle_schedules(size: float) -> float:
    """Measure the CPU usage of schedules that are waiting for their next run.

    The result is the largest increase on any node, in percent of a core.
    """
    hour = (datetime.now(UTC) + timedelta(hours=12)).hour
    with start_cluster() as (nodes, program):
        before = measure_idle_cpu_pct(nodes, size)
        schedules = peerdisco.connect().schedules
        for number in range(round(SCHEDULES * size)):
            cron = f"{number % 60} {hour} * * *"
            schedules.add(f"nightly-{number}", program, cron=cron, timezone="UTC")
        after = measure_idle_cpu_pct(nodes, size)
    print(f"percent of a core by node: {before} without schedules, {after} with them")
    return max(new - old for old, new in zip(before, after, strict=True))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--only", type=among(PARTS), default=PARTS, help="comma-separated parts")
    parser.add_argument(
        "--size", type=float, default=1.0, help="factor for all counts and durations"
    )
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of the first two parts")
    options = parser.parse_args()
    before = print_machine()
    rounds = range(options.rounds)
    figures = {}
    if "restart" in options.only:
        restarts = [measure_restart(round(JOBS * options.size)) for _ in rounds]
        figures["restart_s"] = round(statistics.median(restarts), 2)
    if "query" in options.only:
        with start_cluster():
            peerdisco.from_items({"key": range(TABLE_ROWS), "n": [1] * TABLE_ROWS}).write(TABLE)
            time_query()  # The nodes start their first processes.
            time_tag_query()
            task_s = TASK_S * options.size
            waits = [measure_wait_s(time_query, task_s) for _ in rounds]
            tag_waits = [measure_wait_s(time_tag_query, task_s) for _ in rounds]
        figures["shared_query_wait_tasks"] = round(statistics.median(waits) / task_s, 2)
        figures["full_query_extra_s"] = round(statistics.median(tag_waits), 2)
    if "schedules" in options.only:
        figures["idle_schedules_cpu_pct"] = round(measure_idle_schedules(options.size), 2)
    print(json.dumps({**figures, "reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
