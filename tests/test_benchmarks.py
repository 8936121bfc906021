"""Benchmarks run and end with one JSON object; nobody else notices when what they use changes."""

import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from itertools import cycle
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests import postgres
from tests.minio import PROGRAMS

BENCHMARKS = Path(__file__).parent.parent / "benchmarks"
PATIENCE_S = 600
DIFFERENCES = ("full_query_extra_s",)
"""These figures subtract one time from another, so noise can make them zero or negative."""


@pytest.mark.slow
@pytest.mark.timeout(620)
@pytest.mark.parametrize(
    ("name", "options", "measured"),
    [
        (
            "ddfs",
            "--only get,tls,append,tags --megabytes 1 --repeat 1 --seconds 0.2 --tags 10",
            ("put_mb_s", "get_mb_s", "get_tls_mb_s", "append_hot_per_s", "append_many_per_s"),
        ),
        ("ddfs", "--only rebuild --rebuild-megabytes 160", ("rebuild_mb_s", "rebuild_peers")),
        (
            "functions",
            "--only tiny,submit,sweep --peers= --size 0.004 --rounds 1",
            ("sweep_x_local",),
        ),
        ("calls", "--size 0.002 --rounds 1", ("async_x_loop", "rate_used", "lookup_growth")),
        (
            "inference",
            "--only sleep,next_day,overlap --size 0.02",
            ("sleep_x_ideal", "next_day_share", "overlap_x_ideal"),
        ),
        ("search", f"--pages {BENCHMARKS.parent / 'webui'}", ("index_x_loop", "lookup_growth")),
        ("programs", "--size 0.05 --rounds 1", ("restart_s", "full_query_extra_s")),
        pytest.param(
            "databases",
            "--size 0.001 --rounds 1",
            ("read_x_copy", "write_x_copy", "worker_mb"),
            marks=pytest.mark.skipif(not postgres.IS_INSTALLED, reason=postgres.MISSING),
        ),
        (
            "everyday",
            "--only tables --size 0.005",
            ("tables_x_duckdb", "tables_x_polars", "frame_x_duckdb"),
        ),
        ("arrow_batches", "--size 0.001 --rounds 1", ("inline_x_driver", "cluster_x_driver")),
        ("reuse", "--size 0.0002 --rounds 1", ("first_x_plain", "resumed_x_first")),
        (
            "pages",
            "--size 0.002 --seconds 0.8",
            ("page_ms_max", "loop_ms_max", "cold_ms_max"),
        ),
        pytest.param("soak", "", ("purged", "memory_mb"), marks=pytest.mark.slow),
        ("large", "--only cost", ("job_cpu_ms_1",)),
        ("scale", "--only operations", ()),
        (
            "raft",
            "--rounds 1 --seconds 0.2 --kills 1 --idle 0.2 --no-planted --peers=",
            ("fsync_ops_w256", "fsync_ops_100_groups", "failover_ms_p50", "idle_1000_formed_s"),
        ),
        ("record_loop", "--megabytes 1 --rounds 1", ()),
        (
            "jobs",
            # With less, the loop may take under one tick of the CPU clock.
            "--only wordcount,sort,pagerank --peers= --size 0.02 --rounds 1",
            ("wordcount_x_loop", "sort_x_loop", "pagerank_x_loop"),
        ),
        pytest.param(
            "volume",
            "--only wide,sort,save,words,table,feed,sim --peers= --size 0.00002",
            (
                "wide_daemon_mb",
                "sort_growth",
                "save_client_mb",
                "sim_10tb_coordinator_mb",
                "loop_ms_per_task",
            ),
            marks=pytest.mark.skipif(
                not all(map(find_spec, ("fsspec", "numpy", "pyarrow"))),
                reason="needs fsspec, numpy and pyarrow",
            ),
        ),
    ],
)
def test_a_benchmark_measures(name, options, measured):
    script = BENCHMARKS / f"{name}.py"
    command = [sys.executable, str(script), *options.split()]
    trial = {**os.environ, "BENCH_TRIAL": "1"}
    done = subprocess.run(command, capture_output=True, text=True, env=trial, timeout=PATIENCE_S)
    assert done.returncode == 0, done.stdout + done.stderr
    figures = json.loads(done.stdout.splitlines()[-1])
    for key in measured:
        lower_bound = -PATIENCE_S if key in DIFFERENCES else 0
        assert figures[key] > lower_bound, key
    assert figures


