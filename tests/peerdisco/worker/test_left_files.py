"""Scratch files do not displace the files that a task has meant to leave."""

import io

from peerdisco.worker import left_files


def test_many_empty_scratch_files_do_not_displace_a_report(tmp_path, monkeypatch):
    monkeypatch.setattr(left_files, "FILES_MAX", 5)
    folder = left_files.FolderWatch(tmp_path, "ignored")
    (tmp_path / "report.csv").write_text("a,b\n")
    for number in range(6):
        (tmp_path / f"{number}.tmp").touch()
    kept = folder.write_archive(io.BytesIO(), folder.take_written_files(), ())
    assert "report.csv" in kept.names
    assert len(kept.names) == 5
    assert ".tmp" in kept.error
