"""The host disk keeps the promises of `peerdisco.machine.Disk`."""

import asyncio
import errno
import fcntl
import os
import sys
import threading
from pathlib import Path

import pytest

from peerdisco.host.storage.disk import HostDisk, sync_directory
from peerdisco.node.startup.startup import claim_directory

pytestmark = pytest.mark.ci


@pytest.fixture
def disk(tmp_path):
    return HostDisk(tmp_path)


async def test_a_file_is_written_in_pieces_and_read_in_ranges(disk):
    writer = await disk.create("deep/er/file")
    await writer.write([b"abc"] * 2000)
    await writer.write([b"", b"end"])
    await writer.sync()
    await writer.close()
    await writer.close()
    assert await disk.size("deep/er/file") == 6003
    assert await disk.read("deep/er/file", 5999, 3) == b"ce" + b"n"
    assert await disk.read("deep/er/file", 6000) == b"end"
    disk.close()


@pytest.mark.parametrize("cached", [True, False])
async def test_a_large_file_is_synced_in_the_background(disk, monkeypatch, cached):
    monkeypatch.setattr("peerdisco.host.storage.disk.SYNC_AHEAD_BYTES", 10_000)
    writer = await disk.create("long", durable=True, cached=cached)
    pieces = [bytes([number]) * 4_000 for number in range(50)]
    for piece in pieces:
        await writer.write([piece])
    await writer.sync()
    await writer.close()
    assert await disk.read("long") == b"".join(pieces)
    disk.close()


async def test_a_failed_background_sync_is_raised_although_the_next_sync_succeeds(
    disk, monkeypatch
):
    monkeypatch.setattr("peerdisco.host.storage.disk.SYNC_AHEAD_BYTES", 1)
    failures = iter([OSError(errno.EIO, "the disk lost a page")])

    def sync(_):
        if failure := next(failures, None):
            raise failure

    monkeypatch.setattr(os, "fsync", sync)
    writer = await disk.create("file", durable=True)
    await writer.write([b"bytes"])
    with pytest.raises(OSError, match="lost a page"):
        await writer.sync()
    await writer.close()
    disk.close()


async def test_a_cancelled_write_never_reaches_the_next_file(disk, tmp_path, monkeypatch):
    began, may_go_on = threading.Event(), threading.Event()
    real = os.writev

    def slow(descriptor, buffers):
        began.set()
        may_go_on.wait()
        return real(descriptor, buffers)

    monkeypatch.setattr(os, "writev", slow)
    first = await disk.create("first")
    writing = asyncio.create_task(first.write([b"x"]))
    await asyncio.to_thread(began.wait)
    writing.cancel()
    await asyncio.gather(writing, return_exceptions=True)
    await first.close()
    second = await disk.create("second")
    may_go_on.set()
    disk.close()
    await second.close()
    assert (await HostDisk(tmp_path).read("second")) == b""


async def test_a_file_whose_creation_was_cancelled_is_closed(disk, monkeypatch):
    began, may_go_on = threading.Event(), threading.Event()
    opened: list[int] = []
    real = os.open

    def slow(path, flags, mode=0o777):
        began.set()
        may_go_on.wait()
        opened.append(real(path, flags, mode))
        return opened[-1]

    monkeypatch.setattr(os, "open", slow)
    creating = asyncio.create_task(disk.create("file"))
    await asyncio.to_thread(began.wait)
    creating.cancel()
    await asyncio.gather(creating, return_exceptions=True)
    may_go_on.set()
    disk.close()
    await asyncio.sleep(0)  # the loop drops the answer that nobody waits for
    [descriptor] = opened
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


async def test_renaming_replaces_and_listing_is_sorted(disk):
    await disk.write("b", b"1")
    await disk.write("a", b"2")
    await disk.rename("a", "dir/b")
    await disk.write("dir/a", b"3")
    assert await disk.list("dir") == ["a", "b"]
    assert await disk.list("nowhere") == []
    assert await disk.read("dir/b") == b"2"
    assert await disk.size("a") is None
    disk.close()


