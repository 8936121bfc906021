"""What fails among the tests of a release gets one more try, and is named if that passes."""

import subprocess
import sys

import pytest

from tests.released.judge import try_again

COMMAND = [sys.executable, "-m", "pytest", "-q"]
TESTS = """
from pathlib import Path

def test_steady():
    Path("ran").touch(exist_ok=False)

def test_shaky():
    with open("tries", "a") as file:
        file.write("x")
    assert len(Path("tries").read_text()) > {failures}
"""


@pytest.mark.parametrize(
    ("failures", "status", "named"), [(1, 0, "0.1 test_it.py::test_shaky\n"), (2, 1, "")]
)
def test_only_what_has_failed_is_tried_again(tmp_path, failures, status, named):
    (tmp_path / "test_it.py").write_text(TESTS.format(failures=failures))
    (flaky := tmp_path / "flaky").touch()
    assert subprocess.run(COMMAND, cwd=tmp_path, check=False).returncode
    assert status == try_again(COMMAND, tmp_path, "0.1", flaky)
    assert named == flaky.read_text()
