"""Measures and limits the memory of a target's process."""

import resource
import sys
from contextlib import contextmanager
from pathlib import Path

LITTLE_BYTES = 32 << 20


def peak_bytes():
    """The most that was ever resident. What is only reserved costs nothing."""
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit


@contextmanager
def little_memory():
    """Larger allocations raise MemoryError. Only Linux has such a limit."""
    if sys.platform != "linux":
        yield
        return
    used = int(Path("/proc/self/statm").read_text().split()[5]) * resource.getpagesize()
    before = resource.getrlimit(resource.RLIMIT_DATA)
    resource.setrlimit(resource.RLIMIT_DATA, (used + LITTLE_BYTES, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, before)


def limit_pickle():
    """Exempt Python's own unpickler from the check of memory, by letting it run out early.

    Five bytes make it fill gigabytes, as `trust.py` admits, which would end every run at once.
    """
    from peerdisco.dataflow.values import trust  # not before atheris instruments imports

    trust._try_load = little_memory()(trust._try_load)
