"""Whether faults explain the failure of a job. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable

from peerdisco_sim.world.recorder import TimedEvent
from peerdisco_webui.job_messages import ErrorView

LINGER_S = 10.0
"""For so long after a fault, a job may still be affected by it: by a lost copy, or a worker that
leaked."""

ENDS_WORKERS = ("worker_crash", "worker_kill", "worker_hang", "worker_leak")
DISKS = ("disk_error", "disk_full", "disk_low")
EXCUSES = {
    "worker_lost": ENDS_WORKERS,
    "node": (*DISKS, *ENDS_WORKERS),
    "input": ("bit_rot", "disk_error", "disk_full", "disk_loss"),
}
"""Kinds of faults that may exhaust a job's budget, by the kind of error with which it then
fails."""


def is_excused(error: ErrorView, events: Iterable[TimedEvent], since: float) -> bool:
    """Whether there was a fault that can cause this error while the job ran.

    A fault of a worker explains only errors on its own node. One of a disk affects others, too.

    Args:
        error: The error of the job.
        events: The record until then.
        since: When the job was submitted.
    """
    for event in events:
        if event.kind != "fault":
            continue
        kind, for_s = str(event.data["kind"]), float(event.data.get("for_s", 0.0))
        if kind == "permanent":  # "disk_error stays"
            kind, for_s = event.detail.split()[0], math.inf
        is_near = kind not in ENDS_WORKERS or error.node in str(event.data["nodes"]).split(",")
        if kind in EXCUSES.get(error.kind, ()) and is_near and event.at + for_s + LINGER_S > since:
            return True
    return False
