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
        source = "from constructs import *\n"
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
