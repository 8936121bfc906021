"""Programs as people run them, on a cluster of two nodes that all tests here share."""

import os
import subprocess
import sys

import pytest

TIMEOUT_S = 100


@pytest.fixture
def environment(nodes):
    """Of a program that uses the cluster."""
    kept = {name: value for name, value in os.environ.items() if name != "PEERDISCO_SHOW"}
    return {**kept, "PEERDISCO": nodes[0].address, "PYTHONUTF8": "1"}


@pytest.fixture
def run(environment, tmp_path):
    """Runs Python with arguments in a folder of the test; returns what the program prints."""

    def run(*arguments, stdin=""):
        done = subprocess.run(
            [sys.executable, *map(str, arguments)],
            input=stdin,
            capture_output=True,
            cwd=tmp_path,
            env=environment,
            encoding="utf-8",
            timeout=TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run