@pytest.mark.slow
@pytest.mark.timeout(620)
@pytest.mark.skipif(
    not (find_spec("duckdb") and Path(sys.executable).with_name("tpchgen-cli").exists()),
    reason="needs duckdb and tpchgen-cli",
)
def test_datasets_are_measured():
    # With less, DuckDB may take under one tick of the CPU clock.
    options = "--queries q3 --peers= --size 0.04 --rounds 1"
    keys = "tpch_equal tpch_x_duckdb tpch_x_duckdb_unhinted words_x_job spill_worker_mb"
    keys += " window_x_duckdb tiny_query_x_job upsert_x_rewrite"
    keys += " small_files_x_few tiny_query_requests slow_rows_x_map pruned_join_x_filter"
    test_a_benchmark_measures("datasets", options, keys.split())


@pytest.mark.slow
@pytest.mark.timeout(620)
@pytest.mark.skipif(not find_spec("duckdb"), reason="needs duckdb")
def test_scaling_and_uneven_keys_are_measured():
    options = "--only jobs,shuffles,texts,sleep --peers= --size 0.1 --rounds 1 --before HEAD"
    keys = ["jobs_speedup_48", "jobs_cpu_48_x_before", "boundary_ms"]
    test_a_benchmark_measures("scaling", options, keys)
    options = "--only left,sort --peers= --size 0.001"
    test_a_benchmark_measures("uneven", options, ["skew_x_even"])


@pytest.mark.quick
def test_the_model_counts_waves_links_cores_and_the_busiest_event_loop(monkeypatch):
    monkeypatch.syspath_prepend(BENCHMARKS)
    model = import_module("scaling_parts.model")
    two_waves = model.Stage([1.0] * 49, [0] * 49, 0, after=[])
    gathering = model.Stage([1.0], [600_000_000], 0, after=[0])
    trace = model.Trace([two_waves, gathering], client_s=0.5, real_s=0.0)
    assert model.compute_elapsed(trace) == 3.5
    assert model.compute_elapsed(trace, gigabits=1) == pytest.approx(3.5 + 4)
    assert model.compute_elapsed(trace, cores=2) == 0.5 + 24.5 + 1
    trace.stage_wait_s, trace.wide_wait_s = 0.125, 0.25
    assert model.compute_elapsed(trace) == 3.5 + 0.125 + 0.25
    trace.stage_wait_s = trace.wide_wait_s = 0.0
    trace.loop_s = [5.0, 1.0]
    assert model.compute_elapsed(trace) == pytest.approx(0.5 + 4.8 + 1 + 1)
    assert model.compute_critical_path(trace) == 3.5
    causes = {"client": 0.5, "tasks": 50 / 48, "idle_slots": 3 - 50 / 48, "daemons": 3.8}
    assert model.split_elapsed(trace, gigabits=1) == pytest.approx(causes | {"links": 4})


@pytest.mark.slow
def test_warm_environments_are_measured(wheels):
    options = "--only environment --size 0 --rounds 1"
    test_a_benchmark_measures("functions", options, ("warm_environment_x_plain",))


@pytest.mark.slow
@pytest.mark.skipif(not (PROGRAMS.is_dir() and find_spec("s3fs")), reason="needs MinIO and s3fs")
def test_a_commit_is_measured():
    test_a_benchmark_measures("commit", "--parts 3 --delay-ms 1", ("s3fs_mv_per_part_s",))


PEER = """
import json, os, subprocess, sys, time

for work in map(str.strip, sys.stdin):
    if work == "wordcount":
        child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
        open(sys.argv[-1] + "/../child", "w").write(str(child.pid))
        time.sleep(600)
    if work == "groupby":
        os._exit(1)
    answer = {"works": [], "cpu_s": 1, "seconds": 1, "summary": [work == "sort"]}
    print(json.dumps(answer), flush=True)
"""
SOUND = """
import json, sys

for work in sys.stdin:
    print(json.dumps({"works": [], "cpu_s": 2, "seconds": 1, "summary": [False]}), flush=True)
"""


