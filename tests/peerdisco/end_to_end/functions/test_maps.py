"""Maps in real programs, while programs, workers and nodes die."""

import ctypes
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

import peerdisco as package
from peerdisco import JobError, Map
from peerdisco.client.resolve import is_node
from peerdisco.client.target import LOCAL
from tests.peerdisco.end_to_end.conftest import forked_daemons

WAITING = """
import os, sys, time, peerdisco

def square(number, gate):
    while number == 5 and not os.path.exists(gate):
        time.sleep(0.02)
    return number * number

for value in peerdisco.map(square, range(20), [sys.argv[2]] * 20, name=sys.argv[1]):
    print(value, flush=True)
"""
SQUARES = [number * number for number in range(20)]


def program(*arguments, peer="", **streams):
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("PEERDISCO", "NO_"))}
    return subprocess.Popen(
        [sys.executable, "-c", WAITING, *map(str, arguments)],
        env={**environment, "TERM": "xterm", **({"PEERDISCO": peer} if peer else {})},
        # A shell starts background jobs, and so maybe the tests, with Ctrl-C ignored.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, **streams},
    )


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGINT], ids=lambda one: one.name)
def test_a_map_outlives_its_program(three, connect_to, peerdisco, until, tmp_path, ending):
    with program(ending.name, tmp_path / "go", peer=three[0].http) as first:
        assert "0\n" == first.stdout.readline()
        found = Map(ending.name, connect_to(three[1]))
        until(lambda: 0 in dict(found.finished()), "the first item is known")
        time.sleep(0.2)  # so that the signal meets it waiting, and not printing
        first.send_signal(ending)
        errors = first.communicate()[1]
    if ending is signal.SIGINT:
        assert f"`peerdisco job kill {found.name}` stops it" in errors
    assert not found.done()
    (tmp_path / "go").touch()
    assert SQUARES == list(found)
    if ending is signal.SIGKILL:
        assert (
            "20 of 20 items done" in peerdisco("job", "wait", found.name, peer=three[2].http).stderr
        )
        assert "20/20 items" in peerdisco("job", "list", ending.name, peer=three[2].http).stdout
    found.purge()


@pytest.mark.skipif(is_node(LOCAL), reason="needs this machine to run no node on port 8989")
def test_an_embedded_map_shows_progress_on_a_terminal_and_leaves_the_output_alone(tmp_path):
    ours, theirs = os.openpty()
    shown = b""
    with program("embedded", tmp_path / "go", stderr=theirs) as running:
        os.close(theirs)
        with suppress(OSError):  # so Linux says that the other side is closed
            while piece := os.read(ours, 1 << 16):
                shown += piece
                if b" left" in shown:
                    (tmp_path / "go").touch()
        assert SQUARES == list(map(int, running.stdout))
    os.close(ours)
    assert b"embedded@" in shown
    assert b"20/20" in shown
    assert shown.rindex(b"\x1b[?25h") > shown.rindex(b"\x1b[?25l"), "the cursor is hidden"


def test_a_crash_and_a_timeout_cost_only_their_items(cluster):
    def risky(number):
        if number == 13:
            ctypes.string_at(0)
        if number == 150:
            time.sleep(600)
        return -number

    results = package.map(risky, range(200), peer=cluster, timeout=2, retries=0)
    with pytest.raises(JobError, match=r"(?s)item 13 .*SIGSEGV"):
        list(results)
    results.return_exceptions = True
    values = dict(results.as_completed())
    assert "SIGSEGV" in str(values.pop(13))
    assert "2 s" in str(values.pop(150))
    assert {number: -number for number in range(200) if number not in (13, 150)} == values
    assert 2 == results.job.status().items_failed
    results.purge()


@pytest.mark.slow
def test_the_node_that_leads_a_map_and_serves_its_program_may_die(tmp_path, connect_to):
    gate = tmp_path / "go"

    def cube(number):
        while number >= 500 and not Path(gate).exists():
            time.sleep(0.02)
        return number**3

    with forked_daemons(tmp_path, 3, ("--slots", "1")) as nodes:
        results = package.map(cube, range(1000), peer=connect_to(nodes[0]))
        values = iter(results)
        before = next(values)
        assert nodes[0].name == results.job.status().coordinator
        nodes[0].kill()
        gate.touch()
        assert [number**3 for number in range(1000)] == [before, *values]
        assert list(results) == list(Map(results.name, connect_to(nodes[1])))
