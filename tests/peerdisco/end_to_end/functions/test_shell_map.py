"""`peerdisco map` on three real nodes, and on an embedded one."""

import json
import os
import shlex
import signal
import subprocess
import sys
import time
from dataclasses import dataclass

import pytest

from peerdisco.client.items import mapping
from peerdisco.client.resolve import connect, is_node
from peerdisco.client.target import LOCAL
from tests.peerdisco.cli.conftest import command


@pytest.fixture
def run(three, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda *words, **more: command("map", "--peer", three[0].http, *words, **more)


@pytest.mark.needs_extra("parallel")
@pytest.mark.parametrize(
    "words",
    [
        ["cat {}; echo {#} >&2; test -s {}", ":::", "a b", "empty", "\udcff'", "absent"],
        ["echo {}; test {} = 1 || kill -9 $$", ":::", "1", "2"],
        ["exit", ":::", *map(str, range(104))],
        ["echo", ":::"],
    ],
    ids=["files", "signal", "many-fail", "none"],
)
def test_output_and_exit_code_are_those_of_gnu_parallel(run, tmp_path, words):
    for name, content in {"a b": b"\0\xff\r\n", "empty": b"", "\udcff'": b"no line end"}.items():
        (tmp_path / name).write_bytes(content)
    gnu = subprocess.run(
        ["parallel", "--will-cite", "--plain", "-k", *words],
        capture_output=True,
        stdin=subprocess.DEVNULL,
        env={"PATH": os.environ["PATH"], "HOME": str(tmp_path), "SHELL": "/bin/sh"},
        check=False,
    )
    done = run("-k", *words)
    lines = done.stderr_bytes.splitlines()
    assert (gnu.returncode, gnu.stdout) == (done.exit_code, done.stdout_bytes)
    assert gnu.stderr.splitlines() == [line for line in lines if b"peerdisco:" not in line]


def test_a_command_fails_if_an_earlier_command_of_its_pipe_fails(run):
    lines = {
        "(exit 3) | wc -l": 3,
        "grep x absent | wc -l": 2,
        "echo a | grep x | wc -l": 0,
        "(false || true) | wc -l": 0,
        "yes | head -n 1": 0,
    }
    branches = "".join(f"{number}) {line};; " for number, line in enumerate(lines))
    done = run("-k", "--json", f"case {{}} in {branches}esac", ":::", *"01234")
    outcomes = [json.loads(line) for line in done.stdout.splitlines()]
    assert list(lines.values()) == [outcome["exit_code"] for outcome in outcomes]
    assert outcomes[2]["stdout"] == "0\n"
    assert "`(exit 3)` has exited with status 3 in its pipe" in outcomes[0]["stderr"]


def test_outputs_come_as_commands_end_and_are_not_mixed(run):
    # The first command ends only after the second one's output could be printed.
    first = "until test -e 2; do sleep 0.1; done; sleep 1"
    done = run(
        f"seq 30000 | sed s/^/{{}}/; test {{}} = 2 || {{ {first}; }}; touch {{}} ", ":::", "1", "2"
    )
    assert [f"{one}{n}" for one in "21" for n in range(1, 30001)] == done.stdout.split()


@pytest.mark.quick
def test_json_tells_how_each_command_ended_also_one_that_prints_too_much(run):
    line = "test {} = b && yes; printf '\\377'; cat; exit {#}"
    done = run("-k", "--json", "--max-output", "1M", line, ":::", "a", "b")
    first, second = map(json.loads, done.stdout.splitlines())
    assert (1, 1, "\udcff") == (first["number"], first["exit_code"], first["stdout"])
    assert (None, "") == (second["exit_code"], second["stdout"])
    assert "more than 1.0 MB" in second["error"]
    assert "--max-output" in done.stderr
    assert "2 of 2 commands failed" in done.stderr
    assert done.exit_code == 2


def has_ended(pid_file):
    asked = ["ps", "-o", "stat=", "-p", pid_file.read_text().strip()]
    return subprocess.run(asked, capture_output=True, check=False).stdout[:1] in b"Z"


@pytest.mark.parametrize("slow", ["sleep 600", "exec sleep 600 >&- 2>&-"])
def test_a_command_that_takes_too_long_fails_alone_and_none_is_repeated(run, tmp_path, slow):
    line = f"echo {{}} | tee -a runs; test {{}} != f || {slow}"
    done = run("-k", "-j", "1", "--timeout", "2", line, ":::", *"abcdefg")
    assert (1, [*"abcdefg"]) == (done.exit_code, done.stdout.split())
    assert [*"abcdefg"] == sorted((tmp_path / "runs").read_text().split())
    assert "command 6 (`echo 'f'" in done.stderr
    assert "more than 2 s" in done.stderr


@pytest.mark.ci
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere commands share their task's group")
def test_stopping_a_command_kills_its_children_and_kill_0_stays_in_its_group(run):
    stopped = "sleep 600 & echo $! > pid; yes"
    waiting = 'while ps -o stat= -p $(cat pid) | grep -qv Z; do sleep 0.1; done; echo "gone"'
    options = ["-k", "-j", "1", "--max-output", "1K", "--timeout", "20", "--json"]
    done = run(*options, "eval", ":::", stopped, waiting, "kill 0")
    assert [None, 0, 143] == [json.loads(line)["exit_code"] for line in done.stdout.splitlines()]


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="it needs a full disk")
def test_output_that_cannot_be_written_is_not_lost(run, three):
    words = ["map", "--peer", three[0].http, "-j", "0", "echo", ":::", "a"]
    with open("/dev/full", "wb") as full:
        done = subprocess.run(
            [sys.executable, "-m", "peerdisco", *words],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
    assert done.returncode == 255
    assert "a\n" == run("--attach", done.stderr.split("--attach ")[1].split("`")[0]).stdout


@pytest.mark.quick
def test_the_value_of_a_variable_is_in_no_status_or_event(run, three, monkeypatch):
    monkeypatch.setenv("TOKEN", "sesame")
    line = "test $TOKEN && kill -9 $PPID; :"
    name = run("--detach", "--retries", "0", "--env", "TOKEN", line, ":::", "a").stdout.strip()
    done = run("--attach", name)
    assert done.exit_code == 1
    shown = [
        command("job", one, "--peer", three[0].http, "--json", name) for one in ("show", "events")
    ]
    assert all(one.stdout for one in shown)
    assert not any("sesame" in one.stdout + one.stderr for one in [done, *shown])


@pytest.mark.quick
def test_files_and_variables_reach_the_commands_only_if_named(run, tmp_path, monkeypatch):
    (tmp_path / "greet").write_text('#!/bin/sh\necho "$GREETING $1$OTHER" *\n')
    (tmp_path / "other").touch()
    monkeypatch.setenv("GREETING", "hello")
    monkeypatch.setenv("OTHER", "!")
    done = run("--file", "greet", "--env", "GREETING", "-j", "1", "./greet", input="ada\n")
    assert (0, "hello ada greet\n") == (done.exit_code, done.stdout)


@pytest.mark.ci
def test_a_directory_that_nodes_lack_is_one_error(run):
    done = run("--workdir", "absent", "echo", ":::", *"abcdef")
    assert (255, "") == (done.exit_code, done.stdout)
    assert 1 == done.stderr.count("cannot enter") == done.stderr.count("--scratch")


@pytest.mark.quick
def test_nothing_runs_if_a_later_argument_is_refused(run, tmp_path):
    done = run("touch `echo {}`", ":::", "a", "b c")
    assert (255, []) == (done.exit_code, os.listdir(tmp_path))


@pytest.mark.quick
def test_a_detached_map_is_found_by_its_name(run):
    name = run("--detach", "-n", "later", "echo {}; exit {}", ":::", "0", "7").stdout.strip()
    assert name.startswith("later@")
    done = run("-k", "--progress", "--attach", name)
    assert (1, "0\n7\n") == (done.exit_code, done.stdout)
    assert name in done.stderr
    assert "exited with 7" in done.stderr


def test_ctrl_c_stops_the_commands_and_keeps_what_has_finished(run, three, tmp_path, until):
    line = "echo {}; test {} = a || { sleep 600 & echo $! > new; mv new pid; wait; }"
    words = ["map", "--peer", three[0].http, line, ":::", "a", "b"]
    with subprocess.Popen(
        [sys.executable, "-m", "peerdisco", *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        assert "a\n" == process.stdout.readline()
        until((tmp_path / "pid").exists, "the second command runs")
        process.send_signal(signal.SIGINT)
        name = process.stderr.read().split("--attach ")[1].split("`")[0]
    assert process.returncode == 130
    until(lambda: has_ended(tmp_path / "pid"), "the command's program has ended")
    done = run("--attach", name)
    assert (255, "a\n") == (done.exit_code, done.stdout)


def test_without_a_cluster_commands_run_here_with_this_environment(
    peerdisco, tmp_path, monkeypatch
):
    if is_node(LOCAL):
        pytest.skip("this machine runs a node")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GREETING", "hello")
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    peerdisco(
        "map", "echo $GREETING $HOME $PYTHONHASHSEED $PEERDISCO $PEERDISCO_JOB_PACK >", ":::", "a"
    )
    assert f"hello {os.environ['HOME']}\n" == (tmp_path / "a").read_text()


@pytest.mark.quick
def test_a_plain_name_is_enough_to_read_a_job_but_not_to_change_it(run, three):
    def job(*words):
        return command("job", *words, "plain", "--peer", three[0].http)

    first = run("--detach", "-n", "plain", "echo", ":::", "a").stdout.strip()
    assert 0 == job("wait").exit_code
    for word in ("kill", "purge", "rerun"):
        assert (1, True) == ((done := job(word)).exit_code, f"\n  {first}" in done.stderr)
    assert job("show").stdout.startswith(f"{first}\nready")
    second = run("--detach", "-n", "plain", "echo", ":::", "b").stdout.strip()
    done = job("show")
    assert 1 == done.exit_code
    assert [second, first] == [line.split()[0] for line in done.stderr.splitlines()[1:]]


def test_a_map_of_python_is_not_taken_for_commands_whatever_its_results(run, three):
    @dataclass
    class Point:
        x: str

    for function, items in [(Point, "ab"), (int, "12"), (int, "ab"), (int, "")]:
        done = run("--attach", mapping.map(function, items, peer=three[0].http).name)
        assert (255, 1) == (done.exit_code, len(done.stderr.splitlines()))
        assert "did not run shell commands" in done.stderr


@pytest.mark.ci
def test_the_summary_prints_a_resume_command_and_successful_maps_are_purged(run, three):
    failed = run("-k", "-n", "mended", "echo old {}; test {} != b", ":::", "a", "b", "c")
    words = shlex.split(failed.stderr.splitlines()[-1].partition("succeeded: ")[2])
    name = words[3]
    assert ["peerdisco", "map", "--resume", name, "--peer", "...", "-k"] == words[:7]
    assert ["echo old {}; test {} != b", ":::", "a", "b", "c"] == words[-5:]
    done = run("--resume", name, "-k", "-n", "mended", "echo new {}", ":::", "c", "b", "d", "a")
    assert (0, "old c\nnew b\nnew d\nold a\n") == (done.exit_code, done.stdout)
    assert "2 of 4 items taken over" in done.stderr
    deadline = time.monotonic() + 30  # voters list a purged job until they have left its group
    while [name] != [job.name for job in connect(three[0].http).all_jobs("mended@")]:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    for guess in ("@", "@?mended", "mended"):  # the map that has succeeded is gone
        refused = run("--resume", guess, "echo new {}", ":::", "a")
        assert (255, "") == (refused.exit_code, refused.stdout)
        assert "give the full name" in refused.stderr
    assert "1 a\n" == run("--resume", name, "echo {#} {}", ":::", "a").stdout
