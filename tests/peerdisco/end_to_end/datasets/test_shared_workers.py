"""Which queries share the worker processes of a real node, and that nothing else carries over."""

import functools
import importlib
import os
import signal
import sys
import time
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pyarrow as pa
import pytest
from pyarrow import parquet

import peerdisco
from peerdisco.dataset.sources import decoding
from peerdisco.errors import BadQuery
from peerdisco.program.plain_sql import _name_of
from peerdisco.worker.process.sharing import release_free_memory
from peerdisco.worker.process.task import OOM_SCORE
from tests.peerdisco.end_to_end.conftest import WAIT_S, Nodes
from tests.peerdisco.end_to_end.datasets.observing import capture_spec, list_descendants, read_proc

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

ROWS = 60_000
"""Enough for DuckDB to read a file itself, and to cache its footer."""


def wait_until(condition):
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Node:
    """A daemon with one slot, and a Parquet file to query."""

    def __init__(self, daemon, folder):
        self.daemon = daemon
        self.file = folder / "numbers.parquet"
        self.write(range(ROWS))

    def write(self, numbers):
        table = pa.table({"n": list(numbers), "row": list(range(ROWS))})
        parquet.write_table(table, self.file, compression="none", use_dictionary=False)

    def read(self, location=None, **options):
        return peerdisco.read(location or self.file.as_uri(), peer=self.daemon.http, **options)

    def workers(self):
        pids = list_descendants(self.daemon.pid)
        return {pid for pid in pids if read_proc(pid, "oom_score_adj") == OOM_SCORE}

    def idle_workers(self):
        """Wait until no worker is in the directory of a job, and return those that are left."""
        root = self.daemon.root.resolve()

        def is_idle(pid):
            try:
                return Path(f"/proc/{pid}/cwd").readlink() == root
            except OSError:
                return False

        wait_until(lambda: all(map(is_idle, self.workers())))
        return self.workers()

    def find_row(self, number=7, **options):
        rows = self.read().filter(f"n = {number}").select("row").collect(retries=0, **options)
        return [row["row"] for row in rows]

    def warm_up(self):
        self.find_row()
        (worker,) = self.idle_workers()
        return worker


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("shared"))
    try:
        yield Node(nodes("node", "--slots", "1"), nodes.root)
    finally:
        nodes.stop()


@pytest.fixture
def node(shared_node):
    shared_node.write(range(ROWS))
    return shared_node


def shares(action, *arguments, **options):
    return capture_spec(action, *arguments, **options).shares_workers


@pytest.mark.ci
def test_ordinary_queries_run_in_the_same_process(node, tmp_path):
    worker = node.warm_up()
    (tmp_path / "a.csv").write_text("n,day\n1,2020-01-01\n2,2020-01-02\n")
    (tmp_path / "a.jsonl").write_text('{"n": 2, "tags": ["x"]}\n')
    days, tags = node.read(tmp_path / "a.csv"), node.read(tmp_path / "a.jsonl")
    node.read().join(days, on="n").write("tag://joined", single_task=False)
    assert {worker} == node.idle_workers()
    text = "select row, tags, rank() over (order by day) r from a join b using (n) order by 1"
    rows = peerdisco.query(text, a=node.read("tag://joined"), b=tags).collect(cache=True)
    assert [(2, ["x"], 1)] == list(rows.rows())
    # A node keeps only its most recent process, so any other would have replaced this one.
    assert {worker} == node.idle_workers()


@pytest.mark.ci
def test_anything_of_the_user_keeps_a_job_isolated(node, tmp_path):
    numbers = node.read().filter("n > 1")
    (tmp_path / "a.txt").write_text("a\n")
    assert shares(numbers.collect)
    assert not shares(numbers.map(str).collect)
    assert not shares(numbers.filter(lambda row: True).collect)
    assert not shares(numbers.join(peerdisco.from_items([{"n": 1}]), on="n").collect)
    assert not shares(numbers.write, f"{tmp_path.as_uri()}/out")
    for options in (
        {"env": {"TZ": "Asia/Tokyo"}},
        {"secrets": ["KEY"]},
        {"isolated": True},
        {"required_files": [str(tmp_path / "a.txt")]},
        {"required_modules": ["json"]},
        {"retry_on": KeyError},
    ):
        assert not shares(numbers.collect, **options), options


@pytest.mark.ci
def test_a_copy_of_a_safe_name_is_not_safe():
    assert "peerdisco.dataset.sources.decoding:tables" == _name_of(decoding.tables)
    assert not _name_of(functools.wraps(decoding.tables)(lambda entries: entries))


@pytest.mark.ci
def test_a_module_that_imports_its_attributes_lazily_is_not_asked_for_a_method(monkeypatch):
    lazy = ModuleType("lazy")
    lazy.__getattr__ = lambda name: importlib.import_module(f"lazy.{name}")
    monkeypatch.setitem(sys.modules, "lazy", lazy)
    assert not _name_of(SimpleNamespace(__module__="lazy", __qualname__="Model.predict"))


