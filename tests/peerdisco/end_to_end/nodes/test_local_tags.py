"""Without a cluster, tags last from one program to the next, and nothing else does."""

import os
import random
import signal
import subprocess
import sys
import time

import pytest

from peerdisco.client.resolve import is_node
from peerdisco.client.target import LOCAL
from peerdisco.host.free_ports import free_ports
from tests.peerdisco.end_to_end.conftest import wait_until

pytest.importorskip("duckdb")
pytestmark = pytest.mark.skipif(is_node(LOCAL), reason="needs a machine without a default node")

START = "import os, sys, time, peerdisco\nfrom peerdisco import DDFS, Job, from_items, read\n"
APPEND = "from_items([{'id': 1}]).write('tag://orders', mode='append')\n"
COUNT = "print(read('orders').count())\n"
WITHOUT_TAGS = """
rows = from_items([{"id": 1}, {"id": 2}]).map(dict).persist()
assert rows.count(cache=True) == rows.count(cache=True) == 2
job = Job().run(input=[__file__], map=lambda line, _: [(1, 1)], cache=True, save=True)
assert list(job.result()) and read("*.py", "text").count()
uses = [
    lambda: rows.write("tag://orders"),
    lambda: read("orders"),
    lambda: read("tag://orders"),
    lambda: DDFS().exists("orders"),
    lambda: list(DDFS().list()),
    lambda: DDFS().push("files", [__file__]),
    lambda: Job().run(input=["tag://orders"], map=lambda line, _: []).wait(),
]
for use in uses:
    try:
        use()
    except peerdisco.PeerdiscoError as error:
        print(str(error).replace("\\n", " "))
    else:
        sys.exit(f"use {uses.index(use)} was accepted")
"""


class Laptop:
    def __init__(self, home):
        self.home = home
        self.tags = home / "state" / "peerdisco-tags"
        kept = {key: value for key, value in os.environ.items() if not key.startswith("PEERDISCO")}
        self.environment = kept | {
            "HOME": str(home),
            "XDG_STATE_HOME": str(home / "state"),
            "STATE_DIRECTORY": str(home / "node"),  # This replaces root's default directory too.
        }

    def start(self, *arguments, **variables):
        return subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self.home,
            env=self.environment | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def finish(self, *arguments, **variables):
        with self.start(*arguments, **variables) as process:
            printed, errors = process.communicate(timeout=120)
        assert process.returncode == 0, errors
        return printed, errors

    def run(self, program, **variables):
        (self.home / "program.py").write_text(START + program)
        return self.finish("program.py", **variables)

    def command(self, *words):
        return self.finish("-m", "peerdisco", *words)[0]

    def size(self):
        return sum(path.stat().st_size for path in self.tags.rglob("*") if path.is_file())


@pytest.fixture
def laptop(tmp_path):
    return Laptop(tmp_path)


@pytest.mark.ci
def test_tags_last_unless_the_node_is_temporary(laptop):
    assert laptop.run(APPEND)[1].count(str(laptop.tags)) == 1
    temporary = "from_items([{'id': 1}]).write('tag://orders', mode='append', peer=':embedded:')\n"
    assert laptop.run(temporary + APPEND + COUNT)[0] == "2\n"
    printed, errors = laptop.run(COUNT)
    assert (printed, str(laptop.tags) in errors) == ("2\n", False)


def test_commands_use_the_same_tags(laptop):
    laptop.run(APPEND * 2)
    assert laptop.command("ddfs", "ls").split() == ["orders"]
    laptop.command("ddfs", "revert", "orders")
    assert laptop.run(COUNT)[0] == "1\n"


def test_a_program_without_tags_leaves_no_data(laptop):
    laptop.run("Job().run(input=[__file__], map=lambda line, _: [(line, 1)]).wait()")
    assert list(laptop.tags.parent.iterdir()) == [laptop.tags]
    assert laptop.size() < 1000


