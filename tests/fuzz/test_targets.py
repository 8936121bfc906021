"""Each target of `make fuzz` passes its seeds and a few mutations, which are the same each time."""

import subprocess

import pytest

from peerdisco import native
from tests.fuzz.run import ROOT, TARGETS, engine

MUTATIONS = 100


@pytest.mark.ci("csv_splitter", "unpickler", "worker_frames")
@pytest.mark.parametrize("name", TARGETS)
def test_a_short_fuzzing_run_finds_no_crash(name, tmp_path):
    if name == "native" and native.loops is None:
        pytest.skip(native.missing)
    command = engine(name, "--folder", tmp_path, "--mutations", MUTATIONS)
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert 0 == done.returncode, done.stdout + done.stderr
    assert f"executed_units: {MUTATIONS}" in done.stdout
