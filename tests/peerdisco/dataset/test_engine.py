"""What the engine says when it has no room to spill, and what is loaded with it."""

import errno
import subprocess
import sys

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa

from peerdisco.dataset.sql.engine import Engine, Query
from peerdisco.spec.disk_space import says_no_space

SORT = Query(
    pa.schema({"n": pa.uint64()}), "SELECT hash(range) n FROM range(9e6::int) ORDER BY n", {}
)


@pytest.mark.ci
def test_a_full_disk_is_not_called_a_lack_of_memory(tmp_path):
    engine = Engine()
    engine.limit(40 << 20, str(tmp_path))
    engine.rows("SET max_temp_directory_size = '1MB'")  # by default, 90 % of the free space
    with pytest.raises(OSError, match="Free some space") as raised:
        list(engine.run(SORT))
    assert errno.ENOSPC == raised.value.errno
    assert says_no_space(str(raised.value))
    assert str(tmp_path) in str(raised.value)


@pytest.mark.ci
def test_running_out_of_memory_raises_memory_error(tmp_path):
    engine = Engine()
    engine.limit(1 << 20, str(tmp_path))
    with pytest.raises(MemoryError):
        engine.rows("SELECT len(list(range)) FROM range(9e6::int)")


def test_preloading_imports_all_modules_that_query_tasks_need():
    """Else each job would import it on each node."""
    program = "import sys, peerdisco.dataset.execution.preloading; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    needed = ("execution.evaluation", "plan.programs", "sources.csv.tables", "sources.json_lines")
    assert {f"peerdisco.dataset.{name}" for name in needed} <= set(loaded)
