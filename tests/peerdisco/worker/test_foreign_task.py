"""Tasks of workers in other languages: programs that speak the protocol, well or badly."""

import os
import re
import socket
import sys
from io import BytesIO
from itertools import count
from threading import Thread
from zipfile import ZIP_DEFLATED, ZipFile

import msgspec
import pytest

from peerdisco.messages import Input
from peerdisco.spec import disk_space
from peerdisco.spec.messages.task_messages import ErrorKind, Finished
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.foreign import program as foreign_worker
from peerdisco.worker.foreign import task as foreign_task
from peerdisco.worker.foreign.task import ForeignTask
from peerdisco.worker.loading import BadFunctions
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import InputKind, InputsArrived, LocalInput
from peerdisco.worker.process.subprocesses import pipe
from peerdisco.worker.service import Service
from tests.peerdisco.foreign.packs import PIPELINE, disco_pack, home

SPEAKER = f"""#!{sys.executable} -I
import json, os, sys, urllib.request

def say(name, payload="", out=sys.stdout.buffer):
    data = json.dumps(payload).encode()
    out.write(b"%s %d %s\\n" % (name.encode(), len(data), data))
    out.flush()

def hear():
    name, _, payload = sys.stdin.readline().split(" ", 2)
    return name, json.loads(payload)

def ask(name, payload="", out=sys.stdout.buffer):
    say(name, payload, out)
    return hear()

def read(url):
    return urllib.request.urlopen(url).read()

hello = {{"version": "1.1", "pid": os.getpid()}}
"""
OUTPUT_A = """printf 'OUTPUT 9 [0,"a",1]\\nDONE 2 ""\\n'; read x"""
JOBDICT = {**PIPELINE, "pipeline": [["count", "split"]]}


class Workers:
    """Runs tasks of scripts in this process."""

    def __init__(self, bench, monkeypatch):
        self._bench = bench
        self._patch = monkeypatch
        self._runs = 0

    def run(self, script, *inputs, labels=(), later=(), jobenvs=None, options=(), **files):
        """The outcome of a task."""
        directory = self._bench.root / f"work-{self._runs}"
        directory.mkdir()
        self._runs += 1
        self._patch.chdir(directory)
        pack = disco_pack(JOBDICT, script, version=2, jobenvs=jobenvs, **files)
        request = self._bench.request(
            self._bench.pack({"disco_pack": pack, **dict(options)}), "count", inputs
        )
        given = tuple(Input((), label) for label in labels)
        missing = (1,) if later else ()
        assignment = msgspec.structs.replace(request.assignment, inputs=given, missing=missing)
        request = msgspec.structs.replace(request, assignment=assignment, node="node 1")
        return self._bench.run(request, later)

    def written(self, script, *inputs, **options):
        """The outputs, as pairs of label and bytes."""
        outcome = self.run(script, *inputs, **options)
        assert isinstance(outcome, Finished), outcome
        return [
            (output.label, (self._bench.root / output.url).read_bytes())
            for output in outcome.outputs
        ]

    def error(self, script):
        """The error of a task that fails."""
        return self.run(script).error


@pytest.fixture
def workers(bench, monkeypatch):
    bench.service = Service(LocalFiles(bench.root), foreign=ForeignTask)
    monkeypatch.setattr(RUNNING, "pipe", pipe)
    return Workers(bench, monkeypatch)


@pytest.mark.parametrize("stream", ["stdout", "stderr"])
def test_a_worker_reads_inputs_and_writes_outputs_to_labels(bench, workers, stream):
    script = (
        SPEAKER
        + f"""
out = sys.{stream}.buffer
assert ask("WORKER", hello, out) == ("OK", "ok")
name, task = ask("TASK", "", out)
assert task["master"] == "http://127.0.0.1:%d" % task["disco_port"]
assert os.getcwd() == os.path.dirname(task["jobfile"])
flag, inputs = ask("INPUT", "", out)[1]
for id_, status, label, replicas in inputs:
    texts = [read(url) for _, url in replicas]
    assert texts[0] == texts[1]
    with open(f"out{{id_}}", "wb") as file:
        file.write(texts[0].upper())
    ask("OUTPUT", [label, f"out{{id_}}", len(texts[0])], out)
path = os.getcwd()[len(task["disco_data"]):]
with open("last", "w") as file:
    file.write(" ".join([flag, task["host"], task["stage"], str(task["group"]), os.environ["A"]]))
ask("OUTPUT", [-1, "disco://%s/disco%s/last" % (task["host"], path), 0], out)
say("DONE", "", out)
"""
    )
    written = workers.written(
        script, bench.text("one"), bench.text("two", "2"), labels=(5, 3), jobenvs={"A": "b"}
    )
    expected = [(-1, b"done node-1 count [0, 'node-1'] b"), (3, b"TWO"), (5, b"ONE")]
    assert expected == written


