"""What a node's machine makes in the data directory."""

import os
import stat

import pytest

from peerdisco.host.machine import host_machine
from peerdisco.worker.local_files import LocalFiles

pytestmark = pytest.mark.ci


def modes(directory):
    return {one.name: stat.S_IMODE(one.stat().st_mode) for one in directory.iterdir()}


@pytest.mark.parametrize("existed", [False, True])
async def test_the_folders_of_a_data_directory_are_private(tmp_path, existed):
    """The data directory may have been made by somebody who lets everybody in."""
    folders = ("dht", "metadata", "segments", "spool")
    mask = os.umask(0o022)
    try:
        if existed:
            for folder in folders:
                (tmp_path / folder).mkdir()
        with host_machine(tmp_path) as machine:
            await machine.open_store("log").close()
            await machine.disk.write("dht/inline/blob", b"")
            await (await machine.disk.create("spool/job/pack")).close()
            LocalFiles(tmp_path).open_write("segments/job/1.0/0").close()
    finally:
        os.umask(mask)
    assert dict.fromkeys(folders, 0o700) == modes(tmp_path)
