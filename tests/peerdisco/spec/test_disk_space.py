"""Bulk data leaves a reserve of the disk to the metadata."""

import errno
import os
import shutil
from types import SimpleNamespace

import pytest

from peerdisco.host.storage.store import LOG_BYTES_MAX
from peerdisco.spec.disk_space import check_space
from peerdisco.worker.local_files import LocalFiles

pytestmark = pytest.mark.ci


def test_writes_into_the_reserve_are_refused(tmp_path):
    with (tmp_path / "file").open("wb") as file:
        check_space(file.fileno(), 1)
        with pytest.raises(OSError, match="No space left") as caught:
            check_space(file.fileno(), shutil.disk_usage(tmp_path).free)
    assert errno.ENOSPC == caught.value.errno


@pytest.mark.parametrize(("total", "logs"), [(1 << 40, 4), (10 << 30, 3)])
def test_the_logs_of_both_metadata_stores_fit_into_the_reserve(tmp_path, monkeypatch, total, logs):
    """Twice, since logs remain while they are copied into their databases."""
    system = SimpleNamespace(f_blocks=total, f_bavail=logs * LOG_BYTES_MAX, f_frsize=1)
    monkeypatch.setattr(os, "fstatvfs", lambda _: system)
    with (tmp_path / "file").open("wb") as file, pytest.raises(OSError, match="No space left"):
        check_space(file.fileno(), 1)


def test_a_worker_writes_complete_files_or_none(tmp_path):
    data = bytes(range(256)) * 1000
    with LocalFiles(tmp_path).open_write("deep/er/file") as file:
        file.write(data[:5])
        file.write(memoryview(data)[5:])
    assert data == (tmp_path / "deep" / "er" / "file").read_bytes()
