"""Raises a process's resource limits, so that it can use many files, connections and threads."""

import _thread
import sys
from contextlib import suppress

with suppress(ImportError):  # Inline jobs also run on Windows, which has no such limits.
    import resource

OPEN_FILES_WANTED = (1 << 17, 10_240)
"""The second value is for macOS, which may refuse the first although it reports no hard limit."""
UNLIMITED_STACK_BYTES = 2 << 20
"""The size of a thread's stack in glibc after `ulimit -s unlimited`."""

_stack_sizes: list[int] = []
_changing = _thread.allocate_lock()


def raise_open_file_limit() -> None:
    """Raise the soft limit on open files of this process and its future children, if possible."""
    if sys.platform == "win32":
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in OPEN_FILES_WANTED:
        limit = _capped(wanted, hard)
        with suppress(ValueError, OSError):
            if soft != resource.RLIM_INFINITY and soft < limit:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def exempt_thread_stack() -> None:
    """Raise the process's memory limit by the size of one thread stack.

    Linux counts the whole stack against the limit, although little of it is used.
    """
    if sys.platform != "linux":
        return
    with _changing:
        soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
        if soft == resource.RLIM_INFINITY:
            return
        size, _ = resource.getrlimit(resource.RLIMIT_STACK)
        if size == resource.RLIM_INFINITY:
            size = UNLIMITED_STACK_BYTES
        _stack_sizes.append(size)
        resource.setrlimit(resource.RLIMIT_DATA, (_capped(soft + size, hard), hard))


def exempt_stack_bytes() -> int:
    """Return the total size of the thread stacks that are exempt from the memory limit."""
    return sum(_stack_sizes)


def _capped(limit: int, hard: int) -> int:
    return limit if hard == resource.RLIM_INFINITY else min(limit, hard)
