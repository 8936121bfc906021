"""Without a cluster, tags last from one program to the next, and nothing else does."""

import os
import subprocess
import sys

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
    assert sorted(path.name for path in laptop.tags.iterdir()) == ["embedded", "format", "lock"]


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
