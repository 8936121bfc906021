"""The variables that set up the memory allocators of a task's process.

A task starts with no memory of its own, so it pays a page fault for all that it touches: huge pages
need far fewer. Keeping freed memory would save more, but a task would then hold what it does not
use. See also `native/arenas.c`.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path

HUGE_PAGE_SIZE = Path("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size")
HUGE_PAGE_BYTES_MAX = 2 << 20
"""Some kernels for ARM have larger ones, of which each thread of polars would fill one."""
POLARS_SLACK_BYTES = 32 << 20
"""Covers what polars maps in addition when it uses huge pages; 9 to 26 MB were measured."""


def allocator_variables() -> dict[str, str]:
    """Return the default environment variables for memory allocators. A node may override them."""
    return {
        # Arrow's allocator would reserve 1 GB at once, which counts against a job's `memory`.
        "MIMALLOC_ARENA_RESERVE": "32M",
        # DuckDB's would keep what it has freed, and map ever larger pieces.
        "DUCKDB_JE_MALLOC_CONF": "retain:false",
        # Huge pages for `malloc` and polars. Arrow asks for them by itself, and DuckDB cannot.
        "GLIBC_TUNABLES": "glibc.malloc.hugetlb=1",
        **({"POLARS_THP": "1"} if _has_huge_pages() else {}),
    }


def slack_bytes() -> int:
    """Return the extra memory that huge pages use, which does not count against a job's limit."""
    has_polars = "polars" in sys.modules and os.environ.get("POLARS_THP") == "1"
    return POLARS_SLACK_BYTES if has_polars else 0


def _has_huge_pages() -> bool:
    with suppress(OSError):
        return int(HUGE_PAGE_SIZE.read_text()) <= HUGE_PAGE_BYTES_MAX
    return False
