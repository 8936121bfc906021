"""The niceness of tasks on real daemons, and on the embedded node."""

import os
import subprocess
import sys

import pytest

import peerdisco


@pytest.mark.ci("default")
@pytest.mark.parametrize(
    ("options", "niceness"),
    [((), 19), (("--set", "execution.niceness=7"), 7)],
    ids=["default", "setting"],
)
def test_a_daemon_lowers_the_priority_of_tasks(nodes, options, niceness):
    node = nodes("ada", *options, fork=False)
    assert list(peerdisco.map(os.nice, [0], peer=node.http)) == [max(niceness, os.nice(0))]
    assert os.getpriority(os.PRIO_PROCESS, node.pid) == os.nice(0)


def test_the_embedded_node_keeps_the_priority_of_its_program():
    program = "import os, peerdisco; print(*peerdisco.map(os.nice, [0], peer=':embedded:'))"
    assert int(subprocess.check_output([sys.executable, "-c", program])) == os.nice(0)
