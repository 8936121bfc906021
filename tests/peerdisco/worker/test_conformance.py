"""`peerdisco worker check` finds what is wrong with a worker."""

import os
import select

import pytest

from peerdisco.worker.foreign.conformance import CASES, CONCURRENT, check

pytestmark = pytest.mark.ci

HELLO = """read_reply() { read -r reply; }
say() { printf '%s %d %s\\n' "$1" "${#2}" "$2"; }
say WORKER '{"version":"1.1","pid":'$$'}'; read_reply
"""
OUTPUT = """say OUTPUT '[0,"%s",1]'; read_reply; say DONE '""'"""


def verdicts(tmp_path, script, *cases, timeout_s=20, **files):
    program = tmp_path / "worker"
    program.write_text(f"#!/bin/sh\n{HELLO}{script}\n")
    program.chmod(0o755)
    found = check(str(program), cases, {"stage": "map"}, b"text", timeout_s, files)
    return [verdict.problem for verdict in found]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("script", "case", "problem"),
    [
        ("say DONE '\"\"'", CASES[0], ""),
        ("say DONE '\"\"'", CASES[3], "it said DONE, but could not read its input"),
        ("say ERROR '\"no\"'", CASES[3], ""),
        ("say ERROR '\"no\"'", CASES[0], "no (the node would try the task again)"),
        ("say FATAL '\"no\"'", CASES[0], "no (the job would end)"),
        (OUTPUT % "a", CASES[0], "frame 2 of the worker (OUTPUT)"),
        (OUTPUT % "disco://localhost/disco/a", CASES[0], "not a file in the worker's directory"),
        (OUTPUT % "ftp://localhost/a", CASES[0], "cannot be read here"),
        (OUTPUT % "jobfile", CASES[0], ""),
        ("echo oops", CASES[0], "frame 2 of the worker is invalid"),
    ],
)
def test_a_verdict_describes_the_protocol_violation(tmp_path, script, case, problem):
    (found,) = verdicts(tmp_path, script, case)
    assert problem in found
    assert bool(problem) == bool(found)


@pytest.mark.quick
def test_a_worker_that_waits_for_its_inputs_gets_them_one_by_one(tmp_path):
    script = """
say INPUT '""'; read_reply; case $reply in INPUT*more*) ;; *) exit 4;; esac
say INPUT '["exclude",[0]]'; read_reply; case $reply in INPUT*done*) ;; *) exit 5;; esac
say DONE '""'"""
    assert [""] == verdicts(tmp_path, script, CONCURRENT)


def test_a_worker_that_hangs_is_ended(tmp_path):
    assert ["it has not finished after 1 seconds"] == verdicts(
        tmp_path, "sleep 60", CASES[0], timeout_s=1
    )


def test_a_checked_worker_gets_the_same_home_and_files_as_on_a_node(tmp_path):
    script = """[ "$HOME" = "$PWD" ] && [ -s jobfile ] && ./helper && say DONE '""'"""
    assert [""] == verdicts(tmp_path, script, CASES[0], helper=b"#!/bin/sh\n")


def test_child_processes_of_a_worker_end_with_it(tmp_path):
    os.mkfifo(held := tmp_path / "held")
    with open(os.open(held, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        script = f"""exec 3>{held}; sleep 20 & say DONE '""'"""
        assert [""] == verdicts(tmp_path, script, CASES[0])
        assert select.select([reader], [], [], 5)[0], "something still holds it open"
