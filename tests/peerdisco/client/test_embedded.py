"""An embedded node stops with its program and leaves nothing behind."""

import os
import subprocess
import sys

import pytest

from peerdisco.client.resolve import is_node
from peerdisco.client.target import LOCAL

PROGRAM = """
import concurrent.futures.thread, sys, threading
{before}
from peerdisco import DDFS

files = DDFS(":embedded:")
files.push("t", __file__)
print(len(files.urls("t")))
"""


@pytest.mark.skipif(is_node(LOCAL), reason="needs this machine to run no node on port 8989")
@pytest.mark.parametrize("before", ["", "del threading._register_atexit"], ids=["", "fallback"])
def test_the_node_is_stopped_even_without_the_private_hook_of_python(tmp_path, before):
    """`embedded.py` uses a hook of `threading` that is not public."""
    (tmp_path / "program.py").write_text(PROGRAM.format(before=before))
    environment = {k: v for k, v in os.environ.items() if not k.startswith("PEERDISCO")}
    done = subprocess.run(
        [sys.executable, str(tmp_path / "program.py")],
        capture_output=True,
        env={**environment, "TMPDIR": str(tmp_path), "HOME": str(tmp_path)},
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stdout == "1\n"
    [line] = done.stderr.splitlines()
    assert "started an embedded node" in line
    assert ["program.py"] == [entry.name for entry in tmp_path.iterdir()]


QUERIES = """
import os, sys
import peerdisco
from peerdisco import Job, read

with open("sales.csv", "w") as file:
    print("shop,amount", "north,3", "south,5", "north,4", sep="\\n", file=file)
sales = read("*.csv")
totals = sales.group_by("shop").agg(total="sum(amount)").sort("shop").collect()
written = sales.write("out/copy.parquet")
first = sales.head(1)
if not os.fork():
    sys.exit()
os.wait()
assert list(totals.rows()) == [("north", 7), ("south", 5)]
print("queries are done", file=sys.stderr)

os.remove("sales.csv")  # Nothing may be computed again.
(job,) = totals.jobs
assert [(stage.records_in, stage.records_out) for stage in job.status().stages] == [(3, 2)]
assert Job(written.name).done()
doubled = Job().run(input=job.wait(), map=lambda row, params: [(row[0], 2 * row[1])])
assert sorted(doubled.result()) == [("north", 14), ("south", 10)]
assert all(urls[0].startswith("blob:") for urls in job.wait())
listed = {summary.name: summary.subject for summary in peerdisco.connect().all_jobs("dataset")}
assert listed == dict.fromkeys([job.name, written.name, first.jobs[0].name], "of *.csv")
"""


@pytest.mark.skipif(is_node(LOCAL), reason="needs this machine to run no node on port 8989")
def test_small_queries_start_the_node_only_when_their_jobs_are_needed(tmp_path):
    pytest.importorskip("duckdb")
    (tmp_path / "program.py").write_text(QUERIES)
    environment = {k: v for k, v in os.environ.items() if not k.startswith("PEERDISCO")}
    done = subprocess.run(
        [sys.executable, "-W", "ignore::DeprecationWarning", "program.py"],
        capture_output=True,
        cwd=tmp_path,
        env={**environment, "TMPDIR": str(tmp_path), "HOME": str(tmp_path)},
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    before, notice = done.stderr.splitlines()
    assert before == "queries are done"
    assert "started an embedded node" in notice
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["out", "program.py"]


UNTIDY = """
import logging, os
logging.basicConfig(level=logging.DEBUG)
import peerdisco

report = open("report.txt", "w")
def keeps_the_globals_in_a_cycle(): pass
peerdisco.connect(":embedded:")
os.environ["LATER"] = "set"
report.write(*peerdisco.map(lambda name: os.environ[name], ["LATER"], peer=":embedded:"))
"""


@pytest.mark.ci
def test_the_node_leaves_the_programs_logging_and_open_files_alone(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", UNTIDY],
        capture_output=True,
        cwd=tmp_path,
        env={**os.environ, "HOME": str(tmp_path)},
        text=True,
        timeout=60,
        check=True,
    )
    [line] = done.stderr.splitlines()
    assert "started an embedded node" in line
    assert (tmp_path / "report.txt").read_text() == "set"