def test_jobs_uploads_and_caches_do_not_pile_up_but_tagged_results_stay(laptop):
    program = """
open("big.txt", "w").write(os.urandom(4_000_000).hex())
Job().run(input=["big.txt"], map=lambda line, _: [(line, 1)], cache=True).wait()
DDFS().tag("kept", Job().run(input=["raw://a"], map=lambda line, _: [(line, 1)]).wait())
"""
    laptop.run(program)
    assert laptop.size() < 3_000_000
    check = """
print(list(peerdisco.connect().all_jobs()), list(DDFS().list()))
print(list(peerdisco.result_iterator(DDFS().urls("kept"))))
"""
    assert laptop.run(check)[0] == "[] ['kept']\n[('a', 1)]\n"


def test_the_jobs_of_a_killed_program_never_run_again(laptop):
    program = """
def wait(line, _):
    with open(os.environ["HOME"] + "/starts", "a") as file:
        file.write("x")
    time.sleep(600)
Job().run(input=["raw://a"], map=wait).wait()
"""
    starts = laptop.home / "starts"
    with laptop.start("-c", START + APPEND + program) as process:
        wait_until(starts.exists, "the task's start")
        process.kill()
    check = "time.sleep(2); print(list(peerdisco.connect().all_jobs()))\n"
    assert laptop.run("peerdisco.connect()\n" + check + COUNT)[0] == "[]\n1\n"
    assert starts.read_text() == "x"


def test_schedules_are_refused(laptop):
    with pytest.raises(AssertionError, match="a schedule needs a node that keeps running"):
        laptop.run("peerdisco.connect().schedules.add('load', __file__, cron='@daily')")


def test_a_second_program_is_refused_tags_but_runs_jobs(laptop):
    with laptop.start("-c", f"{START}{APPEND}print(flush=True); input()") as first:
        first.stdout.readline()
        refusals = laptop.run(WITHOUT_TAGS)[0].splitlines()
        first.communicate("\n")
    assert [line for line in refusals if f"(process id {first.pid})" not in line] == []
    assert laptop.run(COUNT)[0] == "1\n"


EARLIER_WORK = """
import concurrent.futures, io

def wait_for_file(line, _):
    while not os.path.exists(os.environ["HOME"] + "/go"):
        time.sleep(0.05)
    yield line, 1

def lines(job):
    return sorted(peerdisco.result_iterator(job.wait()))

rows = from_items([{"id": 2}, {"id": 3}]).map(dict).persist()
copy = dict(input=["shared.txt"], map=lambda line, _: [(line, 1)])
ended = Job().run(**copy)
before = lines(ended)
executor = peerdisco.Executor()
assert executor.submit(abs, -1).result() == 1
active = Job().run(input=["shared.txt"], map=wait_for_file) if os.environ.get("ACTIVE") else ended
print(flush=True)
input()
rows.write("tag://orders", mode="append")
open("go", "w").close()
assert lines(ended) == lines(active) == before
assert executor.submit(abs, -2).result() == 2
assert ended.name in [job.name for job in peerdisco.connect().all_jobs()]
DDFS().tag("kept", ended.wait())
"""


@pytest.mark.ci("ended")
@pytest.mark.parametrize("active", ["", "1"], ids=["ended", "active"])
def test_only_a_tag_locks_the_directory_and_earlier_jobs_stay_usable(laptop, active):
    (laptop.home / "shared.txt").write_text(os.urandom(100_000).hex())
    with laptop.start("-c", START + EARLIER_WORK, ACTIVE=active) as notebook:
        notebook.stdout.readline()
        # The notebook's jobs have uploaded the same blob. Their removal must not delete it.
        laptop.run(APPEND + "DDFS().push('files', ['shared.txt'])")
        _, errors = notebook.communicate("\n", timeout=120)
    assert notebook.returncode == 0, errors
    check = """
assert [blob.read() for blob in DDFS().pull("files")] == [open("shared.txt", "rb").read()]
assert len(list(peerdisco.result_iterator(DDFS().urls("kept")))) == 1
"""
    assert laptop.run(check + COUNT)[0] == "3\n"