async def test_removing_what_is_not_there_is_no_error(disk):
    await disk.remove("nothing")
    await disk.remove_tree("nothing")
    await disk.write("tree/a/b", b"1")
    await disk.remove_tree("tree")
    assert await disk.list("tree") == []
    disk.close()


async def test_a_tree_is_removed_although_a_file_appears_meanwhile(disk, tmp_path, monkeypatch):
    await disk.write("spool/old", b"")
    remove_directory = os.rmdir

    def add_file_first(*arguments, **options):
        monkeypatch.undo()
        (tmp_path / "spool/probe").touch()
        remove_directory(*arguments, **options)

    monkeypatch.setattr(os, "rmdir", add_file_first)
    await disk.remove_tree("spool")
    assert not (tmp_path / "spool").exists()
    disk.close()


@pytest.mark.parametrize("path", ["/etc/passwd", "../out", "a/../../out", "", "a\0b"])
async def test_a_path_that_leaves_the_directory_is_refused(disk, path):
    with pytest.raises(ValueError, match="outside the data directory"):
        await disk.read(path)
    disk.close()


async def test_reading_a_missing_file_raises_as_the_system_does(disk):
    with pytest.raises(FileNotFoundError):
        await disk.read("missing")
    assert (await disk.space()).total_bytes > 0
    disk.close()


@pytest.fixture
def synced(monkeypatch):
    """What is synced, files and directories by their inodes' present names."""
    found: list[Path] = []
    real = os.fsync

    def note(descriptor):
        real(descriptor)
        found.append(Path(f"/proc/self/fd/{descriptor}").resolve())

    monkeypatch.setattr(os, "fsync", note)
    return found


@pytest.mark.skipif(sys.platform != "linux", reason="this machine does not tell names of files")
async def test_the_parents_of_a_new_directory_are_synced(disk, tmp_path, synced):
    """Otherwise a power cut could remove the directory, including its synced files."""
    await disk.write("a/b/file", b"")
    assert {tmp_path, tmp_path / "a", tmp_path / "a/b"} <= set(synced)
    synced.clear()
    await disk.write("a/b/other", b"")
    assert {tmp_path, tmp_path / "a"}.isdisjoint(synced), "once is enough"
    await disk.remove_tree("a")
    synced.clear()
    await disk.write("a/b/file", b"")
    assert {tmp_path, tmp_path / "a", tmp_path / "a/b"} <= set(synced)
    disk.close()


@pytest.mark.skipif(sys.platform != "linux", reason="this machine does not tell names of files")
def test_the_parents_of_a_new_data_directory_are_synced(tmp_path, synced):
    with claim_directory(tmp_path / "a" / "data"):
        assert {tmp_path, tmp_path / "a"} <= set(synced)


def test_on_macos_a_sync_flushes_the_drives_cache(tmp_path, monkeypatch):
    """On macOS, `fsync` leaves bytes in the drive's cache. Network drives support only `fsync`."""
    answers = [0, OSError(errno.ENOTSUP, "not supported"), OSError(errno.EIO, "lost")]
    asked: list[object] = []

    def fcntl_(_, command):
        asked.append(command)
        if isinstance(answer := answers.pop(0), OSError):
            raise answer

    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fcntl_)
    monkeypatch.setattr(os, "fsync", lambda _: asked.append("fsync"))
    for _ in range(2):
        sync_directory(tmp_path)
    assert [51, 51, "fsync"] == asked
    with pytest.raises(OSError, match="lost"):
        sync_directory(tmp_path)


async def test_a_file_that_another_process_wrote_can_be_synced(disk, tmp_path, monkeypatch):
    (tmp_path / "result").write_bytes(b"x")
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    await disk.sync("result")
    disk.close()
    assert synced == [(tmp_path / "result").stat().st_ino]
