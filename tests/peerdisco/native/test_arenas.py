"""Objects on huge pages take no more memory than others, and give it back."""

import subprocess
import sys
from pathlib import Path

import pytest

from peerdisco import native
from peerdisco.host.processes.variables import worker_variables

HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage")

pytestmark = pytest.mark.skipif(
    native.loops is None or not HUGE_PAGES.exists(),
    reason="needs the compiled module, and Linux with transparent huge pages",
)

PRELUDE = """
import re, resource
from peerdisco import native

def mapped_mib(flag):
    smaps = open("/proc/self/smaps").read()
    areas = re.findall(r"\\nSize: +(\\d+).*?VmFlags:(.*?)\\n", smaps, re.S)
    return sum(int(size) for size, flags in areas if flag in flags.split()) >> 10

def objects(mib):
    return [number.to_bytes(470, "big") for number in range(mib * 31 * 64)]  # 31 in 16 KiB

native.loops.use_huge_pages()
native.loops.use_huge_pages()
before = mapped_mib("wr")
"""


def printed(program, variables=None):
    return list(
        map(
            int,
            subprocess.check_output(
                [sys.executable, "-c", PRELUDE + program], env=variables
            ).split(),
        )
    )


def test_objects_are_allocated_in_huge_page_arenas_that_are_unmapped_when_freed():
    program = """
held = objects(100)
assert list(map(int.from_bytes, held)) == list(range(len(held)))
print(mapped_mib("hg"), mapped_mib("wr") - before)
del held
print(mapped_mib("wr") - before)
"""
    assert pytest.approx([100, 100, 0], abs=15) == printed(program)


def test_a_limit_on_memory_is_a_memory_error_after_which_the_process_goes_on():
    program = """
resource.setrlimit(resource.RLIMIT_DATA, ((before + 50) << 20,) * 2)
for mib in (60, 45):
    try:
        objects(mib)
        print(mib)
    except MemoryError:
        pass
"""
    assert [45] == printed(program)


def test_polars_in_a_worker_allocates_tables_in_huge_page_memory():
    pytest.importorskip("polars")
    if "[madvise]" not in (HUGE_PAGES / "enabled").read_text():
        pytest.skip("polars asks for huge pages only where the kernel waits to be asked")
    program = """
import polars
huge, held = mapped_mib("hg"), polars.int_range(100 << 17, eager=True)
print(mapped_mib("hg") - huge)
"""
    assert printed(program, worker_variables())[0] >= 90
