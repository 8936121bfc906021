"""Memory settings of the daemon: it keeps freed buffers for the next stream.

By default, the C library returns freed memory to the kernel at once. A stream in parts of 256 KiB
then costs a page fault for every page of every part: 130,000 for each GiB served under TLS, a
quarter of its CPU. These settings, and those of the garbage collector, do not affect worker
processes.
"""

from __future__ import annotations

import ctypes
import gc

TRIM_BYTES = 16 << 20
"""Free memory at the end of the heap that is kept."""
MMAP_BYTES = 4 << 20
"""Blocks from this size on are mapped separately, and returned to the kernel when freed."""
YOUNG_OBJECTS_MAX = 10_000
"""New objects after which the youngest generation is collected; the default of 700 to 2,000 is
reached by a few requests."""

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def reduce_gc() -> None:
    """Exclude all current objects from garbage collection, and collect new ones less often.

    Reference counting frees nearly everything. Call this when the process has started up.
    """
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)


def keep_freed_memory() -> bool:
    """Make the C library keep freed memory; False where that is not supported."""
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except (AttributeError, OSError, TypeError):  # only glibc has it
        return False
    return bool(mallopt(_M_TRIM_THRESHOLD, TRIM_BYTES) and mallopt(_M_MMAP_THRESHOLD, MMAP_BYTES))
