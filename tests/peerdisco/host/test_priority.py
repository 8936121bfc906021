"""Everything that runs a job's code has a lower CPU priority than its node."""

import os
import subprocess
import sys
import threading

import pytest

from peerdisco.errors import ConfigurationError
from peerdisco.host.environments.programs import run_program
from peerdisco.host.processes import task_processes
from peerdisco.host.processes.task_processes import HostProcesses
from peerdisco.node.startup.settings import parse_settings
from peerdisco.worker.process.handover import SYSTEM_CANNOT_FORK
from peerdisco.worker.process.priority import lower_priority
from tests.peerdisco.worker.processes import Tasks

pytestmark = pytest.mark.ci


def report_niceness(line, params):
    """Yield the niceness of a thread, and of a program in a session of its own."""
    seen = []
    thread = threading.Thread(target=lambda: seen.append(os.nice(0)))
    thread.start()
    thread.join()
    yield line, (*seen, int(subprocess.check_output(["nice"], start_new_session=True)))


@pytest.mark.parametrize("no_fork_reason", ["", SYSTEM_CANNOT_FORK])
async def test_tasks_are_nicer_than_the_process_that_starts_them(
    tmp_path, monkeypatch, no_fork_reason
):
    monkeypatch.setattr(task_processes, "NOT_FORKED", no_fork_reason)
    tasks = Tasks(tmp_path)
    tasks.processes = HostProcesses(tmp_path, niceness=19)
    try:
        pack = tasks.pack(report_niceness)
        for _ in ("the first process", "a child of the template"):
            assert tasks.read(await tasks.complete(pack)) == [(19, 19)]
        assert os.getpriority(os.PRIO_PROCESS, tasks.processes._parent.process.pid) == os.nice(0)
    finally:
        await tasks.close()


async def test_a_build_inherits_the_niceness(tmp_path):
    result = await run_program(["nice"], tmp_path, os.environ, niceness=19)
    assert result == (0, ("19",))


def test_the_priority_is_never_raised():
    command = ["nice", "-n", "19", sys.executable, "-c", "print(flush=True); input()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        lower_priority(5, process.pid)
        niceness = os.getpriority(os.PRIO_PROCESS, process.pid)
        process.communicate(b"\n")
    assert niceness == 19


def test_the_setting_is_checked():
    with pytest.raises(ConfigurationError, match="niceness must be from 0 to 19"):
        parse_settings(["execution.niceness=20"])
