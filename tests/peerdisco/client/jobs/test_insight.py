"""Real tasks report where their time went, and show their stacks without noticing it."""

import ctypes
import json
import os
import select
import struct
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from urllib.request import urlopen

import pytest
from click.testing import CliRunner

from peerdisco import Job, JobError, Stage, increment_counter
from peerdisco.cli.start import peerdisco as main
from tests.peerdisco.end_to_end.conftest import wait_until

PAUSE_S = 0.1


def command(addresses, *words):
    return CliRunner().invoke(main, ["job", *words, "--peer", addresses[1]])


def page(addresses, path):
    with urlopen(f"http://{addresses[1]}/jobs/{path}") as response:
        return response.read().decode()


def test_each_pause_is_counted_in_its_phase(cluster, addresses):
    def fetch(url):
        time.sleep(PAUSE_S)
        return open("lib/sleepy.py", "rb")

    def work(line, params):
        __import__(params)
        time.sleep(PAUSE_S)
        yield len(b"x" * (80 << 20)), 1

    class Slow:
        def __reduce__(self):
            time.sleep(PAUSE_S)
            return Slow, ()

    job = Job("phases", cluster).run(
        input=["slow://x"],
        schemes={"slow": fetch},
        map=work,
        params="sleepy",
        required_files={"lib/sleepy.py": f"import time; time.sleep({PAUSE_S})".encode()},
        partition=lambda *_: time.sleep(PAUSE_S) or 0,
        partitions=2,
        reduce=lambda pairs, params: [(Slow(), 1)],
    )
    job.wait(show=False)
    maps, reduces = (one.timing for one in job.status().stages)
    assert min(maps.loading_s, maps.fetching_s, maps.functions_s, maps.sorting_s) >= PAUSE_S
    assert reduces.storing_s >= PAUSE_S
    assert maps.peak_bytes > 80 << 20 > reduces.peak_bytes
    [span] = [one for one in cluster.timeline(job.name).spans if one.stage == "map"]
    assert 0 < maps.cpu_s < sum(span.timing.phases.values()) <= span.finished_at - span.started_at
    shown = command(addresses, "show", job.name)
    assert "time of map: loading" in shown.stdout
    assert not shown.stderr
    assert "Peak memory" in page(addresses, job.name)


def test_a_failed_attempt_has_its_phases(cluster):
    job = Job("phases", cluster).run(input=["raw://a"], map=lambda *_: time.sleep(PAUSE_S) + 1)
    with pytest.raises(JobError):
        job.wait(show=False)
    assert cluster.tasks(job.name).tasks[0].history[0].timing.functions_s >= PAUSE_S


def in_c(gate, kind=ctypes.CDLL):
    """Any signal would end this call early, with -1."""
    return kind(None).poll(struct.pack("ihh", gate, select.POLLIN, 0), 1, -1)


def in_c_with_the_gil(gate):
    return in_c(gate, ctypes.PyDLL)


def on_a_lock(gate):
    (lock := threading.Lock()).acquire()
    threading.Thread(target=lambda: (os.read(gate, 1), lock.release())).start()
    return int(lock.acquire())


@contextmanager
def hanging(cluster, path, hang):
    """A job that counts, and then hangs until the block ends."""

    def process(interface, state, label, lines):
        increment_counter("<inputs>")
        interface.output(0).add("returned", hang(os.open(path, os.O_RDONLY)))

    os.mkfifo(path)
    pipeline = [("group_all", Stage("wait", process=process, description="filter a <b\nsum"))]
    job = Job("hang", cluster).run(input=["raw://a"], pipeline=pipeline)
    with open(path, "wb") as gate:
        yield job
        gate.write(b"x")
    assert list(job.result()) == [("returned", 1)]


@pytest.mark.quick("in_c")
@pytest.mark.skipif(sys.platform != "linux", reason="polls a named pipe")
@pytest.mark.parametrize("hang", [in_c, in_c_with_the_gil, on_a_lock])
def test_a_task_that_hangs_shows_its_stack_and_goes_on(cluster, addresses, tmp_path, hang):
    def is_found():
        lines = command(addresses, "stack", job.name).stdout.splitlines()
        return [one.split()[-1] for one in lines[2:4]] == ["process", hang.__name__]

    with hanging(cluster, str(tmp_path / "gate"), hang) as job:
        wait_until(is_found, "the stack begins with the job's functions")
    assert "no task of job" in command(addresses, "stack", job.name).stderr


@pytest.mark.ci
def test_job_show_has_the_duration_and_names_a_task_that_hangs(cluster, addresses):
    def work(line, params):
        return [(time.sleep(600 if line == "3" else 0), 1)]

    def is_named():
        return "map task 3 has been running for" in command(addresses, "show", job.name).stdout

    job = Job("hung", cluster).run(input=[f"raw://{n}" for n in range(8)], map=work, backups=False)
    wait_until(is_named, "the task stands out")
    shown = command(addresses, "show", job.name)
    assert "job stack" in shown.stdout
    assert "\nrunning for " in shown.stdout
    assert not shown.stderr
    job.kill()
    wait_until(lambda: job.status().state.is_final, "the job has ended")
    assert "\ntook " in command(addresses, "show", job.name).stdout
    assert json.loads(command(addresses, "show", job.name, "--json").stdout)["duration_s"] > 0


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_the_programs_of_a_task_begin_with_no_signal_blocked(cluster):
    def mask(line, params):
        yield subprocess.check_output(["grep", "SigBlk", "/proc/self/status"]).split()

    [(_, blocked)] = Job("mask", cluster).run(input=["raw://a"], map=mask).result()
    assert int(blocked, 16) == 0


@pytest.mark.ci
@pytest.mark.skipif(sys.platform != "linux", reason="counters are reported only at pauses")
def test_pages_and_commands_show_a_running_task(cluster, addresses, tmp_path):
    with hanging(cluster, str(tmp_path / "gate"), on_a_lock) as job:
        wait_until(lambda: job.counters() == {"<inputs>": 1}, "the running task counts")
        for text in ("&lt;inputs&gt;", "filter a &lt;b\nsum", "/stages/0/tasks/0/stack"):
            assert text in page(addresses, job.name)
        assert "in &lt;lambda&gt;" in page(addresses, f"{job.name}/stages/0/tasks/0/stack")
        [stack] = json.loads(command(addresses, "stack", job.name, "wait", "0", "--json").stdout)
        assert stack["text"].count("Another thread") == 1
    shown = command(addresses, "show", job.name).stdout
    assert "stage wait:\n  filter a <b\n  sum\ncounter <inputs>: 1\n" in shown
