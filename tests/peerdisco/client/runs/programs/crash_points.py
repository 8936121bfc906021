"""Interrupts a run once before, during and after each of its changes. Import it into the program.

`CRASH_FOLDER` names a folder in which the attempts note the points that they have reached. With
`CRASH_WAITS`, the program waits at each point for the test to do the damage. Otherwise it kills
itself. `CRASH_MOMENT` selects one of the three moments.
"""

import os
import signal
import time
from pathlib import Path

from peerdisco.client.runs.journal import Journal

write = Journal._write


def reach(step, moment):
    if not step.request.is_change or not moment.endswith(os.environ.get("CRASH_MOMENT", "")):
        return
    marker = Path(os.environ["CRASH_FOLDER"], f"{step.request.position:02}-{moment}")
    if marker.exists():
        return
    marker.write_text(str(os.getpid()))
    if "CRASH_WAITS" not in os.environ:
        os.kill(os.getpid(), signal.SIGKILL)
    while marker.read_text():
        time.sleep(0.02)


def write_and_crash(journal, step, *markers):
    reach(step, "1-before" if step.outcome is None else "3-applied")
    write(journal, step, *markers)
    if step.outcome is None:
        reach(step, "2-announced")


if "CRASH_FOLDER" in os.environ:
    Journal._write = write_and_crash
