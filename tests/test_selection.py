"""The tiers, `make test-changed` and `make help` select what they promise."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.changed import TESTS, find_tests
from tests.repository import ROOT

pytestmark = pytest.mark.ci

MARKED = """
import pytest

@pytest.mark.quick("a", "b")
@pytest.mark.ci("a", "b", "c")
@pytest.mark.parametrize("case", ["a", pytest.param("b", marks=pytest.mark.slow), "c", "d"])
def test_cases(case):
    pass
"""


def collect(folder, tier):
    command = [sys.executable, "-m", "pytest", "-q", "--collect-only", f"--tier={tier}"]
    command += ["-c", ROOT / "pyproject.toml", f"--confcutdir={folder}", folder]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("tier", "cases"), [("quick", "a"), ("ci", "bc"), ("release", "d")])
def test_every_case_is_in_one_tier_and_unmarked_files_are_not_imported(tmp_path, tier, cases):
    (tmp_path / "test_marked.py").write_text(MARKED)
    (tmp_path / "test_unmarked.py").write_text("open(__file__ + '.imported', 'w').close()")
    assert re.findall(r"test_cases\[(.)\]", collect(tmp_path, tier).stdout) == list(cases)
    assert any(tmp_path.glob("*.imported")) == (tier == "release")


def test_a_marker_that_names_a_missing_case_is_an_error(tmp_path):
    (tmp_path / "test_marked.py").write_text(MARKED.replace('"c", "d"', '"d"'))
    finished = collect(tmp_path, "ci")
    assert finished.returncode
    assert "test_cases has no cases ['c']" in finished.stdout


@pytest.mark.parametrize(
    ("changed", "pattern"),
    [
        ("election/peerdisco_election/core.py", "election/test_*.py"),
        ("peerdisco/dataset/writes/merging.py", "peerdisco/dataset/test_*.py"),
        ("peerdisco/node/schedules/core.py", "peerdisco/node/schedules/test_*.py"),
        ("tests/peerdisco/conftest.py", "peerdisco/**/test_*.py"),
        ("tests/gossip/test_cluster.py", "gossip/test_cluster.py"),
        ("gossip/README.md", "test_documents.py"),
    ],
)
def test_a_change_selects_the_tests_that_mirror_it(changed, pattern):
    assert find_tests(Path(changed)) == set(TESTS.glob(pattern)) != set()


def test_make_help_lists_every_target():
    targets = re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    printed = subprocess.check_output(["make", "-s", "help"], cwd=ROOT, text=True)
    assert set(re.findall(r"^  ([a-z-]+) ", printed, re.MULTILINE)) == set(targets)
