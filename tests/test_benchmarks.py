"""Benchmarks run and end with one JSON object; nobody else notices when what they use changes."""

import json
import subprocess
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import pytest

BENCHMARKS = Path(__file__).parent.parent / "benchmarks"
PATIENCE_S = 280


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("name", "options", "measured"),
    [
        (
            "ddfs",
            "--only get,tls,append,tags --megabytes 4 --repeat 1 --seconds 0.5 --tags 100",
            ("put_mb_s", "get_mb_s", "get_tls_mb_s", "append_hot_per_s", "append_many_per_s"),
        ),
        ("record_loop", "--megabytes 1 --rounds 1", ()),
        (
            "jobs",
            # With less, the loop may take under one tick of the CPU clock.
            "--only wordcount,sort,pagerank --peers= --size 0.05 --rounds 1",
            ("wordcount_x_loop", "sort_x_loop", "pagerank_x_loop"),
        ),
    ],
)
def test_a_benchmark_measures(name, options, measured):
    script = BENCHMARKS / f"{name}.py"
    command = [sys.executable, str(script), *options.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout.splitlines()[-1])
    assert all(figures[key] > 0 for key in measured)
    assert figures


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


def test_a_peer_that_hangs_ends_or_errs_loses_only_that_figure(tmp_path, monkeypatch, capsys):
    for name, text in (("peer", PEER), ("sound", SOUND)):
        (tmp_path / name).write_text(f"#!{sys.executable}{text}")
        (tmp_path / name).chmod(0o700)
    (tmp_path / "inputs").mkdir()
    monkeypatch.syspath_prepend(BENCHMARKS)
    jobs = import_module("jobs")
    monkeypatch.setattr(jobs.peers, "python", lambda: tmp_path / "peer")
    monkeypatch.setattr(sys, "executable", tmp_path / "sound")
    works = ["wordcount", "groupby", "sort", "join"]
    costs = jobs.compare(tmp_path / "inputs", works, ["dask"], 2, 3.0)
    assert [None, None, None, [1, 1]] == [costs[work].get("dask") for work in works]
    assert [[2, 2]] * 4 == [costs[work]["peerdisco"] for work in works]
    assert 1 == capsys.readouterr().out.count("dask: no answer within 3 s")
    with suppress(FileNotFoundError):
        assert ") Z " in Path(f"/proc/{(tmp_path / 'child').read_text()}/stat").read_text()
