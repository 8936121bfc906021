"""A program that a task started in a session of its own ends, whoever is killed before it."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from peerdisco.host.processes.leftovers import kill_leftovers, process_marker
from peerdisco.worker.process.handover import OWNER_VARIABLE
from peerdisco.worker.process.subprocesses import environment
from tests.peerdisco.worker.processes import is_gone, until

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(sys.platform != "linux", reason="elsewhere such programs escape"),
]


def leaving(line, params):
    """Starts a program that is nobody's child, tells its number, and goes on."""
    command = "sleep 60 >/dev/null 2>&1 & echo $!"
    said = subprocess.run(
        ["/bin/sh", "-c", command],
        start_new_session=True,
        capture_output=True,
        check=True,
        env=environment(command),
    )
    Path(params).write_bytes(said.stdout)
    while True:
        pass


NODE = """
import asyncio, io, sys
from pathlib import Path
from peerdisco.worker.messages import encode
from tests.peerdisco.worker.processes import Tasks

async def main():
    tasks = Tasks(Path(sys.argv[1]))
    process = await tasks.start(sys.argv[2])
    await process.send(encode(tasks.request(sys.argv[2])), io.BytesIO())
    print(tasks.processes._parent.process.pid, flush=True)
    await asyncio.sleep(60)

asyncio.run(main())
"""


@pytest.mark.parametrize("first", ["node", "parent"])
async def test_a_tasks_orphans_are_killed_when_the_node_or_the_parent_dies(tasks, first):
    told = tasks.root / "told"
    pack = tasks.pack(leaving, params=str(told))
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])}
    node = await asyncio.create_subprocess_exec(
        sys.executable, "-c", NODE, str(tasks.root), pack, stdout=subprocess.PIPE, env=environment
    )
    try:
        assert node.stdout is not None
        parent = int(await node.stdout.readline())
        await until(lambda: told.exists() and told.read_bytes().endswith(b"\n"))
        left = int(told.read_text())
        assert not is_gone(left)
        if first != "node":
            os.kill(parent, signal.SIGKILL)
            await until(lambda: is_gone(left))
    finally:
        node.kill()
        await node.communicate()
    await until(lambda: is_gone(left))


def test_only_processes_marked_with_the_same_data_directory_are_killed(tmp_path):
    (tmp_path / "one").mkdir()
    (tmp_path / "two").mkdir()
    (tmp_path / "link").symlink_to("one")
    programs = [
        subprocess.Popen(["sleep", "60"], env={**os.environ, **more})
        for more in (
            process_marker(tmp_path / "one"),
            process_marker(tmp_path / "two"),
            {OWNER_VARIABLE: "0:1"},
        )
    ]
    try:
        kill_leftovers(process_marker(tmp_path / "link"))
        assert programs[0].wait(10) == -signal.SIGKILL
        assert [program.poll() for program in programs[1:]] == [None, None]
    finally:
        for program in programs:
            program.kill()
            program.wait()
