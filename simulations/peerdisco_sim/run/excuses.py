"""Decides whether injected faults explain a failed job, or a failed read of its results.

Pure: it does no I/O and reads no clock.
"""

import math
from collections.abc import Iterable

from peerdisco_common.rest.jobs import ErrorView
from peerdisco_sim.run.arena import Phase
from peerdisco_sim.world.recorder import TimedEvent

LINGER_S = 10.0
"""The seconds for which a fault may still affect jobs after it ends, as by leaked memory."""

ENDS_WORKERS = ("worker_crash", "worker_kill", "worker_hang", "worker_leak")
DISKS = ("disk_error", "disk_read_only", "folder_read_only", "no_inodes", "disk_full", "disk_low")
EXCUSES = {
    "worker_lost": ENDS_WORKERS,
    "node": (*DISKS, *ENDS_WORKERS),
    "input": ("bit_rot", "disk_error", "disk_full", "disk_loss"),
}
"""For each kind of job error, the kinds of faults that may exhaust the job's retries."""

DELAYS = ("worker_slow", "slow", "pause")
"""Further kinds of faults that may make a task exceed its `timeout`."""

SPARE_DATA = (*ENDS_WORKERS, "worker_lie", "worker_slow", "clock_jump", "mover_crash", "mover_hang")
"""Kinds of faults that never prevent a node from serving its data."""


def is_excused(error: ErrorView, events: Iterable[TimedEvent], since: float) -> bool:
    """Return True if a fault can have caused the error of a job that was submitted at `since`.

    A worker fault explains only errors on its own node. A disk fault can affect other nodes too.
    """
    kinds = (*EXCUSES.get(error.kind, ()), *(DELAYS if "time limit" in error.message else ()))
    for event in events:
        if event.kind != "fault":
            continue
        kind = str(event.data["kind"])
        for_s = float(event.data.get("for_s", 0.0))
        if kind == "permanent":  # its detail reads like "disk_error stays"
            kind = event.detail.split()[0]
            for_s = math.inf
        is_near = kind not in ENDS_WORKERS or error.node in str(event.data["nodes"]).split(",")
        if kind in kinds and is_near and event.at + for_s + LINGER_S > since:
            return True
    return False


def hides_data(events: Iterable[TimedEvent], since: float) -> bool:
    """Return True if a node or its data may have been unreachable at any time after `since`."""
    down: dict[str, None] = {}
    until = -math.inf
    for event in events:
        if event.kind == "fault" and event.data["kind"] not in SPARE_DATA:
            is_lasting = event.data["kind"] == "permanent"
            for_s = math.inf if is_lasting else float(event.data.get("for_s", 0.0))
            until = max(until, event.at + for_s)
            if event.data["kind"] == "disk_loss":
                down[event.node] = None
        elif event.kind in ("stop", "down", "boot"):
            down[event.node] = None
        elif event.kind == "ready":
            down.pop(event.node, None)
            until = max(until, event.at)
        elif (event.kind, event.detail) == ("phase", Phase.FAULTS.value):
            until = -math.inf  # the first start is not a fault
    return bool(down) or until + LINGER_S > since


def destroys_data(events: Iterable[TimedEvent]) -> bool:
    """Return True if the events include a fault that can destroy a copy of a blob."""
    return any(event.kind == "fault" and event.data["kind"] in EXCUSES["input"] for event in events)


def has_rotted(events: Iterable[TimedEvent]) -> bool:
    """Return True if the events include a fault that flipped bits on a disk."""
    return any(event.kind == "fault" and event.data["kind"] == "bit_rot" for event in events)


def says_changed(job: str, message: str) -> bool:
    """Return True if an error message, even a truncated one, says that a job's outputs changed."""
    return f"the outputs of job {job} have changed" in message
