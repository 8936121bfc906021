"""Real task processes as the node has them: they answer, end in all ways, and leave nothing."""

import asyncio
import errno
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from peerdisco.host.processes import task_processes
from peerdisco.host.processes.oom_kills import OomKills
from peerdisco.worker.process.handover import SYSTEM_CANNOT_FORK
from tests.peerdisco.worker.processes import Tasks, is_gone, until

LINUX = pytest.mark.skipif(sys.platform != "linux", reason="tasks are forked on Linux only")


def lineage(line, params):
    """Its process, and the one that it was forked from."""
    yield line, (os.getpid(), os.getppid())


async def template_of(tasks, pack):
    """The first task process of a job has none."""
    await tasks.complete(pack)
    [(_, template)] = tasks.read(await tasks.complete(pack))
    return template


def endless(line, params):
    yield line, os.getpid()
    while True:
        pass


async def test_text_has_the_same_hash_in_every_process(tasks, monkeypatch):
    """For partition functions that call `hash`."""

    def hashing(line, params):
        yield line, hash(line)

    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    (root := tasks.root / "other").mkdir()
    other = Tasks(root)  # forks of one parent would agree anyway
    try:
        assert await tasks.values(hashing) == await other.values(hashing)
    finally:
        await other.close()


async def test_killing_a_process_twice_or_after_its_end_is_no_error(tasks):
    process = await tasks.start(tasks.pack(lineage))
    process.kill()
    process.kill()
    assert await process.wait() == -signal.SIGKILL
    process.kill()
    assert await process.receive() is None


async def test_a_process_of_another_user_that_a_task_leaves_is_no_error(tasks, monkeypatch):
    pack = tasks.pack(lineage)
    process = await tasks.start(pack)
    assert await tasks.answer(process, tasks.request(pack)) is not None
    kill_group = os.killpg

    def not_all(group, number):
        kill_group(group, number)
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "killpg", not_all)
    process.kill()
    assert await process.wait() == -signal.SIGKILL


async def test_processes_leave_no_file_in_the_data_directory(tasks):
    await tasks.processes.prepare()
    assert os.listdir(tasks.root) == []


@LINUX
async def test_a_job_goes_on_when_its_template_was_killed(tasks):
    pack = tasks.pack(lineage)
    template = await template_of(tasks, pack)
    os.kill(template, signal.SIGKILL)
    await until(lambda: is_gone(template))
    [(_, other)] = tasks.read(await tasks.complete(pack))
    assert other != template


@LINUX
async def test_workers_start_again_after_the_parent_process_was_killed(tasks):
    pack = tasks.pack(lineage)
    template = await template_of(tasks, pack)
    parent = tasks.processes._parent
    assert parent is not None
    parent.process.kill()
    await parent.process.wait()
    await until(lambda: is_gone(template))
    [(_, other)] = tasks.read(await tasks.complete(pack))
    assert other != template


@LINUX
async def test_a_task_ends_with_its_template(tasks):
    pack = tasks.pack(lineage)
    template = await template_of(tasks, pack)
    process = await tasks.start(pack)
    await until(lambda: process._pid)
    os.kill(template, signal.SIGKILL)
    assert await process.wait() == -signal.SIGKILL


@LINUX
async def test_a_job_that_is_over_keeps_no_template(tasks):
    pack = tasks.pack(lineage)
    template = await template_of(tasks, pack)
    tasks.processes.forget(pack)
    await until(lambda: is_gone(template))


@LINUX
async def test_all_processes_end_with_a_node_that_is_killed(tasks):
    """Also one that is busy with a task and reads nothing."""
    pack = tasks.pack(endless)
    program = (
        "import asyncio, io, sys\n"
        "from pathlib import Path\n"
        "from peerdisco.worker.messages import encode\n"
        "from tests.peerdisco.worker.processes import Tasks\n"
        "async def main():\n"
        "    tasks = Tasks(Path(sys.argv[1]))\n"
        "    process = await tasks.start(sys.argv[2])\n"
        "    await process.send(encode(tasks.request(sys.argv[2])), io.BytesIO())\n"
        "    await process.receive()\n"
        "    while not process._pid: await asyncio.sleep(0.01)\n"
        "    print(process._pid, flush=True)\n"
        "    await asyncio.sleep(60)\n"
        "asyncio.run(main())\n"
    )
    command = [sys.executable, "-c", program, str(tasks.root), pack]
    repository = str(Path(__file__).parents[3])
    node = await asyncio.create_subprocess_exec(
        *command, stdout=subprocess.PIPE, env={**os.environ, "PYTHONPATH": repository}
    )
    assert node.stdout is not None
    pid = int(await node.stdout.readline())
    assert not is_gone(pid)
    node.kill()
    await node.communicate()
    await until(lambda: is_gone(pid))


@pytest.mark.ci
async def test_a_parent_process_that_cannot_start_reports_the_cause(tasks, monkeypatch):
    monkeypatch.setattr(
        "peerdisco.host.processes.task_processes.WORKER", "peerdisco.no_such_module"
    )
    await tasks.processes.prepare()
    assert tasks.processes._parent is not None
    await tasks.processes._parent.process.wait()
    with pytest.raises(OSError, match="No module named"):
        await tasks.start("pack")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("groups", "file", "text"),
    [
        ("0::/box\n", "box/memory.events", "low 0\noom 4\noom_kill 3\n"),
        ("4:memory:/box\n0::/\n", "memory/box/memory.oom_control", "under_oom 0\noom_kill 3\n"),
        ("0::/host/path/of/a/container\n", "memory.events", "oom_kill 3\n"),
    ],
)
def test_oom_kills_are_counted_in_the_nodes_own_cgroup(tmp_path, groups, file, text):
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text(groups)
    (tmp_path / "proc/vmstat").write_text("nr_free_pages 1\noom_kill 9\n")
    assert OomKills(tmp_path / "proc", tmp_path / "groups").count() == 9
    (tmp_path / "groups" / file).parent.mkdir(parents=True)
    (tmp_path / "groups" / file).write_text(text)
    assert OomKills(tmp_path / "proc", tmp_path / "groups").count() == 3


@pytest.mark.ci
async def test_a_system_that_never_forks_does_not_warn_about_it(tasks, monkeypatch):
    monkeypatch.setattr(task_processes, "NOT_FORKED", SYSTEM_CANNOT_FORK)
    done = await tasks.complete(tasks.pack(lambda line, _: [(line, sys.orig_argv[3])]))
    assert (["task"], ()) == (tasks.read(done), done.outcome.warnings)


async def test_a_passed_socket_stays_open_until_its_process_has_started(tasks):
    pack = tasks.pack(lineage)
    process = await tasks.start(pack)
    assert process._their_frames.fileno() >= 0
    assert await tasks.answer(process, tasks.request(pack)) is not None
    await until(lambda: process._their_frames.fileno() < 0)
