"""Queries, failed jobs and runs of the last release continue on an upgraded node."""

import os
import subprocess
import sys
import time

import pytest

from tests.released.nodes import LAST, ROOT, Node, environment

pytest.importorskip("duckdb")

PROGRAM = """
import sys
from pathlib import Path
from peerdisco import read

Path("a.csv").write_text(
    ";n;price;day;at;ok;name;paid;late\\n"
    "0;1;1.234,5;31.12.2026;2026-01-05 10:00:00Z;true;ada;1,25;\\n"
    "1;2;NA;01.02.2026;2026-01-05 11:00:00+01:00;FALSE;;3;\\n"
    "2;3;;;;;ben;lost;\\n"
)
Path("b.jsonl").write_text('{"n": 1, "tags": ["x"]}\\n{"n": 2, "w": 0.5}\\n')
peer, options = sys.argv[1], {"max_bad_records": 1, "retries": 0}
table = read("a.csv", schema={"paid": "decimal(9, 2)"}, peer=peer)
lines = read("b.jsonl", peer=peer)
print(table.join(lines, "n").sort("n desc").collect(**options).to_arrow().to_pylist())
lines.map(dict).write("tag://earlier")
print(read("tag://earlier", peer=peer).group_by().agg(n="sum(n)").take(1), table.count())
days = table.select("n", "name", "day")
for mode in ("replace", "append", "replace_partitions", "append"):
    days.write("tag://days", partition_by="day", mode=mode, **options)
stored = read("tag://days", peer=peer)
print(stored.filter("day > '2026-06-01'").count(), stored.distinct("n").sort("n").take(5))
ranked = stored.with_columns(rank="row_number() over (partition by n order by name)")
print([part.sort("n", "rank").take(9) for part in ranked.split(0.5, 0.5, seed=1)])
print(read("b.jsonl", schema={"n": int}, peer=peer).sample(0.9, seed=1).limit(1).take(1))
"""


@pytest.mark.ci
@pytest.mark.slow
def test_datasets_of_a_release_run_on_an_upgraded_node(source_of, tmp_path):
    released = source_of(LAST)
    (program := tmp_path / "program.py").write_text(PROGRAM)
    node = Node(tmp_path, "node", ("--slots", "2"))

    def run(source):
        node.run(source)
        node.wait_ready()
        command, variables = [sys.executable, program, node.http], environment(released)
        return subprocess.check_output(command, env=os.environ | variables, cwd=tmp_path, text=True)

    try:
        before, after = run(released), run(ROOT)
    finally:
        node.stop()
    assert "1234.5" in before
    assert before == after


WIDE = """
import sys
from peerdisco import from_items, sql

rows = from_items({"n": range(1000)}, tasks=2, peer=sys.argv[1])
kept = rows.filter(sql("n in $wanted", wanted=list(range(0, 600, 2))))
counts = kept.agg(total="sum(n)", **{f"c{n}": f"count(distinct n // {n})" for n in range(1, 41)})
for single_task in (True, False):
    (row,) = counts.take(1, single_task=single_task)
    print(row["total"], row["c1"], row["c40"])
"""


@pytest.mark.slow
def test_long_lists_and_wide_aggregates_run_on_a_node_of_the_release(source_of, tmp_path):
    (program := tmp_path / "program.py").write_text(WIDE)
    node = Node(tmp_path, "node", ("--slots", "2"))
    try:
        node.run(source_of(LAST))
        node.wait_ready()
        command, variables = [sys.executable, program, node.http], os.environ | environment(ROOT)
        printed = subprocess.check_output(command, env=variables, cwd=tmp_path, text=True)
    finally:
        node.stop()
    assert printed == "89700 300 15\n" * 2


RESUMED = """
import sys
from peerdisco import from_items

peer, resume, kind = sys.argv[1:]

def check(row):
    assert resume or row["n"] != 2
    return row

rows = from_items([{"n": n} for n in range(3)], tasks=3, peer=peer)
if kind == "later":  # The job fails after its first stage has finished.
    rows = rows.map(dict, schema={"n": int}).group_by("n").agg(c="count(*)").select("n")
if kind == "sorted":
    rows = rows.map(dict, schema={"n": int}).sort("n")
rows = rows.map(check, schema={"n": int})
try:
    result = rows.distinct().collect(max_cores=1, retries=0, resume=resume or None)
    print(len(list(result)), result.jobs[-1].status().stages[0].reused)
except AssertionError as error:
    print(error.__cause__.job)
"""


@pytest.mark.slow
@pytest.mark.ci("later-3")
@pytest.mark.parametrize(("kind", "reused"), [("unchanged", 2), ("later", 3), ("sorted", 3)])
def test_a_failed_query_is_resumed_after_an_upgrade(source_of, tmp_path, capfd, kind, reused):
    released = source_of(LAST)
    (program := tmp_path / "program.py").write_text(RESUMED)
    node = Node(tmp_path, "node", ("--slots", "1"))

    def run(source, resume):
        node.run(source)
        node.wait_ready()
        command = [sys.executable, program, node.http, resume, kind]
        variables = os.environ | environment(source)
        return subprocess.check_output(command, env=variables, cwd=tmp_path, text=True)

    try:
        failed = run(released, "").strip()
        assert f"3 {reused}\n" == run(ROOT, failed)
        assert "earlier release" not in capfd.readouterr().err
    finally:
        node.stop()


