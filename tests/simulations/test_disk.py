"""The simulated Disk and the real one keep the same promises; faults and crashes of the former."""

import asyncio
import contextlib
import errno
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from peerdisco.host.storage.disk import HostDisk
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.node import SimNode

pytestmark = pytest.mark.ci

Run = Callable[[Coroutine[Any, Any, Any]], Any]


async def use(disk):
    """Everything that the interface promises, as plain values."""
    outcome: list[Any] = []
    await disk.write("config/node", b"first")
    await disk.write("config/node", b"second")
    outcome.append(await disk.read("config/node"))
    outcome.append([await disk.read("config/node", 2, 3), await disk.read("config/node", 99, 5)])
    writer = await disk.create("spool/x")
    await writer.write([b"one", b"", b"two"])
    await writer.write([b"three"])
    await writer.sync()
    await writer.close()
    await writer.close()
    outcome.append(await disk.size("spool/x"))
    await disk.rename("spool/x", "blobs/aa/x")
    outcome.append([await disk.size("spool/x"), await disk.read("blobs/aa/x")])
    again = await disk.create("config/node")
    await again.close()
    outcome.append([await disk.size("config/node"), await disk.list("config")])
    outcome.append([await disk.list("blobs"), await disk.list("blobs/aa"), await disk.list("no")])
    await disk.link("blobs/aa/x", "linked/x")
    with pytest.raises(FileExistsError):
        await disk.link("blobs/aa/x", "linked/x")
    await disk.remove("blobs/aa/x")
    await disk.remove("blobs/aa/x")
    assert b"onetwothree" == await disk.read("linked/x")
    await disk.save("saved/x", b"longer")
    await disk.save("saved/x", b"short")
    assert b"short" == await disk.read("saved/x")
    await disk.remove_tree("blobs")
    await disk.remove_tree("blobs", "saved")
    assert [] == await disk.list("saved")
    outcome.append(await disk.list("blobs"))
    for attempt in (disk.read("no"), disk.rename("no", "yes"), disk.read("config")):
        try:
            await attempt
        except OSError as error:
            outcome.append(error.errno)
    for refused in (disk.read("../x"), disk.write("/x", b""), disk.list("")):
        try:
            await refused
        except ValueError:
            outcome.append("refused")
    space = await disk.space()
    return [*outcome, 0 < space.free_bytes <= space.total_bytes]


async def use_the_real_one(root):
    disk = HostDisk(root)
    try:
        return await use(disk)
    finally:
        disk.close()


def test_simulated_disk_matches_the_real_disk(tmp_path, node, run):
    expected = asyncio.run(use_the_real_one(tmp_path))
    assert expected == run(use(disk_of(node)))


async def cancel_a_rename(disk, patience_s=0.01):
    """What is found under the new name when no task waited for the rename's end."""
    await disk.write("spool/x", b"whole")
    renaming = asyncio.ensure_future(disk.rename("spool/x", "blobs/x"))
    await asyncio.sleep(patience_s)
    renaming.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await renaming
    await asyncio.sleep(1.0)
    return await disk.read("blobs/x")


def test_a_cancelled_call_that_has_begun_goes_on(tmp_path, node, run):
    """As on a thread: a clean-up after a cancelled call must expect its effect."""

    async def on_the_real_one():
        disk = HostDisk(tmp_path)
        try:
            return await cancel_a_rename(disk, 0.5)  # its thread may be slow to begin
        finally:
            disk.close()

    assert b"whole" == asyncio.run(on_the_real_one())
    slow = disk_of(node)
    slow.faults.slowness = 1000  # a step takes longer than the patience
    assert b"whole" == run(cancel_a_rename(slow))


@pytest.fixture
def disk(node):
    return disk_of(node)


def test_syncs_take_milliseconds_and_a_slow_disk_more(world, disk, run):
    run(disk.write("a", b"x"))
    quick = world.now
    assert 0.0005 < quick < 0.02
    disk.faults.slowness = 100
    run(disk.write("a", b"x"))
    assert world.now - quick > 10 * quick


@pytest.mark.parametrize(
    ("fault", "number"),
    [("write_error", errno.EIO), ("sync_error", errno.EIO), ("write_error", errno.ENOSPC)],
)
def test_a_failing_disk_leaves_the_old_content(disk, run, fault, number):
    run(disk.write("a", b"old"))
    setattr(disk.faults, fault, number)
    with pytest.raises(OSError, match=r".") as failure:
        run(disk.write("a", b"new"))
    assert number == failure.value.errno
    assert b"old" == run(disk.read("a"))


def test_read_fault_makes_reads_fail(disk, run):
    run(disk.write("a", b"old"))
    disk.faults.read_error = errno.EIO
    with pytest.raises(OSError, match="Input/output"):
        run(disk.read("a"))


def test_removal_fails_on_a_broken_disk_but_works_on_a_full_disk(disk, run):
    run(disk.write("a", b"old"))
    disk.faults.write_error = errno.EIO
    with pytest.raises(OSError, match="Input/output"):
        run(disk.remove("a"))
    assert b"old" == run(disk.read("a"))
    disk.faults.write_error = errno.ENOSPC
    run(disk.remove("a"))
    assert run(disk.size("a")) is None


def test_an_atomic_write_survives_a_crash_at_every_step(world):
    """Sweep: power cut before the n-th step, for all n; old or new must be there, whole."""
    seen = set()
    for number in range(100):
        crash_at = number // 5 + 1
        node = SimNode(world, f"node{number}")
        disk = disk_of(node)

        async def program(disk=disk):
            await disk.write("a", b"old" * 1000)
            await disk.write("a", b"new" * 1000)

        steps: list[str] = []

        def crash(step, _path, node=node, steps=steps, at=crash_at):
            steps.append(step)
            if len(steps) == at:
                node.cut_power()

        disk.before_step = crash
        node.boot(program)
        world.run_for(1)
        disk.before_step = None
        inode = disk.files.file("a")
        content = b"" if inode is None else bytes(inode.data)
        assert content in (b"", b"old" * 1000, b"new" * 1000)
        seen.add((node.is_powered, content[:3]))
    assert {(False, b""), (False, b"old"), (False, b"new"), (True, b"new")} == seen


def test_the_page_cache_survives_a_killed_process(world, node):
    disk = disk_of(node)

    async def write():
        writer = await disk.create("a")
        await writer.write([b"not synced"])

    world.run_until_done(node.spawn(write()), 1)
    node.kill()
    assert b"not synced" == world.run_until_done(node.run(lambda: disk.read("a")), 1)
