"""Runs the tests of the last release against this build.

    python -m tests.released.judge [--sample] [PYTEST OPTIONS]

The end-to-end tests, dataset tests, examples and recipes of that release are taken from Git. The
tests that use only public names run against the current code, with the current fixtures. A failed
test means that compatibility is broken, unless `exceptions.toml` explains the failure.

A full run also fails if no test has passed, or if that file lists a test that does not exist.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import tomllib
import zlib
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.released.nodes import RELEASES, ROOT, take_out
from tests.released.public_tests import public_part

JUDGES = (
    "tests/peerdisco/end_to_end/**/test_*.py",
    "tests/peerdisco/disco/test_programs.py",
    "tests/peerdisco/dataset/**/test_*.py",
    "tests/examples/test_*.py",
)
PROGRAMS = (
    "README.md",
    "deploy",
    "docs",
    "examples",
    "benchmarks",
    "tests/peerdisco/disco/programs",
)
"""The programs and pages that those tests use, which are also taken from the release."""
SAMPLE = 12
"""`--sample` selects one in this many tests, and always selects the same tests."""
EXCEPTIONS = Path(__file__).with_name("exceptions.toml")
SELECTING = (
    "sample", "file_or_dir", "keyword", "markexpr", "deselect", "ignore", "ignore_glob", "lf",
    "collectonly",
)  # fmt: skip
"""With one of these options a run is not full."""


class Listed(NamedTuple):
    reason: str
    raises: list[str]
    is_certain: bool


def main():
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--sample", action="store_true", help=f"only one test in {SAMPLE}")
    chosen, options = parser.parse_known_args()
    # A script's background job ignores SIGINT, and so would the programs that old tests interrupt.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    version, release = list(RELEASES.items())[-1]
    with tempfile.TemporaryDirectory(prefix="peerdisco-release-") as folder:
        released = take_out(release.commit, Path(folder, "released"))
        stage = Path(folder, "stage")
        left_out = set_up(released, stage)
        print(f"\nRelease {version}: {len(left_out)} tests use internal names", flush=True)
        command = [sys.executable, "-m", "pytest", "-p", __spec__.name]
        command += ["--sample"] * chosen.sample + options
        status = subprocess.run(command, cwd=stage, check=False).returncode
    return int(status not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED))


def set_up(released, stage):
    """Put a release's tests among today's fixtures, without any source; returns those left out."""
    unwanted = shutil.ignore_patterns("test_*.py", "__pycache__", "programs")
    shutil.copytree(ROOT / "tests", stage / "tests", ignore=unwanted)
    shutil.copy(ROOT / "pyproject.toml", stage)
    os.symlink(ROOT / ".git", stage / ".git")
    for name in PROGRAMS:
        if (released / name).exists():
            shutil.move(released / name, stage / name)
    left_out = []
    for file in (file for pattern in JUDGES for file in released.glob(pattern)):
        source, names = public_part(file.read_text(encoding="utf-8"))
        (stage / file.relative_to(released)).write_text(source, encoding="utf-8")
        left_out += names
    return left_out


def exceptions():
    """Why and with which exception tests fail, by `FILE::TEST`, with or without parameters."""
    listed = tomllib.loads(EXCEPTIONS.read_text(encoding="utf-8"))
    reasons = [(one, f"changed: {one['what']}") for one in listed.get("changed", ())]
    reasons += [(one, f"not promised: {one['what']}") for one in listed.get("unpromised", ())]
    return {
        test: Listed(reason, one.get("raises", ["AssertionError"]), not one.get("sometimes"))
        for one, reason in reasons
        for test in one["tests"]
    }


def names_of(nodeid):
    """How `exceptions.toml` may name a test: with its parameters, and without."""
    path, _, test = nodeid.partition("::")
    return [f"{Path(path).name}::{name}" for name in (test, test.partition("[")[0])]


@pytest.fixture(autouse=True)
def small_thresholds(request):
    """Replace the part of a file's own fixture that is cut out with the internal names."""
    if request.path.name == "test_own_node.py":
        pytest.skip("the fixture that selects the file's node uses internal names")
    if request.path.name != "test_large_queries.py":
        yield
        return
    from tests.differential.shortcuts import eager_shortcuts

    with eager_shortcuts():
        yield


def pytest_addoption(parser):
    parser.addoption("--sample", action="store_true")


def pytest_configure(config):
    config.pluginmanager.register(Judge(config, exceptions()))


class Judge:
    """Expects the listed failures, and no others."""

    def __init__(self, config, listed):
        self._option = config.option
        self._is_worker = hasattr(config, "workerinput")  # it sees only some of the tests
        self._listed = listed
        self._unseen = set(listed)
        self._has_passed = False

    def _entry(self, item):
        return next(filter(None, map(self._listed.get, names_of(item.nodeid))), None)

    def pytest_collection_modifyitems(self, items):
        for item in items:
            if entry := self._entry(item):
                item.add_marker(pytest.mark.xfail(reason=entry.reason, strict=entry.is_certain))
        if self._option.sample:
            items[:] = [item for item in items if zlib.crc32(item.nodeid.encode()) % SAMPLE == 0]

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        entry = self._entry(item)
        is_excused = entry and call.excinfo and hasattr(report, "wasxfail")
        if is_excused and (call.when != "call" or call.excinfo.typename not in entry.raises):
            report.outcome = "failed"
            del report.wasxfail
        return report

    def pytest_runtest_logreport(self, report):
        self._unseen.difference_update(names_of(report.nodeid))
        self._has_passed |= report.passed and report.when == "call"

    def pytest_sessionfinish(self, session, exitstatus):
        if self._is_worker or any(getattr(self._option, name) for name in SELECTING):
            return
        if session.shouldfail or session.shouldstop or exitstatus == pytest.ExitCode.INTERRUPTED:
            return
        faults = [f"{EXCEPTIONS.name} lists {name!r}, which is no test" for name in self._unseen]
        faults += [] if self._has_passed else ["no test has passed"]
        for fault in sorted(faults):
            print(f"\nERROR: {fault}")
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


if __name__ == "__main__":
    sys.exit(main())
