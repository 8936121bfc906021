"""Lowers the CPU priority of a job's processes, so that their node keeps answering its peers."""

import os
from contextlib import suppress


def lower_priority(niceness: int, pid: int = 0) -> None:
    """Raise the niceness of a process, by default of this one. A niceness of 0 changes nothing.

    On Linux, each thread has its own niceness, which new threads and processes inherit. Call this
    before the process starts any of them. A process that is already nicer keeps its niceness.
    """
    # Some sandboxes forbid these calls, and that must not fail the job.
    with suppress(OSError):
        if niceness and niceness > os.getpriority(os.PRIO_PROCESS, pid):
            os.setpriority(os.PRIO_PROCESS, pid, niceness)
