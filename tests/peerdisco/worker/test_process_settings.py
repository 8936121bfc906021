"""What a task's process asks of the kernel and of DuckDB."""

import subprocess
import sys
from unittest.mock import Mock

import pytest

from peerdisco.worker.process.sharing import release_free_memory

pytestmark = pytest.mark.ci


def test_a_task_never_has_a_lower_oom_score_than_its_node():
    program = """
from peerdisco.worker.process import task
task._OOM_FILE.write_text("900")
for score in (task.OOM_SCORE, task.EXTRA_OOM_SCORE, task.OOM_SCORE):
    task._set_oom_score(score)
    print(task._OOM_FILE.read_text())
"""
    assert subprocess.check_output([sys.executable, "-c", program]).split() == [
        b"900",
        b"1000",
        b"900",
    ]


def test_releasing_memory_starts_no_threads(monkeypatch):
    connect = Mock()
    monkeypatch.setattr(pytest.importorskip("duckdb", reason="needs duckdb"), "connect", connect)
    release_free_memory()
    connect.assert_called_once_with(config={"threads": 1, "async_threads": 0})
