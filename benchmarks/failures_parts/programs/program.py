"""The program that every system runs: three MapReduce jobs whose map tasks sleep, then an append.

Each job's input is the previous job's result, so every task affects the appended rows. The other
files in this folder express the jobs in each system. They import this module by its plain name, so
that `peerdisco run` does not send the whole benchmark. It needs only the standard library.
"""

import os
import socket
import time
import uuid
import zlib
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

MACHINES = 3
SLOTS = 2
"""The number of tasks that one machine runs at a time."""
JOBS = 3
TASKS = 36
TASK_S = 1.0
KEYS = 6
PARTITIONS = 2
PROGRAM = "program"
LAST_LINE = "The rows are appended."

type Pairs = list[tuple[int, int]]


class Start(NamedTuple):
    """A record of when and on which machine a task or the program started.

    The time comes from the monotonic clock.
    """

    at: float
    machine: str
    what: str


def log_start(folder: str, what: str) -> None:
    """Record that a task or the program has started.

    The record goes to a file outside the system under test, so it survives every fault.
    """
    with Path(folder, "starts").open("a") as file:
        file.write(f"{time.monotonic()} {socket.gethostname()} {what}\n")


def read_starts(folder: str | Path) -> list[Start]:
    """Read the records of all task and program starts so far.

    A last line that is still being written is ignored.
    """
    lines = Path(folder, "starts").read_text().split("\n")[:-1]
    return [Start(float(at), machine, what) for at, machine, what in map(str.split, lines)]


def has_begun(folder: str) -> bool:
    """Return True if any task has started.

    Until the first task starts, a program may wait for all machines to join.
    """
    return any(start.what != PROGRAM for start in read_starts(folder))


def compute_pairs(seed: int, task: int) -> Pairs:
    return [(key, zlib.crc32(f"{seed} {task} {key}".encode())) for key in range(KEYS)]


def run_task(folder: str, job: int, seed: int, task: int) -> Pairs:
    """Run one map task."""
    log_start(folder, f"{job}.{task}")
    time.sleep(TASK_S)
    return compute_pairs(seed, task)


def sum_partition(partition: int, *outputs: Pairs) -> Pairs:
    """Sum the values of one partition's keys, given the outputs of all map tasks.

    This is the reduce task for systems that have no shuffle of their own.
    """
    return [
        (key, sum(value for output in outputs for other, value in output if other == key))
        for key in range(partition, KEYS, PARTITIONS)
    ]


def run_jobs(run_job: Callable[[int, int], Iterable[tuple[int, int]]]) -> list[str]:
    """Run the benchmark's jobs one after another, and return their combined result rows.

    Each job is run by calling `run_job(job, seed)`.
    """
    rows: list[str] = []
    for job in range(JOBS):
        seed = zlib.crc32("".join(rows).encode())
        rows += [f"{job},{key},{total}\n" for key, total in sorted(run_job(job, seed))]
    return rows


def compute_expected_rows() -> list[str]:
    """Compute the correct result in plain Python, without any of the systems."""

    def run_job(job: int, seed: int) -> Pairs:
        outputs = [dict(compute_pairs(seed, task)) for task in range(TASKS)]
        return [(key, sum(output[key] for output in outputs)) for key in range(KEYS)]

    return run_jobs(run_job)


def append_to_store(folder: str, rows: list[str]) -> None:
    """Atomically add a file of rows to the output table of the competing systems.

    The table is in a folder that the injected faults never affect.
    """
    draft = Path(folder, "store", uuid.uuid4().hex)
    draft.write_text("".join(rows))
    draft.rename(draft.with_suffix(".csv"))


def finish() -> None:
    """Print the line that ends the time measurement, and exit immediately.

    The process does not wait for any library to shut down.
    """
    print(LAST_LINE, flush=True)
    os._exit(0)
