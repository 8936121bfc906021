"""Which queries count as small, and how they run on a real node whose slots are all taken."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction
from functools import partial

import pyarrow as pa
import pytest
from pyarrow import feather, parquet

import peerdisco
from peerdisco.dataset.execution import ways
from peerdisco.worker.process.task import EXTRA_OOM_SCORE, OOM_SCORE
from tests.peerdisco.end_to_end.conftest import CommandLine, Nodes, wait_until
from tests.peerdisco.end_to_end.datasets.observing import (
    capture_spec,
    list_descendants,
    read_proc,
)

ROWS = 60_000
SLOW = "sum(length(sha256(repeat(n::varchar, 100_000))))"
"""Takes far longer than any test waits."""


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("full"))
    try:
        yield nodes("node", "--slots", "1")
    finally:
        nodes.stop()


@pytest.fixture
def numbers(daemon, tmp_path, monkeypatch):
    monkeypatch.setenv("PEERDISCO", daemon.http)
    parquet.write_table(pa.table({"n": range(ROWS)}), tmp_path / "numbers.parquet")
    return peerdisco.read(tmp_path / "numbers.parquet")


@pytest.fixture
def batch(numbers):
    job = peerdisco.Job("batch").run(input=["raw://1", "raw://2"], map=lambda *_: time.sleep(600))
    wait_until(lambda: job.status().stages[0].running, "the batch job runs")
    yield job
    job.purge()


def is_small(action, *arguments, **options):
    return capture_spec(action, *arguments, **options).is_small_sql


def test_only_queries_without_code_of_the_user_are_small(numbers):
    assert is_small(numbers.collect)
    assert not is_small(numbers.map(str).collect)
    assert not is_small(peerdisco.from_items([Fraction(1, 2)]).collect)


def list_local_sources(folder):
    """Yield the arguments of `read` for a small file in each format."""
    from deltalake import write_deltalake

    from tests.iceberg import open_catalog

    table = pa.table({"n": [1, 2], "day": ["2026-01-02", "2026-01-03"]})
    for suffix in ("csv", "csv.gz", "jsonl", "parquet", "xlsx"):
        peerdisco.from_items(table).write(folder / f"a.{suffix}", runner="inline")
        yield folder / f"a.{suffix}", {}
        yield folder / f"a.{suffix}", {"filename": True, "schema": {"n": float}}
    (folder / "a.json").write_text('[{"n": 1, "tags": {"a": [1]}}]')
    (folder / "a.log").write_bytes("café\n".encode("latin-1"))
    (folder / "a.warc").write_bytes(b"WARC/1.1\r\nContent-Length: 0\r\n\r\n\r\n\r\n")
    feather.write_feather(table, folder / "a.arrow")
    write_deltalake(folder / "delta", table, partition_by="day")
    yield from ((folder / name, {}) for name in ("a.json", "a.warc", "a.arrow", "delta"))
    yield folder / "a.log", {"encoding": "latin-1"}
    yield folder / "a.csv", {"format": "files"}
    yield folder / "a.csv", {"format": "files", "decompress": False}
    with open_catalog(folder, f"file://{folder}/lake") as catalog:
        iceberg = catalog.create_table("shop.numbers", table.schema)
        iceberg.append(table)
        yield iceberg, {}


@pytest.mark.ci
@pytest.mark.usefixtures("numbers")
def test_every_built_in_reader_of_local_files_makes_a_small_query(tmp_path):
    for source, options in list_local_sources(tmp_path):
        rows = peerdisco.read(source, **options)
        assert is_small(rows.take, 1), (source, options)
        assert is_small(rows.count), (source, options)


def test_large_inputs_and_large_joins_are_not_small(numbers, monkeypatch):
    assert not is_small(numbers.join(numbers.select(m="n"), how="cross").count)
    monkeypatch.setattr(ways.EXTRA_SLOT, "column_bytes_max", ROWS)
    assert not is_small(numbers.agg(total="sum(n)").collect)
    assert not is_small(numbers.agg(total="sum(n)").collect, single_task=False)
    assert is_small(numbers.take, 5)


@pytest.mark.ci
def test_small_queries_of_every_plan_finish_beside_a_batch_job(numbers, batch, tmp_path):
    total = numbers.agg(total="sum(n)")
    for single_task in (True, False):
        assert list(total.collect(single_task=single_task).rows()) == [(sum(range(ROWS)),)]
    assert numbers.take(1) == [{"n": 0}]
    (tmp_path / "a.csv").write_text("n\n1\n2\n")
    assert peerdisco.read(tmp_path / "a.csv").join(numbers, on="n").count() == 2
    peerdisco.from_items([{"n": 1}]).write("tag://log", mode="append")
    assert peerdisco.read("tag://log").count() == 1
    assert not batch.status().stages[0].done


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_an_extra_task_is_counted_and_is_the_kernels_first_choice(daemon, numbers, batch):
    def list_scores():
        return [read_proc(pid, "oom_score_adj") for pid in list_descendants(daemon.pid)]

    cluster = peerdisco.connect()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(numbers.agg(total=SLOW).collect, name="slow")
        try:
            wait_until(lambda: cluster.status().slots_busy == 2, "the extra task is counted")
            wait_until(lambda: EXTRA_OOM_SCORE in list_scores(), "the task has its score")
            assert OOM_SCORE in list_scores()
            assert "2 of 1 slots busy (1 extra)" in CommandLine()("status", peer=daemon.http).stdout
        finally:
            cluster.kill(next(iter(cluster.all_jobs("slow@"))).name)


@pytest.mark.slow
def test_long_queries_do_not_keep_the_extra_slots_from_a_short_one(numbers, batch):
    def list_attempts(name):
        return [
            one for job in cluster.all_jobs(f"{name}@") for one in cluster.job(job.name).attempts
        ]

    cluster = peerdisco.connect()
    with ThreadPoolExecutor(3) as pool:
        try:
            for name in ("first", "second", "third"):
                pool.submit(numbers.agg(total=SLOW).collect, name=name)
                wait_until(partial(list_attempts, name), f"the {name} query runs")
            assert list(numbers.agg(total="sum(n)").collect().rows()) == [(sum(range(ROWS)),)]
            assert list_attempts("first")
            assert cluster.status().slots_busy <= 3
            assert not batch.status().stages[0].done
            batch.kill()
            cluster.kill(next(iter(cluster.all_jobs("first@"))).name)
            wait_until(lambda: list_attempts("second") or list_attempts("third"), "one runs again")
        finally:
            for job in cluster.jobs(state="active").jobs:
                cluster.kill(job.name)


def test_a_setting_extends_extra_slots_to_a_map(tmp_path):
    nodes = Nodes(tmp_path)
    try:
        peer = nodes("node", "--slots", "1", "--set", "coordination.extra_slots_level=2").http
        batch = peerdisco.Job(peer=peer).run(input=["raw://1"], map=lambda *_: time.sleep(600))
        wait_until(lambda: batch.status().stages[0].running, "the batch job runs")
        assert list(peerdisco.map(abs, [-1, -2], peer=peer)) == [1, 2]
    finally:
        nodes.stop()
