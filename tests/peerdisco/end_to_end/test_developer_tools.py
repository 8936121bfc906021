"""A user's type checker, test runner and tracebacks."""

import re
import subprocess
import sys
import traceback
from pathlib import Path

import pytest

import peerdisco

MISSPELLED = """
import datetime, peerdisco
rows = peerdisco.from_items([1]).with_columns(day=datetime.date.today())
rows.map(str, parallel=True, rate="5/s").collect(runner="inline", max_bad_records=1)
rows.collect(runer="inline")
rows.map(str, paralel=True)
rows.write("tag://t", max_bad_record=1)
peerdisco.map(str, [1], memroy="1G")
peerdisco.Executor(cpus="two")
"""

FURTHER_TESTS = """
import subprocess, sys, peerdisco, pytest

@pytest.mark.parametrize("round", range(2))
def test_nothing_remains(empty_tags, tmp_path, round):
    assert not peerdisco.DDFS().exists("sales")
    list(peerdisco.map(lambda path: path.touch(), [tmp_path.parent / "mark"], remember="marks"))
    (tmp_path.parent / "mark").unlink()
    write = "import peerdisco; peerdisco.DDFS().put('sales', [['raw://a']])"
    subprocess.run([sys.executable, "-c", write], check=True)
    assert peerdisco.DDFS().exists("sales")
"""


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_mypy_finds_each_misspelled_option(tmp_path):
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", "-c", MISSPELLED]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout
    assert re.findall(r"^<string>:(\d+): error", output, re.MULTILINE) == list("56789"), output


@pytest.mark.ci
def test_the_fixture_of_the_guide_gives_each_test_empty_tags(tmp_path, monkeypatch):
    guide = (Path(__file__).parents[3] / "docs/how-jobs-run.md").read_text()
    example = guide.partition("## Testing your code")[2].split("```")[1].removeprefix("py")
    (tmp_path / "test_mine.py").write_text(f"import peerdisco\n{example}{FURTHER_TESTS}")
    monkeypatch.setenv("PEERDISCO", "127.0.0.1:1")  # The user's own cluster is never contacted.
    command = [sys.executable, "-m", "pytest", "-q", f"--basetemp={tmp_path}/temporary"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "3 passed" in result.stdout, result.stdout


@pytest.mark.ci
def test_an_inline_error_shows_only_the_frames_of_the_user(tmp_path):
    def invert(number):
        return 1 / number

    (tmp_path / "bad.csv").write_text("x\n1\ntwo\n")
    queries = {
        ("invert",): peerdisco.from_items([0]).map(invert),
        (): peerdisco.read(tmp_path / "bad.csv", schema={"x": int}),
    }
    for names, rows in queries.items():
        with pytest.raises((ZeroDivisionError, ValueError)) as raised:
            rows.collect(runner="inline")
        assert tuple(frame.name for frame in traceback.extract_tb(raised.tb)[1:]) == names
