"""The command line of backups; they are made in `end_to_end/storage/test_backups.py`."""

import pytest
from click.testing import CliRunner

from peerdisco.cli.start import peerdisco

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(("word", "meant"), [("ls", "backup list"), ("restore", "restore")])
def test_a_mistaken_subcommand_is_not_used_as_the_backup_target(word, meant, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(peerdisco, ["backup", word])
    assert result.exit_code == 2
    assert f"Use `peerdisco {meant} TARGET`" in result.output
    assert not list(tmp_path.iterdir())