@pytest.mark.skipif(sys.platform != "linux", reason="pipes hold less elsewhere")
def test_a_worker_may_read_a_long_reply_at_once(bench, workers):
    script = (
        SPEAKER
        + """
import time
ask("WORKER", hello)
say("INPUT")
reply = b""
while len(reply) < 1 << 16:
    time.sleep(0.2)
    reply = os.read(0, 1 << 20)
open("out", "wb").write(reply[:6] + reply[-4:])
ask("OUTPUT", [0, "out", 0])
say("DONE")
"""
    )
    inputs = [bench.text(str(number)) for number in range(500)]
    assert workers.written(script, *inputs) == [(0, b"INPUT ]]]\n")]


@pytest.mark.ci
def test_a_worker_of_a_concurrent_stage_gets_more_inputs_until_there_are_none(bench, workers):
    script = (
        SPEAKER
        + """
ask("WORKER", hello)
flag, seen = "more", []
while flag == "more":
    flag, inputs = ask("INPUT", ["exclude", seen] if seen else "")[1]
    for id_, _, label, replicas in inputs:
        seen.append(id_)
        ask("OUTPUT", [label, replicas[0][1], 0])
    ask("MSG", flag)
say("DONE")
"""
    )
    later = [
        InputsArrived((), (), is_last=False),
        InputsArrived((bench.text("two", "2"),), (7,), is_last=False),
        InputsArrived((), (), is_last=True),
    ]
    written = workers.written(script, bench.text("one"), labels=(5,), later=later)
    assert [(5, b"one"), (7, b"two")] == written


@pytest.mark.ci
def test_a_worker_gets_raw_urls_and_those_of_unknown_schemes_as_they_were_given(workers):
    script = f"""{SPEAKER}
ask("WORKER", hello)
raw, other = ([url for _, url in replicas] for *_, replicas in ask("INPUT")[1][1])
open("out", "w").write(repr([raw[0], *map(read, raw[1:]), other]))
ask("OUTPUT", [0, "out", 0])
say("DONE")
"""
    raw = LocalInput("raw://a%20b", InputKind.TEXT, text="a b")
    written = workers.written(script, raw, LocalInput("url://c", InputKind.LINES))
    assert [(0, b"['raw://a%20b', b'a b', b'a b', ['url://c']]")] == written
    as_for_disco = {"verbatim_raw": True}
    written = workers.written(
        script, raw, LocalInput("url://c", InputKind.LINES), options=as_for_disco
    )
    assert [(0, b"['raw://a%20b', b'a%20b', b'a%20b', ['url://c']]")] == written


def test_a_flood_of_messages_ends_the_job(workers):
    error = workers.error("#!/bin/sh\nwhile :; do echo 'MSG 2 \"\"'; read x; done")
    assert (ErrorKind.USER, "Worker is behaving badly") == (error.kind, error.message[:24])


def test_an_input_that_is_passed_on_becomes_an_output(bench, workers):
    script = (
        SPEAKER
        + """
ask("WORKER", hello)
for _, _, label, replicas in ask("INPUT")[1][1]:
    for _, url in replicas:
        ask("OUTPUT", [label, url, 0])
say("DONE")
"""
    )
    assert workers.written(script, bench.text("one")) == [(0, b"one"), (0, b"one")]


@pytest.mark.ci
def test_a_file_may_be_named_as_an_output_before_it_is_complete(workers):
    """Regression: what was still in the worker's buffer was lost without a word."""
    script = f"""{SPEAKER}
ask("WORKER", hello)
ask("OUTPUT", [0, "later", 0])
with open("later", "w") as later, open("buffered", "w") as buffered:
    buffered.write("two")
    ask("OUTPUT", [1, "buffered", 3])
    later.write("one")
ask("OUTPUT", [2, "raw://three", 5])
say("DONE")
"""
    assert [(0, b"one"), (1, b"two"), (2, b"three")] == workers.written(script)


