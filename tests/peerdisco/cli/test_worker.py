"""Mistakes in the commands for programs in other languages are named before anything runs."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from peerdisco.cli.stream import contents
from peerdisco.cli.worker import worker

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PEERDISCO", "127.0.0.1:1")
    Path("other").mkdir()
    for name in ("plain", "program", "other/plain"):
        Path(name).write_text(name)
    Path("program").chmod(0o755)


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("check plain", "chmod +x plain"),
        ("check program --grouping all", "group_all"),
        ("run program plain --stage map", "as in map=split"),
        ("run program plain --stage a=split --stage a=group_all", "a name of its own"),
    ],
)
def test_usage_errors_include_advice(arguments, advice):
    done = CliRunner().invoke(worker, arguments.split())
    assert (done.exit_code, advice in done.output) == (2, True), done.output


def test_no_file_replaces_another_of_its_name():
    assert contents(["plain", "./plain"]) == {"plain": b"plain"}
    with pytest.raises(click.UsageError, match="two --file arguments are called plain"):
        contents(["plain", "other/plain"])