def test_a_compared_system_that_hangs_exits_or_fails_loses_only_that_figure(
    tmp_path, monkeypatch, capsys
):
    for name, text in (("peer", PEER), ("sound", SOUND)):
        (tmp_path / name).write_text(f"#!{sys.executable}{text}")
        (tmp_path / name).chmod(0o700)
    (tmp_path / "inputs").mkdir()
    monkeypatch.syspath_prepend(BENCHMARKS)
    jobs = import_module("jobs")
    monkeypatch.setattr(jobs.peers, "python", lambda _: tmp_path / "peer")
    monkeypatch.setattr(sys, "executable", tmp_path / "sound")
    works = {work: work for work in ("wordcount", "groupby", "sort", "join")}
    names = ("loop", "peerdisco", "dask")
    runs = jobs.compare("jobs_parts", tmp_path / "inputs", works, names, 2, 3.0)
    figures = jobs.answers(runs, jobs.QUESTIONS)
    assert [None, None, None, 2] == [figures[f"{work}_x_peer"] for work in works]
    assert [2] * 4 == [len(runs[work]["peerdisco"]) for work in works]
    assert 1 == capsys.readouterr().out.count("dask: no answer within 3 s")
    with suppress(FileNotFoundError):
        assert ") Z " in Path(f"/proc/{(tmp_path / 'child').read_text()}/stat").read_text()


def test_systems_alternate_until_a_ratio_is_known_and_clear_losers_are_dropped(monkeypatch):
    monkeypatch.syspath_prepend(BENCHMARKS)
    comparison, turns = import_module("common_parts.comparison"), []
    costs = {"peerdisco": cycle([1]), "ray": cycle([1.9, 2.1]), "spark": cycle([9, 11])}
    costs["loop"] = cycle([0.5, 2])

    def system(package, name, *_):
        def do(work):
            turns.append(name)
            return {"cpu_s": next(costs[name]), "seconds": 1, "summary": [1]}

        return SimpleNamespace(name=name, works=lambda: ["sort"], do=do, close=lambda: None)

    monkeypatch.setattr(comparison, "System", system)
    asked = {"peer": ["spark", "ray"], "loop": ["loop"]}
    asked = {key: comparison.Question("sort", others) for key, others in asked.items()}
    runs = comparison.compare("", Path(), {"sort": ""}, [*costs], 20, 1, asked.values())
    assert [*costs, *reversed(costs)] == turns[:8]
    assert {"peerdisco": 20, "ray": 9, "spark": 5, "loop": 20} == Counter(turns)
    figures = comparison.answers(runs, asked)
    assert 0.5 == figures["peer"]
    assert {"low": 0.48, "high": 0.52, "rounds": 9, "known": True} == figures["peer_range"]
    assert not figures["loop_range"]["known"]


def test_the_volume_benchmark_detects_wrong_results(tmp_path, monkeypatch):
    pa = pytest.importorskip("pyarrow")
    pytest.importorskip("numpy")
    parquet = pytest.importorskip("pyarrow.parquet")
    monkeypatch.syspath_prepend(BENCHMARKS)
    lines, words = (import_module(f"volume_parts.{name}") for name in ("lines", "words"))
    run = import_module("volume_parts.run").Run(tmp_path, [], [], 0.00001, 1.0, {})
    run.output.mkdir()

    def read(part, pairs):
        for name, some in (("a", pairs[:5]), ("b", pairs[5:])):
            table = pa.Table.from_pylist([{"key": key, "value": value} for key, value in some])
            parquet.write_table(table, run.output / name)
        return part.read(run.output)

    [expected] = lines.write(run, 1)
    text = sorted(run.new_input(0, ".txt").read_bytes().splitlines(keepends=True))
    pairs = [(line[:10], line[10:]) for line in text]
    assert (expected, True) == read(lines, pairs)
    assert (expected, False) == read(lines, pairs[5:] + pairs[:5])
    (one, first), (other, second), *rest = pairs
    assert expected != read(lines, [(one, second), (other, first), *rest])[0]

    expected = words.write(run)
    counts = Counter(word for path in run.input.iterdir() for word in path.read_text().split())
    assert (expected, True) == read(words, counts.most_common())
    (word, count), (rarer, fewer), *rest = counts.most_common()
    assert (expected, False) == read(words, [(word, count - 1), (word, 1), (rarer, fewer), *rest])
    assert expected != read(words, [(word, fewer), (rarer, count), *rest])[0]
