"""What a full disk leaves to the metadata."""

import contextlib
import errno
import os
import shutil
import subprocess

import pytest

from peerdisco.host.machine import host_machine
from peerdisco.host.storage.disk import HostDisk
from peerdisco.host.storage.reserve import STEP_BYTES_MIN, Reserve
from peerdisco.spec.disk_space import reserve_of

pytestmark = pytest.mark.ci

SIZE_BYTES = 32 << 20


def blocks(path):
    return path.stat().st_blocks * 512


@pytest.fixture
def small(tmp_path):
    """A small file system."""
    mount, umount = shutil.which("mount"), shutil.which("umount")
    if os.geteuid() != 0 or not mount or not umount:
        pytest.skip("needs root and mount to make a small file system")
    made = subprocess.run(
        [mount, "-t", "tmpfs", "-o", f"size={SIZE_BYTES}", "tmpfs", str(tmp_path)],
        capture_output=True,
        check=False,
    )
    if made.returncode:
        pytest.skip("needs the right to mount to make a small file system")
    try:
        yield tmp_path
    finally:
        subprocess.run([umount, str(tmp_path)], check=True)


def fill(root):
    """Take all that is left, as somebody who does not ask."""
    with contextlib.suppress(OSError), (root / "strangers").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 12))


@pytest.mark.quick
def test_the_reserve_is_allocated_and_refills_after_a_release(tmp_path):
    path, wanted = tmp_path / "reserve", 10 * STEP_BYTES_MIN
    reserve = Reserve(path, wanted)
    assert wanted <= blocks(path)
    assert all(reserve.release() for _ in range(3))
    assert 3 * STEP_BYTES_MIN == reserve.missing_bytes
    assert 8 * STEP_BYTES_MIN > blocks(path)
    reserve.fill()
    assert (0, wanted) == (reserve.missing_bytes, path.stat().st_size)
    assert wanted <= blocks(path)
    assert 10 == sum(reserve.release() for _ in range(99))


@pytest.mark.quick
def test_a_sparse_reserve_is_allocated_again(tmp_path):
    """Tools that copy leave out what holds only zeros."""
    path = tmp_path / "reserve"
    path.touch()
    os.truncate(path, 1 << 20)
    assert not blocks(path)
    Reserve(path, 1 << 20)
    assert 1 << 20 <= blocks(path)


@pytest.mark.quick
def test_a_file_system_that_cannot_allocate_gets_bytes_that_do_not_compress(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", lambda *_: None, raising=False)
    path = tmp_path / "reserve"
    assert not Reserve(path, 1 << 20).missing_bytes
    assert 200 < len(set(path.read_bytes()[-1000:] + path.read_bytes()[:1000]))


@pytest.mark.quick
def test_a_reserve_that_cannot_be_allocated_only_logs_a_warning(tmp_path, monkeypatch, caplog):
    def refuse(*_):
        raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    monkeypatch.setattr(os, "posix_fallocate", refuse, raising=False)
    reserve = Reserve(tmp_path / "reserve", 1 << 20)
    assert 1 << 20 == reserve.missing_bytes
    assert "Disk quota exceeded" in caplog.text
    assert not reserve.release()


async def commit(machine, count):
    """Commit until the disk refuses; how often it did not."""
    store = machine.open_store("log")
    done = 0
    try:
        for number in range(count):
            await store.commit([(b"%d" % number, bytes(20_000))])
            done += 1
    except OSError:
        assert store.failure is not None
    finally:
        await store.close()
    return done


@pytest.mark.quick
async def test_commits_continue_while_another_program_takes_every_free_block(small):
    """This is the worst case, in which the disk is full whenever a commit begins."""
    with host_machine(small) as machine:
        store = machine.open_store("log")
        for number in range(40):
            fill(small)
            await store.commit([(b"%d" % number, bytes(20_000))])
        fill(small)
        await machine.disk.write("identity/number", b"9")
        space = await machine.disk.space()
        assert (0, str(small)) == (space.free_bytes, space.where)
        writer = await machine.disk.create("blob")
        with pytest.raises(OSError, match="No space left"):
            await writer.write([b"data"])
        await writer.close()
        await store.close()


async def test_the_reserve_runs_out_and_refills_when_space_is_free(small):
    with host_machine(small) as machine:
        fill(small)
        held = reserve_of(SIZE_BYTES)
        assert held // 40_000 < await commit(machine, 10_000) < 4 * held // 20_000
        assert 0 == (small / "metadata" / "reserve").stat().st_size
        (small / "strangers").unlink()
        await machine.disk.space()
        assert held <= blocks(small / "metadata" / "reserve")
        assert 100 == await commit(machine, 100)


@pytest.mark.quick
async def test_a_node_starts_on_a_full_disk(small):
    with host_machine(small) as machine:
        await commit(machine, 1)
    fill(small)
    with host_machine(small) as machine:
        assert 10 == await commit(machine, 10)


@pytest.mark.quick
async def test_a_disk_without_a_reserve_reports_its_actual_free_space(tmp_path):
    disk = HostDisk(tmp_path)
    assert 0 < (await disk.space()).free_bytes
    disk.close()
