"""Memory settings of the daemon: it keeps freed buffers for the next stream.

By default, the C library returns freed memory to the kernel at once. A stream in parts of 256 KiB
then costs a page fault for every page of every part: 130,000 for each GiB served under TLS, a
quarter of its CPU. These settings, and those of the garbage collector, do not affect worker
processes.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import sys

TRIM_BYTES = 16 << 20
"""Free memory at the end of the heap that is kept."""
MMAP_BYTES = 4 << 20
"""Blocks from this size on are mapped separately, and returned to the kernel when freed."""
YOUNG_OBJECTS_MAX = 10_000
"""New objects after which the youngest generation is collected; the default of 700 to 2,000 is
reached by a few requests."""
CYCLES_S = 10.0
GROWN_BLOCKS_MIN = 10_000
SMALL_BLOCKS_MAX = 500_000
"""Every CYCLES_S, a heap that has grown by some objects is collected, if it is small enough to
pause the loop for no more than some hundredths of a second."""
RELEASE_S = 10.0
"""How long freed memory is kept."""

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def reduce_gc() -> None:
    """Exclude all current objects from garbage collection, and collect new ones less often.

    Reference counting frees nearly everything. Call this when the process has started up.
    """
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)


def keep_collecting_cycles(frozen_blocks: int | None = None, blocks: int = 0) -> None:
    """Free cycles that have grown old, for as long as the running loop does. Call after start-up.

    Jobs and connections leave them, and Python lets them pile up over thousands of jobs.
    """
    now = sys.getallocatedblocks()
    frozen_blocks = now if frozen_blocks is None else frozen_blocks
    if blocks and blocks + GROWN_BLOCKS_MIN <= now <= frozen_blocks + SMALL_BLOCKS_MAX:
        gc.collect()
        blocks = sys.getallocatedblocks()
    blocks = min(blocks or now, now)
    asyncio.get_running_loop().call_later(CYCLES_S, keep_collecting_cycles, frozen_blocks, blocks)


def keep_releasing_memory() -> None:
    """Return free pages to the kernel now and then, for as long as the running loop does.

    By itself the C library returns only the end of a heap, so the gaps that each peak leaves in
    the heaps of all threads would add up.
    """
    loop = asyncio.get_running_loop()

    def release() -> None:
        trim(0)
        loop.call_later(RELEASE_S, release)

    if hasattr(library := ctypes.CDLL(None), "malloc_trim"):  # only glibc has it
        trim = library.malloc_trim
        release()


def keep_freed_memory() -> bool:
    """Make the C library keep freed memory; False where that is not supported."""
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except (AttributeError, OSError, TypeError):  # only glibc has it
        return False
    return bool(mallopt(_M_TRIM_THRESHOLD, TRIM_BYTES) and mallopt(_M_MMAP_THRESHOLD, MMAP_BYTES))