@pytest.mark.ci
def test_a_replaced_file_with_the_same_footer_and_time_is_read_again(node):
    worker = node.warm_up()
    before = node.file.stat()
    node.write([*range(7), 8, 7, *range(9, ROWS)])
    os.utime(node.file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert ([8], {worker}) == (node.find_row(), node.idle_workers())
    node.write(range(5, ROWS + 5))  # The earlier footer's bounds would exclude the row.
    os.utime(node.file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert before.st_size == node.file.stat().st_size
    assert ([ROWS - 1], {worker}) == (node.find_row(ROWS + 4), node.idle_workers())


def test_a_memory_limit_or_time_zone_does_not_reach_the_shared_process(node):
    worker = node.warm_up()
    assert [7] == node.find_row(memory="1G") == node.find_row(env={"TZ": "Asia/Tokyo"})
    wait_until(lambda: {worker} == node.idle_workers())  # The isolated process may still be ending.
    limits = read_proc(worker, "limits").splitlines()
    assert any(line.startswith(b"Max data size") and line.count(b"unlimited") for line in limits)
    assert ([7], {worker}) == (node.find_row(), node.idle_workers())


def test_neither_a_failed_query_nor_a_dead_process_harms_the_next_query(node):
    node.warm_up()
    with pytest.raises(BadQuery, match="on purpose"):
        node.read().filter("error('on purpose ' || n)").collect(retries=0)
    os.kill(node.warm_up(), signal.SIGKILL)
    assert [7] == node.find_row()


def test_a_failed_query_that_can_be_resumed_releases_its_processes(tmp_path):
    nodes = Nodes(tmp_path)
    try:
        node = Node(nodes("node", "--slots", "2"), tmp_path)
        # A failure ends the task's own process, so the first stage must have started a second one.
        (copy := tmp_path / "copy.parquet").write_bytes(node.file.read_bytes())
        both = node.read([node.file.as_uri(), copy.as_uri()])
        total = both.agg(count="count(*)", most="max(n)")
        with pytest.raises(BadQuery, match="on purpose"):
            total.filter("error('on purpose ' || count)").collect(retries=0, single_task=False)
        assert node.idle_workers()
    finally:
        nodes.stop()


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_idle_processes_end_with_an_installation_and_with_the_node(end, tmp_path, monkeypatch):
    (packages := tmp_path / "packages").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(packages))
    nodes = Nodes(tmp_path)
    try:
        node = Node(nodes("node", "--slots", "1", fork=False), tmp_path)
        node.warm_up()
        (packages / "installed.py").touch()
        wait_until(lambda: not node.workers())
        node.warm_up()
        processes = list_descendants(node.daemon.pid)
        getattr(node.daemon, end)()
        wait_until(lambda: not any(read_proc(pid, "cmdline") for pid in processes))
    finally:
        nodes.stop()


@pytest.mark.slow
def test_an_idle_worker_returns_the_memory_of_a_large_query(node, tmp_path):
    worker = node.warm_up()

    def measure():
        assert {worker} == node.idle_workers()
        return int(read_proc(worker, "statm").split()[1]) * os.sysconf("SC_PAGE_SIZE")

    limit = measure() + (64 << 20)
    keys = pa.table({"key": range(4_000_000)})
    parquet.write_table(keys, tmp_path / "keys.parquet")
    distinct = node.read((tmp_path / "keys.parquet").as_uri()).group_by("key").count()
    (job,) = distinct.agg(n="sum(count)").collect().jobs
    assert max(stage.timing.peak_bytes for stage in job.status().stages) > limit
    wait_until(lambda: measure() < limit)


@pytest.mark.slow
def test_an_idle_worker_returns_the_memory_of_a_query_by_stages(node, tmp_path):
    parquet.write_table(pa.table({"key": range(200_000)}), tmp_path / "keys.parquet")
    distinct = node.read((tmp_path / "keys.parquet").as_uri()).group_by("key").count()
    distinct.agg(n="sum(count)").collect(single_task=False)
    (worker,) = node.idle_workers()

    def measure():
        return int(read_proc(worker, "statm").split()[1]) * os.sysconf("SC_PAGE_SIZE")

    time.sleep(1)  # The process finishes its reset.
    limit = measure() - (8 << 20)
    wait_until(lambda: measure() < limit)
    assert ([7], {worker}) == (node.find_row(), node.idle_workers())


def test_memory_is_released_without_glibc(monkeypatch):
    steps = []
    pool = SimpleNamespace(release_unused=lambda: steps.append("Arrow's pool"))
    monkeypatch.setattr("ctypes.CDLL", lambda _: SimpleNamespace())
    monkeypatch.setattr(pa, "default_memory_pool", lambda: pool)
    monkeypatch.setattr("peerdisco.worker.process.sharing.reset_peak", lambda: steps.append("peak"))
    release_free_memory()
    assert steps == ["Arrow's pool", "peak"]
