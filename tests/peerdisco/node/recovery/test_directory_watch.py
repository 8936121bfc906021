"""A node notices that its data directory is gone, and its advice suits the way it was started."""

import asyncio
import errno
import os
import shutil

import pytest

from peerdisco.errors import LostDirectory, MustRejoin
from peerdisco.host.storage.disk import HostDisk
from peerdisco.node.joining.identity import KEY_PATH, load_identity
from peerdisco.node.recovery import directory_watch
from peerdisco.node.recovery.advice import advise_rejoining
from peerdisco.node.recovery.directory_watch import DATABASES, STAMP_PATH, DirectoryWatch

pytestmark = pytest.mark.ci


@pytest.fixture
async def watch(tmp_path):
    disk = HostDisk(tmp_path / "data")
    (tmp_path / "data").mkdir()
    for path in DATABASES:
        await disk.write(path, b"")
    watch = DirectoryWatch(disk, await load_identity(disk, os.urandom), "a")
    await watch._save_stamp(b"1.0")
    shutil.copytree(tmp_path / "data", tmp_path / "earlier")
    await watch._save_stamp(b"1.5")
    yield watch
    disk.close()


def put_back_an_earlier_copy(root):
    shutil.rmtree(root)
    root.with_name("earlier").rename(root)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (shutil.rmtree, "was deleted"),
        (lambda root: (shutil.rmtree(root), root.mkdir()), "was deleted"),
        (lambda root: (root / KEY_PATH).write_text("ab" * 32), "another node"),
        (lambda root: (root / DATABASES[0]).unlink(), "log.sqlite"),
        (put_back_an_earlier_copy, "earlier copy"),
    ],
)
async def test_a_changed_directory_stops_the_node(watch, tmp_path, change, expected):
    await watch.check()
    change(tmp_path / "data")
    with pytest.raises(LostDirectory, match=expected) as raised:
        await watch.run()
    assert (78, "a") == (raised.value.exit_code, raised.value.node)


async def test_new_inode_numbers_and_a_failing_disk_do_not_stop_the_node(
    watch, tmp_path, monkeypatch
):
    root = tmp_path / "data"
    for path in (KEY_PATH, STAMP_PATH, *DATABASES):
        shutil.copy(root / path, root / "copy")
        (root / "copy").replace(root / path)
    await watch.check()

    saves = asyncio.Queue()

    async def save_partly(path, _data):
        (root / path).write_bytes(b"")
        saves.put_nowait(path)
        raise OSError(errno.ENOSPC, "no space left")

    monkeypatch.setattr(directory_watch, "INTERVAL_S", 0.0)
    monkeypatch.setattr(watch._disk, "save", save_partly)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(watch.run())
        for _ in range(3):
            await saves.get()
        running.cancel()


def test_the_advice_uses_the_options_with_which_the_node_starts(tmp_path):
    def advise(root=tmp_path, join_file=None, has_secret_file=False):
        error = MustRejoin("the node was given up")
        return advise_rejoining(
            error, root, "a", join_file=join_file, has_secret_file=has_secret_file
        )

    assert "contents of /etc/peerdisco/join" in advise(join_file="/etc/peerdisco/join")
    assert "token in --join" not in advise(join_file="/etc/peerdisco/join")
    assert "joining-node.service" in advise()
    assert "token" not in advise(has_secret_file=True)
    assert f"mv {tmp_path} " in advise()
    assert "mv " not in advise(tmp_path / "deleted")
