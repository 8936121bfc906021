"""Everything that a program can define in today's Python means the same in its tasks.

The samples are text files, because some of them need Python 3.15. Each program is a new process, so
that its first job runs before anything has evaluated a hint.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

SAMPLES = Path(__file__).with_name("language")
INTERFACES = (
    "map",
    "remember",
    "per_process",
    "executor",
    "joblib",
    "job",
    "cache",
    "call",
    "rows",
)
DRIVER_NEEDS = (
    *("PROBES", "MARKERS", "PAGE", "Cell", "Describer", "Line", "Made", "Order", "Point", "Shelf"),
    *("Visit", "describe", "describe_row", "echo", "find_marker", "map_probe"),
)


def write_program(folder, place="script"):
    """Write the samples into the script itself, or into a module beside it."""
    for library in ("attrs", "pydantic", "joblib", "duckdb"):
        pytest.importorskip(library)
    parts = ["constructs.txt", *["constructs_315.txt"] * (sys.version_info >= (3, 15))]
    source = "".join((SAMPLES / part).read_text() for part in parts)
    source = source.replace("open(TRACE", f"open({str(folder / 'trace')!r}")
    (folder / "lazy_helper.py").write_text("def twice(number):\n    return 2 * number\n")
    (folder / "lazy_hint.py").write_text("class Unused: ...\n")
    if place == "module":
        (folder / "constructs.py").write_text(source)
        source = f"from constructs import {', '.join(DRIVER_NEEDS)}\n"
    (folder / "program.py").write_text(source + (SAMPLES / "driver.txt").read_text())


def run(node, folder, *arguments):
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=folder,
        env={**os.environ, "PEERDISCO": node.http},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def check(report, folder):
    assert report["local"] == report["first"]
    assert report["local"] == report["second"]
    assert not (folder / "trace").exists(), (folder / "trace").read_text()


@pytest.mark.ci("executor-script")
@pytest.mark.parametrize("place", ["script", "module"])
@pytest.mark.parametrize("interface", INTERFACES)
def test_definitions_arrive_unchanged_in_the_first_job_and_in_the_second(
    three, tmp_path, interface, place
):
    write_program(tmp_path, place)
    check(run(three[0], tmp_path, "program.py", interface, f"{interface}-{place}"), tmp_path)


def test_definitions_arrive_unchanged_from_a_program_that_runs_on_the_cluster(three, tmp_path):
    write_program(tmp_path)
    check(run(three[0], tmp_path, "-m", "peerdisco", "run", "program.py", "--", "map"), tmp_path)


POOLS = """
import concurrent.futures, json, multiprocessing
import peerdisco
from shapes import Square

OFFSET = 1

def area(side):
    return Square(side * side + OFFSET)

def areas(method):
    context = multiprocessing.get_context(method)
    with context.Pool(1) as pool, concurrent.futures.ProcessPoolExecutor(1, context) as executor:
        return [square.area for square in (*pool.map(area, [2]), *executor.map(area, [3]))]

if __name__ == "__main__":
    seen = list(peerdisco.map(areas, [None, "spawn"]))
    with peerdisco.Executor() as executor:
        for OFFSET in (1, 2):
            seen.append(executor.submit(areas, None).result())
    rows = peerdisco.from_items([{"method": "forkserver"}])
    seen.append(rows.with_columns(areas=peerdisco.call(areas, "method")).take(1)[0]["areas"])
    print(json.dumps(seen))
"""


def test_the_children_of_a_pool_find_the_functions_of_the_program(three, tmp_path):
    pytest.importorskip("duckdb")
    (tmp_path / "shapes.py").write_text(
        "from dataclasses import dataclass\n@dataclass\nclass Square:\n    area: int\n"
    )
    (tmp_path / "program.py").write_text(POOLS)
    assert [[5, 10]] * 3 + [[6, 11]] * 2 == run(three[0], tmp_path, "program.py")
