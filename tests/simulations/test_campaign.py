"""Campaigns as people start them: forked runs, repeated elsewhere, kept when they fail."""

import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from peerdisco_sim import cli
from peerdisco_sim.campaign import runner
from peerdisco_sim.campaign.campaign import corpus_runs
from peerdisco_sim.campaign.result import Result
from peerdisco_sim.campaign.runner import Run, find_digest_mismatches
from peerdisco_sim.run.schedule import Fault, Schedule, read_schedule

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


def simulate(*arguments):
    return CliRunner().invoke(cli.simulate, arguments, catch_exceptions=False)


def test_forked_runs_and_fresh_interpreters_give_the_same_digests():
    """Under different hash seeds; what a fork inherits must not show."""
    options = "--swarm --seeds 1 --duration 4 --nodes 3 --repeat 1 --jobs 2 --json"
    done = subprocess.run(
        [sys.executable, "-m", "peerdisco_sim", "run", *options.split()],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        capture_output=True,
        text=True,
    )
    summary = json.loads(done.stdout.splitlines()[-1])
    assert 1 == summary["seeds"] == summary["repeated"]
    assert not [line for line in summary["complaints"] if "digest" in line], done.stdout
    assert 0 == summary["violations"], done.stdout


@pytest.mark.ci
def test_a_file_is_replayed_and_summed_up(tmp_path):
    mine = Schedule(nodes=1, duration_s=1.0, faults=(Fault(0.5, "clock_jump", "n1"),))
    file = tmp_path / "mine.json"
    file.write_bytes(mine.encode())
    done = simulate("replay", str(file), "--json")
    summary = json.loads(done.stdout.splitlines()[-1])
    assert 0 == done.exit_code, done.stdout
    assert {"clock_jump": 1} == summary["fault_kinds"]
    assert mine.faults == read_schedule(file).faults


@pytest.mark.ci
def test_invalid_schedule_file_is_rejected_without_a_traceback(tmp_path):
    file = tmp_path / "odd.json"
    file.write_text('{"nodes": 0}')
    done = simulate("replay", str(file))
    assert 1 == done.exit_code
    assert "nodes must be" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.ci
@pytest.mark.parametrize("command", [["replay"], ["shrink"], ["timeline", "-o", "x.html"]])
def test_a_typo_in_a_schedule_is_named_in_one_line(command, tmp_path):
    """Regression: shrinking treated the typo's error as the failure, and kept the typo."""
    file = tmp_path / "typo.json"
    file.write_bytes(Schedule(faults=(Fault(1.0, "kil", "n1"),)).encode())
    done = simulate(*command, str(file))
    (line,) = done.stderr.splitlines()
    assert line.startswith(f"Error: {file}: unknown kind of fault 'kil'")
    assert (1, "") == (done.exit_code, done.stdout)


@pytest.mark.ci
def test_passing_schedule_cannot_be_shrunk(tmp_path):
    file = tmp_path / "fine.json"
    file.write_bytes(Schedule(nodes=1, duration_s=1.0, checkers=("hygiene",)).encode())
    done = simulate("shrink", str(file), "--jobs", "1")
    assert 1 == done.exit_code
    assert "no violation" in done.stderr


def test_shrunk_schedule_is_saved_and_summarized(tmp_path):
    gone = Fault(0.5, "kill", "n1", {"back_s": -1.0})
    faults = (Fault(0.2, "clock_jump", "n1"), gone)
    mine = Schedule(nodes=1, duration_s=1.0, heal=False, checkers=("hygiene",), faults=faults)
    file, small = tmp_path / "mine.json", tmp_path / "small.json"
    file.write_bytes(mine.encode())
    done = simulate("shrink", str(file), "--jobs", "1", "-o", str(small), "--json")
    assert 0 == done.exit_code, done.stderr
    assert (gone,) == read_schedule(small).faults
    summary = json.loads(done.stdout.splitlines()[-1])
    assert "recovery takes too long" == summary["rule"]
    assert [f"peerdisco simulate replay {small}"] == summary["failed"]


@pytest.mark.ci
def test_digest_mismatch_is_reported_with_a_replay_command(
    monkeypatch,
):
    monkeypatch.setattr(runner, "digest_elsewhere", lambda _: "b" * 64)
    same = Run(Schedule(), "seed 1", "peerdisco simulate run --swarm --seed 1")
    other = Run(Schedule(), "seed 2", "peerdisco simulate run --swarm --seed 2")
    results = [Result(label="", replay="", digest=letter * 64) for letter in "ba"]
    (line,) = find_digest_mismatches(zip((same, other), results, strict=True))
    assert line.startswith("seed 2: digest aaa")
    assert "replay: PYTHONHASHSEED=1729 peerdisco simulate run --swarm --seed 2  #" in line


def test_installed_package_contains_the_whole_corpus(tmp_path):
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    (wheel,) = tmp_path.glob("*.whl")
    installed = tmp_path / "installed"
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(installed)
    program = "from peerdisco_sim.campaign import campaign as c; print(*c.corpus_runs())"
    found = subprocess.run(
        [sys.executable, "-c", program],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(installed)},
        check=True,
        capture_output=True,
        text=True,
    ).stdout
    kept = corpus_runs()
    assert kept
    for job in kept:
        assert job.schedule.why
        assert f"replay installed/peerdisco_sim/corpus/{job.label}'" in found
