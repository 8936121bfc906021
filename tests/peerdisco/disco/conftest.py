"""Runs programs that were written for Disco, on a cluster of two nodes that all tests share."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from peerdisco.node.coordination.scheduling import retries

PROGRAMS = Path(__file__).parent / "programs"
DATA = {
    "words.txt": "It was the best of times\nit was the worst of times\n",
    "left.csv": "a,1\nb,2\nb,3\n",
    "right.csv": "b,x\na,y\n",
    "one.txt": "1",
    "two.txt": "2",
}
TIMEOUT_S = 110


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    """Disco's jobs retry often, and the pauses between the retries grow to many seconds."""
    growing = retries._grow_delay
    monkeypatch.setattr(retries, "_grow_delay", lambda *given: min(growing(*given), 0.2))


@pytest.fixture
def environment(nodes):
    """As Disco's users had set it."""
    kept = {name: one for name, one in os.environ.items() if not name.startswith("PEERDISCO_S")}
    kept.pop("PEERDISCO", None)
    return {**kept, "DISCO_MASTER": f"http://{nodes[0].address}", "DISCO_TEST_HOST": "127.0.0.1"}


@pytest.fixture
def disco(environment, tmp_path):
    """Runs a program by its name, with variables of the environment; returns what it prints."""

    def run(*arguments, **settings):
        shutil.copytree(PROGRAMS, tmp_path, dirs_exist_ok=True)
        for name, text in DATA.items():
            (tmp_path / name).write_text(text)
        done = subprocess.run(
            [sys.executable, "-m", "peerdisco.disco", *arguments],
            capture_output=True,
            cwd=tmp_path,
            env=environment | settings,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done

    return run
