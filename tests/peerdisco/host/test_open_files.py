"""A node under the limit of 256 open files that a shell has on macOS."""

import subprocess
import sys
from textwrap import indent

import pytest

CLUSTER = """
import os, resource
resource.setrlimit(resource.RLIMIT_NOFILE, (256, {hard}))
from pathlib import Path
import peerdisco
from peerdisco.demo.nodes import daemons

with daemons(Path.cwd(), {nodes}, ("--slots", "4")) as nodes:
    os.environ["PEERDISCO"] = nodes[0].http
"""
MANY_FILES = """
import pyarrow
from pyarrow import parquet

paths = [Path(f"{number}.parquet").resolve() for number in range(1500)]
for number, path in enumerate(paths):
    parquet.write_table(pyarrow.table({"shop": [number], "sales": [1]}), path)
urls = [path.as_uri() for path in paths]
joined = peerdisco.read(urls[:60])
for count in range(61, 66):
    joined = joined.join(peerdisco.read(urls[:count]).select("shop"), on="shop")
for rows in peerdisco.read(urls), peerdisco.read("*.parquet"), joined:
    print(rows.filter("shop >= 0").agg(total="sum(sales)").collect(retries=0)[0]["total"])
"""
WIDE_SHUFFLE = """
job = peerdisco.Job().run(
    input=[f"raw://{number}" for number in range(300)],
    map=lambda line, _: [(key, 1) for key in range(300)],
    reduce=lambda pairs, _: [("pairs", sum(1 for _ in pairs))],
    partitions=300,
    sort=True,
    retries=0,
)
print(sum(count for _, count in peerdisco.result_iterator(job.wait())))
"""


def run(program, folder, hard, nodes=1):
    """Run a program and its daemons under the limit, and return the words that it prints."""
    done = subprocess.run(
        [sys.executable, "-c", CLUSTER.format(hard=hard, nodes=nodes) + indent(program, "    ")],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    assert 0 == done.returncode, done.stderr
    logs = [path.read_text() for path in folder.glob("*.log")]
    assert nodes == len(logs)
    assert "Too many open files" not in "".join(logs)
    return done.stdout.split()


def test_a_node_raises_the_limit_for_its_tasks(tmp_path):
    program = "print(*next(iter(peerdisco.map(resource.getrlimit, [resource.RLIMIT_NOFILE]))))"
    assert ["1000", "1000"] == run(program, tmp_path, hard=1000)


def test_queries_read_more_files_than_a_task_may_open(tmp_path):
    pytest.importorskip("duckdb")
    assert ["1500", "1500", "60"] == run(MANY_FILES, tmp_path, hard=256)


def test_a_shuffle_has_more_tasks_and_partitions_than_open_files(tmp_path):
    assert ["90000"] == run(WIDE_SHUFFLE, tmp_path, hard=256, nodes=2)