@pytest.mark.parametrize(
    "first_use",
    [
        "Job().run(input=['raw://a'], map=lambda line, _: [(line, 1)], save=True).wait()",
        "list(peerdisco.map(lambda name: DDFS().tag(name, ['raw://a']), ['new']))",
        "Job().run(input=['tag://raw'], map=lambda line, _: [(line, 1)], save=True).wait()",
    ],
    ids=["saved-result", "task", "input"],
)
def test_a_job_can_be_the_first_to_use_a_tag(laptop, first_use):
    laptop.run("DDFS().tag('raw', ['raw://a'])")
    laptop.run(first_use)
    names = "print(len([name for name in DDFS().list() if not name.startswith('disco:job:')]))"
    assert laptop.run(names)[0] == "2\n"


def test_a_first_tag_in_the_loop_of_a_map_repeats_no_call(laptop):
    program = """
def call(number):
    with open(os.environ["HOME"] + "/calls", "a") as file:
        file.write("x")
    time.sleep(0.3)
    return number
for number in peerdisco.map(call, range(20)):
    DDFS().tag("numbers", [f"raw://{number}"])
print(len(DDFS().urls("numbers")), len(open("calls").read()))
"""
    assert laptop.run(program)[0] == "20 20\n"


def test_requests_about_all_data_see_the_stored_tags(laptop):
    laptop.run(APPEND)
    assert laptop.run("print(peerdisco.connect().usage().tags)")[0] == "1\n"


def test_the_node_ends_with_a_killed_program_whose_forked_child_remains(laptop):
    program = "if not os.fork():\n    input()\n    os._exit(0)\nos.kill(os.getpid(), 9)"
    with laptop.start("-c", START + APPEND + program) as killed:
        killed.wait()
        assert laptop.run(COUNT)[0] == "1\n"
        killed.communicate("\n")
    assert list(laptop.tags.parent.iterdir()) == [laptop.tags]


def test_the_next_program_deletes_the_directory_of_a_killed_node(laptop):
    kill = "os.kill(peerdisco.connect().session._process.pid, 9)\n"
    with pytest.raises(AssertionError, match="the embedded node has stopped"):
        laptop.run(kill + "peerdisco.connect().members()")
    assert len(list(laptop.tags.parent.iterdir())) == 2
    laptop.run("peerdisco.connect()")
    assert list(laptop.tags.parent.iterdir()) == [laptop.tags]


INTERRUPTED = """
import itertools, signal

def interrupt(*_):
    global is_armed
    if is_armed:
        is_armed = False
        raise KeyboardInterrupt

is_armed = False
signal.signal(signal.SIGINT, interrupt)
print(flush=True)
for number in itertools.count(int(sys.argv[1])):
    try:
        is_armed = True
        assert list(peerdisco.map(abs, [-1])) == [1]
        from_items([{"id": number}]).map(dict).write("tag://orders", mode="append")
        is_armed = False
        print(number, flush=True)
    except KeyboardInterrupt:
        pass
"""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("LAPTOP_SEEDS", "2"))))
def test_interrupts_and_kills_at_random_moments_lose_and_double_nothing(laptop, seed):
    rng = random.Random(seed)
    acknowledged = []
    for run in range(6):
        with laptop.start("-c", START + INTERRUPTED, str(1000 * run)) as program:
            program.stdout.readline()
            for _ in range(rng.randrange(6)):
                time.sleep(rng.uniform(0, 1.5))
                program.send_signal(signal.SIGINT)
            # Every second program must show that it can continue.
            first = program.stdout.readline() if run % 2 else ""
            time.sleep(rng.uniform(0, 2))
            program.kill()
            printed, errors = first + program.stdout.read(), program.stderr.read()
        assert program.wait() == -signal.SIGKILL, errors
        acknowledged += map(int, printed.split())
    check = """
assert list(peerdisco.connect().all_jobs()) == [] and list(peerdisco.map(abs, [-1])) == [1]
print(*(row["id"] for row in read("orders").collect()))
"""
    if seed % 2:
        stored = laptop.run(check)[0]
    else:
        ports = free_ports("127.0.0.1", 2)
        with run_node(laptop, ports) as node:
            try:
                stored = laptop.run(check, PEERDISCO=f"127.0.0.1:{ports[1]}")[0]
            finally:
                node.terminate()
    ids = list(map(int, stored.split()))
    assert len(ids) == len(set(ids))
    assert set(acknowledged) <= set(ids)


