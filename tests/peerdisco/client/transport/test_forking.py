"""Programs that fork, as `multiprocessing` does on Linux."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")

APPENDING = """
import multiprocessing
from peerdisco.client import DDFS

def work(child):
    for number in range(20):
        DDFS().tag(f"of:{child}", [f"raw://{number}"])
        assert DDFS().get(f"of:{child}").name == f"of:{child}"
        DDFS().tag("common", [f"raw://{child}/{number}"])

DDFS().exists("warm")
children = [
    multiprocessing.get_context("fork").Process(target=work, args=(child,)) for child in range(3)
]
for child in children:
    child.start()
for child in children:
    child.join()
    assert child.exitcode == 0
"""


def run(program, **environment):
    """The output of a program, run in a process of its own without this one's threads."""
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        env={**os.environ, **environment},
        text=True,
        timeout=30,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_forked_children_have_connections_and_operation_ids_of_their_own(servers, ddfs):
    run(APPENDING, PEERDISCO=servers.addresses[0])
    assert len(ddfs.urls("common")) == 3 * 20


def test_the_end_of_a_child_does_not_stop_the_embedded_node():
    program = """
import multiprocessing
from peerdisco.client.transport.forking import at_exit

at_exit(lambda: print("closed"))
child = multiprocessing.get_context("fork").Process(target=print, args=("child",))
child.start()
child.join()
print("parent")
"""
    assert run(program) == "child\nparent\nclosed\n"


def test_a_child_can_connect_although_its_parent_was_connecting():
    program = """
import multiprocessing
import threading
from peerdisco.client import resolve

connecting, forked = threading.Event(), threading.Event()

def is_node(*_):
    connecting.set()
    return forked.wait()

resolve.is_node = is_node
threading.Thread(target=resolve.connect).start()
connecting.wait()
child = multiprocessing.get_context("fork").Process(
    target=resolve.connect, args=("127.0.0.1:1",), daemon=True
)
child.start()
child.join(10)
forked.set()
print(child.exitcode)
"""
    assert run(program, PEERDISCO="") == "0\n"