SORTING_RUN = """
import os, sys, time
from peerdisco import from_items

rows = from_items([{"n": n} for n in (2, 3, 1)], tasks=3).map(dict, schema={"n": int})
for order in ("n", "n desc"):
    print([row["n"] for row in rows.sort(order).collect()], flush=True)
    open(sys.argv[1] + ".sorted", "w").close()
    while not os.path.exists(sys.argv[1]):
        time.sleep(0.1)
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_sorts_work_on_an_older_node_and_in_a_run_that_an_upgrade_restarts(source_of, tmp_path):
    (tmp_path / "program.py").write_text(SORTING_RUN)
    node = Node(tmp_path, "node", ("--slots", "2"))
    upgraded = tmp_path / "upgraded"

    def call(*arguments):
        variables = os.environ | {"PEERDISCO": node.http}
        command = [sys.executable, *arguments]
        return subprocess.check_output(command, env=variables, cwd=tmp_path, text=True)

    try:
        node.run(source_of(LAST))
        node.wait_ready()
        assert call("program.py", "program.py") == "[1, 2, 3]\n[3, 2, 1]\n"
        run = call("-m", "peerdisco", "run", "--detach", "program.py", "--", upgraded).strip()
        while not upgraded.with_suffix(".sorted").exists():
            time.sleep(0.1)
        node.run(ROOT)
        node.wait_ready()
        upgraded.touch()
        assert call("-m", "peerdisco", "run", "--attach", run).endswith("[1, 2, 3]\n[3, 2, 1]\n")
    finally:
        node.stop()


PARQUET_RUN = """
import os, sys, time
from peerdisco import read

for total in ("sum(n)", "max(n)"):
    rows = read(sys.argv[2]).group_by().agg(total=total).collect()
    print(*rows.rows(), "one statement" in rows.jobs[0].status().stages[0].description, flush=True)
    open(sys.argv[1] + ".queried", "w").close()
    while not os.path.exists(sys.argv[1]):
        time.sleep(0.1)
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_statements_work_on_an_older_node_and_in_a_restarted_run(source_of, tmp_path):
    pa, parquet = map(pytest.importorskip, ("pyarrow", "pyarrow.parquet"))
    parquet.write_table(pa.table({"n": [1, 2]}), table := tmp_path / "t.parquet")
    (tmp_path / "program.py").write_text(PARQUET_RUN)
    node = Node(tmp_path, "node", ("--slots", "2"))
    upgraded = tmp_path / "upgraded"

    def call(*arguments):
        variables = os.environ | {"PEERDISCO": node.http}
        command = [sys.executable, *arguments]
        return subprocess.check_output(command, env=variables, cwd=tmp_path, text=True)

    expected = "(3,) True\n(2,) True\n"
    try:
        node.run(source_of(LAST))
        node.wait_ready()
        assert call("program.py", "program.py", table.as_uri()) == expected
        detach = "-m", "peerdisco", "run", "--detach", "program.py", "--"
        run = call(*detach, upgraded, table.as_uri()).strip()
        while not upgraded.with_suffix(".queried").exists():
            time.sleep(0.1)
        node.run(ROOT)
        node.wait_ready()
        upgraded.touch()
        assert call("-m", "peerdisco", "run", "--attach", run).endswith(expected)
    finally:
        node.stop()


APPENDING_RUN = """
import os, sys, time
from peerdisco import from_items, read

rows = from_items([{"n": n, "day": n % 2} for n in range(10)])
rows.write("tag://log", mode="append")
rows.write("tag://days", mode="append", partition_by="day")
rows.write(sys.argv[2], mode="append")
read(sys.argv[2]).filter("n > 4").write("tag://log", mode="append")
open(sys.argv[1] + ".appended", "w").close()
while not os.path.exists(sys.argv[1]):
    time.sleep(0.1)
rows.write("tag://log", mode="append")
print(read("tag://log").count(), read("tag://days").count())
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_run_that_an_upgrade_restarts_keeps_the_plans_of_its_appends(source_of, tmp_path):
    (tmp_path / "program.py").write_text(APPENDING_RUN)
    node = Node(tmp_path, "node", ("--slots", "2"))
    upgraded = tmp_path / "upgraded"

    def call(*arguments):
        command = [sys.executable, "-m", "peerdisco", "run", *arguments]
        variables = os.environ | {"PEERDISCO": node.http}
        return subprocess.check_output(command, env=variables, cwd=tmp_path, text=True)

    try:
        node.run(source_of(LAST))
        node.wait_ready()
        run = call("--detach", "program.py", "--", upgraded, (tmp_path / "out").as_uri()).strip()
        while not upgraded.with_suffix(".appended").exists():
            time.sleep(0.1)
        node.run(ROOT)
        node.wait_ready()
        upgraded.touch()
        assert call("--attach", run).endswith("25 10\n")
    finally:
        node.stop()


CSV_RUN = """
import os, sys, time
from peerdisco import read

open("a.csv", "w").write("k,n\\na,1\\nb,2\\n")
read("a.csv").sort("k").collect()
open(sys.argv[1] + ".queried", "w").close()
time.sleep(600)
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_run_whose_query_is_planned_differently_blames_the_upgrade(source_of, tmp_path):
    (tmp_path / "program.py").write_text(CSV_RUN)
    node = Node(tmp_path, "node", ("--slots", "2"))

    def call(*arguments):
        command = [sys.executable, "-m", "peerdisco", "run", "--peer", node.http, *arguments]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    try:
        node.run(source_of(LAST))
        node.wait_ready()
        run = call("--detach", "program.py", "--", tmp_path / "has").stdout.strip()
        while not (tmp_path / "has.queried").exists():
            time.sleep(0.1)
        node.run(ROOT)
        node.wait_ready()
        assert "began on another release of peerdisco" in call("--attach", run).stderr
    finally:
        node.stop()
