"""Benchmarks run and end with one JSON object; nobody else notices when what they use changes."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

BENCHMARKS = Path(__file__).parent.parent / "benchmarks"
PATIENCE_S = 280


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("name", "options", "measured"),
    [
        (
            "ddfs",
            "--only get,tls,append,tags --megabytes 4 --repeat 1 --seconds 0.5 --tags 100",
            ("put_mb_s", "get_mb_s", "get_tls_mb_s", "append_hot_per_s", "append_many_per_s"),
        ),
        ("record_loop", "--megabytes 1 --rounds 1", ()),
        (
            "jobs",
            "--only wordcount,sort --peers= --size 0.001 --rounds 1",
            ("wordcount_x_loop", "sort_x_loop"),
        ),
    ],
)
def test_a_benchmark_measures(name, options, measured):
    script = BENCHMARKS / f"{name}.py"
    command = [sys.executable, str(script), *options.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout.splitlines()[-1])
    assert all(figures[key] > 0 for key in measured)
    assert figures