@pytest.mark.ci
def test_the_server_of_inputs_sends_ranges_and_only_inputs(bench, workers):
    script = (
        SPEAKER
        + """
from urllib.error import HTTPError
ask("WORKER", hello)
url = ask("INPUT")[1][1][0][3][0][1]
part = urllib.request.Request(url, headers={"Range": "bytes=1-2"})
answer = urllib.request.urlopen(part)
seen = [answer.status, answer.headers["Content-Range"], answer.read().decode()]
for other in (url + "1", url.rsplit("/", 2)[0] + "/0", url.rsplit("/", 1)[0] + "/..%2f0"):
    try:
        seen.append(read(other))
    except HTTPError as error:
        seen.append(error.code)
open("out", "w").write(repr(seen))
ask("OUTPUT", [0, "out", 0])
say("DONE")
"""
    )
    seen = workers.written(script, bench.text("abcd"))[0][1]
    assert seen == b"[206, 'bytes 1-2/4', 'bc', 404, 404, 404]"


def test_a_worker_inherits_no_secret_and_no_descriptor(workers, monkeypatch):
    monkeypatch.setenv("PEERDISCO", "http://:secret@node")
    monkeypatch.setenv("DISCO_TOKEN", "secret")
    script = (
        SPEAKER
        + """
ask("WORKER", hello)
open("out", "w").write(repr(dict(os.environ)) + " " + str(len(os.listdir("/proc/self/fd"))))
ask("OUTPUT", [0, "out", 0])
say("DONE")
"""
    )
    secret = os.open("/dev/null", os.O_RDONLY)
    try:
        ((_, seen),) = workers.written(script)
    finally:
        os.close(secret)
    assert b"secret" not in seen
    assert seen.endswith(b" 5"), "three standard streams, the directory, and the file"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("script", "kind", "message"),
    [
        ("echo warning: no locale", ErrorKind.WORKER_LOST, "invalid_length.*warning: no locale"),
        ("exit 3", ErrorKind.WORKER_LOST, r"Worker crashed! \(exit code: 3\)"),
        ("printf 'MSG 9 '", ErrorKind.WORKER_LOST, r"Worker crashed! \(exit code: 0\)"),
        ('printf \'PING 2 ""\\nHELLO 2 ""\\n\'', ErrorKind.USER, r"frame 2 .*\(HELLO\).*Unknown"),
        ("printf 'ERROR 6 \"oops\"\\n'", ErrorKind.WORKER_LOST, "^oops$"),
        ("printf 'FATAL 6 \"oops\"\\n'", ErrorKind.USER, "^oops$"),
        (OUTPUT_A, ErrorKind.WORKER_LOST, "frame 1.*not a file"),
        (
            f"ln -s /etc/passwd a; {OUTPUT_A}",
            ErrorKind.WORKER_LOST,
            "frame 1.*not a file in the worker's directory",
        ),
    ],
)
def test_the_error_says_what_was_wrong_with_which_frame(workers, script, kind, message):
    error = workers.error(f"#!/bin/sh\n{script}\n")
    assert (kind, False) == (error.kind, error.is_transient), error
    assert re.search(message, error.message), error.message


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("sleep 60", "did not send its PID"),
        ("printf 'MSG 9 '; sleep 60", "stuck in the middle of a message: frame 1"),
        ("yes 'PING 2 \"\"'", "ignores replies"),
        (
            """echo 'WORKER 25 {"version":"1.1","pid":1}'; read x; sleep 3 && echo & exit 4""",
            "Worker crashed! (exit code: 4)",
        ),
        ("exec >&- 2>&-; exec sleep 60", "closed its output before it was done"),
    ],
)
def test_a_worker_that_does_not_go_on_is_ended(workers, monkeypatch, script, message):
    monkeypatch.setattr(foreign_worker, "START_S", 0.5)
    monkeypatch.setattr(foreign_worker, "FRAME_S", 0.2)
    monkeypatch.setattr(foreign_worker, "EXIT_S", 0.2)
    assert message in workers.error(f"#!/bin/sh\n{script}\n").message


