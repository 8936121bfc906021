"""A run of an earlier release's tests passes only if they have judged this code."""

import os
import subprocess
import sys

import pytest

from tests.released.nodes import ROOT

pytestmark = pytest.mark.slow

PLUGIN = """
from pathlib import Path
from tests.released import judge
from tests.released.judge import pytest_addoption, pytest_configure

judge.EXCEPTIONS = Path("exceptions.toml")
"""
LISTED = """
[[changed]]
what = "it is another"
tests = ["test_old.py::test_listed"]
"""
PASSES = "def test_kept(): pass\n"
FAILS = "def test_listed(): assert False\n"


@pytest.mark.parametrize(
    ("tests", "options", "fault"),
    [
        (PASSES + FAILS, [], None),
        (PASSES, ["-k", "kept"], None),
        (PASSES, ["-n", "1"], "lists 'test_old.py::test_listed', which is no test"),
        ("", [], "no test has passed"),
        (PASSES + "def test_listed(): raise OSError\n", [], "1 failed"),
    ],
    ids=["as listed", "a part", "a stale entry", "nothing", "another failure"],
)
def test_only_the_listed_failures_are_excused(tmp_path, tests, options, fault):
    for name, text in (("judged.py", PLUGIN), ("exceptions.toml", LISTED), ("test_old.py", tests)):
        (tmp_path / name).write_text(text)
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-p",
            "xdist",
            "-p",
            "judged",
            *options,
        ],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    assert (1 if fault else 0) == done.returncode, done.stdout + done.stderr
    assert (fault or "1 passed") in done.stdout
