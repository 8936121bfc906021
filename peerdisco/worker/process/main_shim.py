"""Stands in for a job's `__main__` module in processes that `multiprocessing` spawns.

Such a child imports the main module of its parent by name. In a task that is this one, which loads
the job's definitions from its pack.
"""

import os
import sys
from pathlib import Path

PACK_VARIABLE = "PEERDISCO_JOB_PACK"
"""Names the file of the job pack in the environment of a task."""


def is_in_task() -> bool:
    """Return True if this process runs a task, or was started by a task."""
    return PACK_VARIABLE in os.environ


if __name__ == "__mp_main__":
    from peerdisco.worker.process.program import ProgramCache
    from peerdisco.worker.program.definitions import MAIN

    ProgramCache(Path("/")).load("", os.environ[PACK_VARIABLE])
    globals().update(
        {name: value for name, value in vars(sys.modules[MAIN]).items() if name[:2] != "__"}
    )