@pytest.mark.ci
@pytest.mark.parametrize("fitting", range(3))
def test_copies_for_a_worker_leave_the_nodes_part_of_the_disk_free(
    bench, workers, monkeypatch, fitting
):
    """The job's files, its pack or an input: a node whose metadata finds no space ends."""
    looks = count()
    monkeypatch.setattr(
        disk_space, "margin_of", lambda total: 0 if next(looks) < fitting else 2 * total
    )
    error = workers.run(f'{SPEAKER}ask("WORKER", hello)\nsay("DONE")', bench.text("a")).error
    assert (error.kind, "No space left" in error.message) == (ErrorKind.NODE, True)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("a file within a file", "'job/b': the job has a file and a folder of the same name"),
        ("a long name", "its name is too long"),
        ("changed bytes", "is not a readable zip"),
    ],
)
def test_files_of_a_job_that_cannot_be_unpacked_are_the_jobs_fault(tmp_path, damage, message):
    data = BytesIO()
    with ZipFile(data, "w", ZIP_DEFLATED) as archive:
        archive.writestr("job", "text " * 100)
        if damage == "a file within a file":
            archive.writestr("job/b", "")
        if damage == "a long name":
            archive.writestr("n" * 300, "")
    packed = bytearray(data.getvalue())
    if damage == "changed bytes":
        packed[33:40] = b"\xff" * 7
    with pytest.raises(BadFunctions, match=message):
        foreign_task.unpack(bytes(packed), tmp_path / "home", "job")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("first_line", "cause"),
    [
        (
            "#!/opt/absent/ruby -w",
            "the interpreter /opt/absent/ruby in the #! line of ./other is not",
        ),
        ("#!/usr/bin/env absent-ruby", "the interpreter absent-ruby in"),
        ("#!/bin/sh\r", "./other has Windows line ends"),
    ],
)
def test_a_missing_worker_interpreter_is_named_in_the_error(
    workers, monkeypatch, first_line, cause
):
    monkeypatch.setitem(JOBDICT, "worker", "other")
    assert cause in workers.run("", other=f"{first_line}\n").error.message


@pytest.mark.ci
def test_a_pack_without_its_worker_is_refused(workers, monkeypatch):
    monkeypatch.setitem(JOBDICT, "worker", "bin/missing")
    assert "does not contain its worker 'bin/missing'" in workers.error("").message


@pytest.mark.ci
@pytest.mark.parametrize("worker", ["../secret", "{}/secret", "../secret an argument"])
def test_a_worker_path_outside_the_pack_is_refused_and_its_mode_unchanged(tmp_path, worker):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    with pytest.raises(BadFunctions, match="does not contain its worker"):
        foreign_task.unpack(home(job=""), tmp_path / "home", worker.format(tmp_path))
    assert secret.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("worker", "said"), [("./my job (1)", "./my job (1)"), ("job a b", "./job a b")]
)
def test_a_worker_name_may_contain_spaces_or_arguments(workers, monkeypatch, worker, said):
    monkeypatch.setitem(JOBDICT, "worker", worker)
    script = SPEAKER + 'say("FATAL", " ".join(sys.argv))'
    assert said == workers.run(script, **{"my job (1)": script}).error.message


@pytest.mark.parametrize("is_last", [False, True])
def test_a_worker_that_does_not_wait_for_its_last_inputs_gets_a_warning(bench, workers, is_last):
    """Regression: the results lacked records, and nothing said so."""
    later = [InputsArrived((bench.text("one"),), (0,), is_last=is_last)]
    outcome = workers.run(
        SPEAKER + 'ask("WORKER", hello)\nask("INPUT")\nsay("DONE")\n', later=later
    )
    assert is_last == ("the results may lack records" not in " ".join(outcome.warnings))


@pytest.mark.parametrize("promised", [b"9", b"3"])
def test_a_remote_output_is_fetched_completely_or_the_attempt_fails(workers, promised, monkeypatch):
    """Its server may die amid the answer. It may be a node, so `all_proxy` does not apply."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))  # it refuses connections
        monkeypatch.setenv("all_proxy", f"127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        listener.settimeout(60)

        def answer():
            connection = listener.accept()[0]
            with connection:
                connection.recv(1 << 16)
                connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %s\r\n\r\nabc" % promised)

        thread = Thread(target=answer)
        thread.start()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        script = f"""{SPEAKER}
ask("WORKER", hello)
ask("OUTPUT", [0, "{url}", 3])
say("DONE")
"""
        outcome = workers.run(script)
        thread.join()
    if promised == b"3":
        assert [output.size for output in outcome.outputs] == [3]
    else:
        assert outcome.error.kind is ErrorKind.WORKER_LOST
        assert f"cannot read {url}: 6 bytes are missing" in outcome.error.message


@pytest.mark.ci
@pytest.mark.parametrize("location", ["http://127.0.0.1:1/gone", "x" * 5000])
def test_an_output_that_cannot_be_read_is_the_workers_fault_not_the_nodes(workers, location):
    script = f"""{SPEAKER}
ask("WORKER", hello)
ask("OUTPUT", [0, "{location}", 3])
say("DONE")
"""
    error = workers.error(script)
    assert error.kind is ErrorKind.WORKER_LOST
    assert location[:100] in error.message


@pytest.mark.ci
def test_an_environment_too_large_for_the_system_is_the_jobs_fault(workers):
    error = workers.run("#!/bin/sh\n", jobenvs={"LONG": "x" * 200_000}).error
    assert error.kind is ErrorKind.USER
    assert "too long" in error.message
