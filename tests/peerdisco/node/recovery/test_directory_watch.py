"""A node notices that its data directory is gone, and its advice suits the way it was started."""

import asyncio
import errno
import os
import shutil
from contextlib import suppress

import pytest

from peerdisco.errors import LostDirectory, MustRejoin
from peerdisco.host.storage.disk import HostDisk, HostWriter
from peerdisco.node.joining.identity import KEY_PATH, load_identity
from peerdisco.node.recovery import directory_watch
from peerdisco.node.recovery.advice import advise_rejoining
from peerdisco.node.recovery.directory_watch import DATABASES, STAMP_PATH, DirectoryWatch

pytestmark = pytest.mark.ci


@pytest.fixture
async def watch(tmp_path, monkeypatch):
    monkeypatch.setattr(directory_watch, "INTERVAL_S", 0.001)
    disk = HostDisk(tmp_path / "data")
    (tmp_path / "data").mkdir()
    for path in DATABASES:
        await disk.write(path, b"")
    yield DirectoryWatch(disk, await load_identity(disk, os.urandom))
    disk.close()


async def run_with(watch, changes):
    """Run the watch, and make one change before each of its checks. None changes nothing."""
    check = watch.check
    remaining = list(changes)

    async def change_and_check():
        if not remaining:
            raise asyncio.CancelledError
        if change := remaining.pop(0):
            change()
        await check()

    watch.check = change_and_check
    with suppress(asyncio.CancelledError):
        await watch.run()


def swap_with_a_fresh_copy(root):
    shutil.copytree(root, root.with_name("new"))
    shutil.rmtree(root)
    root.with_name("new").rename(root)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (shutil.rmtree, "was deleted"),
        (lambda root: (shutil.rmtree(root), root.mkdir()), "was deleted"),
        (lambda root: (root / KEY_PATH).write_text("ab" * 32), "another node"),
        (lambda root: (root / DATABASES[0]).unlink(), "log.sqlite"),
        (swap_with_a_fresh_copy, "a copy"),
    ],
)
async def test_a_changed_directory_stops_the_node(watch, tmp_path, change, expected):
    with pytest.raises(LostDirectory, match=expected) as raised:
        await run_with(watch, [None, None, lambda: change(tmp_path / "data"), None])
    assert (78, watch._identity.node_id) == (raised.value.exit_code, raised.value.node_id)


async def test_a_new_stamp_and_a_full_disk_do_not_stop_the_node(watch, tmp_path, monkeypatch):
    async def refuse(*_):
        raise OSError(errno.ENOSPC, "no space left")

    def fill_disk():
        monkeypatch.setattr(HostWriter, "write", refuse)

    monkeypatch.setattr(directory_watch, "STAMP_BYTES_MAX", 4)
    await run_with(watch, [*[None] * 10, fill_disk, *[None] * 5])
    assert (tmp_path / "data" / STAMP_PATH).read_bytes() == b""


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


async def test_one_inaccessible_file_does_not_hide_the_sizes_of_the_others(watch):
    paths = [f"{KEY_PATH}/below-a-file", "missing", KEY_PATH]
    assert [None, None, 64] == await watch._disk.sizes(paths)