def test_a_node_drops_a_dead_programs_write_but_keeps_its_own_jobs(laptop):
    program = """
def wait(row):
    while not os.path.exists(os.environ["HOME"] + "/go"):
        open(os.environ["HOME"] + "/started", "w").close()
        time.sleep(0.05)
    return row
from_items([{"id": 2}]).map(wait).write("tag://orders", mode="append")
"""
    with laptop.start("-c", START + APPEND + program) as process:
        wait_until((laptop.home / "started").exists, "the task's start")
        process.kill()
        process.communicate()
    (laptop.home / "go").touch()
    ports = free_ports("127.0.0.1", 2)
    jobs = "print(len(list(peerdisco.connect().all_jobs())))\n"
    for program, expected in (
        (jobs + "list(peerdisco.map(abs, [1]))", "0\n"),
        (jobs + COUNT, "1\n1\n"),
    ):
        with run_node(laptop, ports) as node:
            try:
                assert laptop.run(program, PEERDISCO=f"127.0.0.1:{ports[1]}")[0] == expected
            finally:
                node.terminate()


FULL_DISK = """
import contextlib, subprocess
subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "state", "state"], check=True)
def append():
    from_items([{"id": 1}]).map(dict).write("tag://orders", mode="append")
if sys.argv[1] != "at-the-start":
    list(peerdisco.map(abs, [1])) if sys.argv[1] == "after-a-job" else append()
with contextlib.suppress(OSError), open("state/download", "wb", buffering=0) as file:
    while True:
        file.write(bytes(1 << 20))
try:
    append()
except peerdisco.PeerdiscoError as error:
    assert "disk" in str(error) or "space" in str(error), error
else:
    sys.exit("a write to a full disk succeeded")
os.remove("state/download")
append()
"""


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to mount a small disk")
@pytest.mark.parametrize("moment", ["at-the-start", "after-a-job", "after-a-write"])
def test_a_program_continues_after_its_disk_was_full(laptop, moment):
    (laptop.home / "state").mkdir()
    own_mounts = "import os, subprocess; os.unshare(os.CLONE_NEWNS)\n"
    own_mounts += "subprocess.run(['mount', '--make-rprivate', '/'], check=True)\n"
    printed, _ = laptop.finish("-c", own_mounts + START + FULL_DISK + COUNT, moment)
    assert printed == ("2\n" if moment == "after-a-write" else "1\n")


def run_node(laptop, port, *options):
    addresses = ["--listen", f"127.0.0.1:{port[0]}", "--http", f"127.0.0.1:{port[1]}"]
    node = laptop.start("-m", "peerdisco", "--log-level", "error", *addresses, *options)
    wait_until(lambda: is_node(("127.0.0.1", port[1])), "the node's start")
    return node


@pytest.mark.ci
def test_a_new_node_takes_the_tags_over_and_no_load_succeeds_while_it_is_stopped(laptop):
    laptop.run(APPEND)
    ports = free_ports("127.0.0.1", 2)
    with run_node(laptop, ports) as node:
        try:
            assert laptop.run(COUNT, PEERDISCO=f"127.0.0.1:{ports[1]}")[0] == "1\n"
            assert "Every user" not in laptop.command("status", "--peer", f"127.0.0.1:{ports[1]}")
        finally:
            node.terminate()
    refusals = laptop.run(WITHOUT_TAGS)[0].splitlines()
    assert [line for line in refusals if f"its tags are in {laptop.home}/node" not in line] == []


def test_another_node_says_how_to_copy_the_tags(laptop):
    laptop.run(APPEND)
    ports = free_ports("127.0.0.1", 2)
    with run_node(laptop, ports, "--data", "other") as node:
        try:
            note = next(line for line in node.stdout if line.startswith("Note"))
            create, restore = note.split("`")[1].split(" && ")
            laptop.command(*create.split()[1:])
            laptop.command(*restore.split()[1:], "--peer", f"127.0.0.1:{ports[1]}")
            assert laptop.run(COUNT, PEERDISCO=f"127.0.0.1:{ports[1]}")[0] == "1\n"
        finally:
            node.terminate()
    assert str(laptop.tags) in note
