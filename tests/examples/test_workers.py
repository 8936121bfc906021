"""The workers in `examples/workers/` speak the protocol, and count words on a cluster."""

import shutil
import subprocess
from pathlib import Path

import pytest

WORKERS = Path(__file__).parents[2] / "examples/workers"


@pytest.fixture(params=["wordcount.sh", "wordcount.c"])
def worker(request, tmp_path):
    """An example, compiled where it has to be."""
    source = WORKERS / request.param
    if source.suffix != ".c":
        return source
    if (compiler := shutil.which("cc")) is None:
        pytest.skip("needs a C compiler")
    program = tmp_path / "wordcount"
    subprocess.run([compiler, "-Wall", "-Werror", "-O2", "-o", program, source], check=True)
    return program


def test_an_example_passes_the_check(run, worker, tmp_path, environment):
    (odd := tmp_path / "100% für mich").mkdir()  # a node's data may be in any directory
    environment["TMPDIR"] = str(odd)
    for stage in ("map", "reduce"):
        printed = run("-m", "peerdisco", "worker", "check", "--stage", stage, worker)
        assert ["ok"] * 4 == [line.split()[0] for line in printed.splitlines()]


def test_an_example_counts_words(run, worker, tmp_path):
    (tmp_path / "text").write_text("the cat and the dog\nThe bird\n" * 3)
    printed = run("-m", "peerdisco", "worker", "run", worker, "text")
    assert ["and\t3", "bird\t3", "cat\t3", "dog\t3", "the\t9"] == sorted(printed.splitlines())
