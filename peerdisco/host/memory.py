"""Tunes the daemon's memory allocator and garbage collector. Workers are not affected.

By default, the C library returns freed memory to the kernel at once. A stream that is sent in
parts of 256 KiB then causes a page fault for every page of every part. That is 130,000 faults per
GiB served over TLS, and a quarter of the CPU time. The daemon therefore keeps freed memory for the
next part, and returns it to the kernel only periodically.
"""

import asyncio
import ctypes
import gc
import sys

TRIM_BYTES = 16 << 20
"""The amount of free memory that the allocator keeps at the end of the heap."""
MMAP_BYTES = 4 << 20
"""Blocks of at least this size are mapped separately, and returned to the kernel when freed."""
YOUNG_OBJECTS_MAX = 10_000
"""The number of new objects that triggers a collection of the youngest generation. A few requests
would reach Python's default of 700 to 2,000."""
CYCLES_S = 10.0
"""The interval at which a full garbage collection is considered."""
GROWN_BLOCKS_MIN = 10_000
"""A full collection runs only if the heap has grown by this many blocks."""
SMALL_BLOCKS_MAX = 500_000
"""A full collection is skipped if the heap has grown by more blocks than this since startup,
because it would pause the event loop for more than a few hundredths of a second."""
RELEASE_S = 10.0
"""The interval at which free pages are returned to the kernel."""

# Parameters of mallopt(3).
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3


def reduce_gc() -> None:
    """Exclude all current objects from garbage collection, and collect new objects less often.

    Reference counting frees nearly everything anyway. Call this once startup is complete.
    """
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)


def keep_collecting_cycles() -> None:
    """Schedule periodic full garbage collections on the running loop. Call this after startup.

    Jobs and connections leave reference cycles in the oldest generation, where Python lets them
    pile up over thousands of jobs.
    """
    loop = asyncio.get_running_loop()
    startup_blocks = sys.getallocatedblocks()

    def collect_if_grown(baseline_blocks: int) -> None:
        blocks = sys.getallocatedblocks()
        if baseline_blocks + GROWN_BLOCKS_MIN <= blocks <= startup_blocks + SMALL_BLOCKS_MAX:
            gc.collect()
            baseline_blocks = sys.getallocatedblocks()
        loop.call_later(CYCLES_S, collect_if_grown, min(baseline_blocks, blocks))

    loop.call_later(CYCLES_S, collect_if_grown, startup_blocks)


def keep_releasing_memory() -> None:
    """Return free pages to the kernel now, and periodically while the event loop runs.

    On its own, the C library returns only the end of a heap. The gaps that each peak of usage
    leaves in the heaps of all threads would add up.
    """
    loop = asyncio.get_running_loop()
    libc = ctypes.CDLL(None)

    def release() -> None:
        libc.malloc_trim(0)
        loop.call_later(RELEASE_S, release)

    if hasattr(libc, "malloc_trim"):  # only glibc has this function
        release()


def keep_freed_memory() -> bool:
    """Make the C library keep freed memory for reuse. Return False if that is not supported."""
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except AttributeError, OSError, TypeError:  # only glibc has this function
        return False
    return bool(mallopt(_M_TRIM_THRESHOLD, TRIM_BYTES) and mallopt(_M_MMAP_THRESHOLD, MMAP_BYTES))
