"""`peerdisco simulate program` as a user runs it: its report, its isolation and its cleanup."""

import json
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from peerdisco import DDFS
from peerdisco_sim.real.descendants import find_marked

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

COMMAND = [sys.executable, "-m", "peerdisco", "simulate", "program"]
APPEND = """import sys, peerdisco
with open(sys.argv[1], "a") as log:
    log.write("loaded\\n")
peerdisco.DDFS().tag("loaded", [["raw://a"]])
"""
CLAIM_FIRST = """import pathlib, sys, peerdisco
claim = pathlib.Path(sys.argv[1], "claimed")
is_new = not claim.exists()
claim.touch()
total = sum(peerdisco.map(abs, [1, 2]))
if is_new:
    claim.with_name("total").write_text(str(total))
"""
REACH_OUT = """import os, subprocess, sys, peerdisco
def write(peer):
    peerdisco.DDFS(peer).tag("ledger", [["raw://a"]])
assert "SHOP" not in os.environ
write(None)
child = "import peerdisco; peerdisco.DDFS().exists('ledger')"
assert subprocess.call([sys.executable, "-c", child], env=os.environ | {"PEERDISCO": sys.argv[1]})
list(peerdisco.map(write, sys.argv[1:2], return_exceptions=True))
shell = f'! PEERDISCO={sys.argv[1]} {sys.executable} -c "{child}" && test -d "$PEERDISCO_SHARED"'
peerdisco.Job().run(input=["raw://a"], map=peerdisco.Command(shell)).wait()
try:
    write(sys.argv[1])
except peerdisco.PeerdiscoError:
    open(sys.argv[2], "w").close()
"""


@pytest.fixture(autouse=True)
def scratch(tmp_path, monkeypatch):
    """The command's temporary directory, which must be empty after every test."""
    folder = tmp_path / "scratch"
    folder.mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(folder))
    yield folder
    assert [] == list(folder.iterdir())


def simulate(program, *words):
    Path("load.py").write_text(program)
    done = subprocess.run([*COMMAND, "-y", "--json", *words], capture_output=True, check=False)
    assert done.stdout, done.stderr.decode()
    report = json.loads(done.stdout)
    assert (0 if report["passed"] else 1) == done.returncode
    return report


@pytest.mark.ci
def test_a_doubled_row_is_reported_with_the_fault_and_the_line():
    report = simulate(APPEND, "load.py", "--fault", "program:1", "--", "{shared}/log")
    assert ["same", "same", "different"] == [trial["verdict"] for trial in report["trials"]]
    trial = report["trials"][-1]
    assert ["load.py:4"] == trial["lines"]
    assert [("{shared}/log", 1)] == [
        (d["table"], d["doubled"]["count"]) for d in trial["differences"]
    ]
    assert not report["passed"]


def test_work_that_is_marked_as_done_before_its_job_is_reported_as_lost():
    trial = simulate(CLAIM_FIRST, "load.py", "--fault", "program:1", "--", "{shared}")["trials"][-1]
    assert ["{shared}/total"] == [difference["table"] for difference in trial["differences"]]


def test_the_printed_command_repeats_a_fault_that_only_the_check_notices(tmp_path):
    Path("reset.py").write_text("open('my log', 'w').close()")
    Path("check.py").write_text("assert len(open('my log').readlines()) == 1, 'twice'")
    options = ["--setup", "reset.py", "--check", "check.py", "--max-faults", "1"]
    found = simulate(APPEND, "load.py", *options, "--", tmp_path / "my log")["trials"][-1]
    assert "AssertionError: twice" in found["message"]
    again = simulate(APPEND, *shlex.split(found["replay"])[3:])["trials"][-1]
    assert {**found, "seconds": 0, "strikes": 0} == {**again, "seconds": 0, "strikes": 0}


def test_every_trial_starts_with_the_tags_of_the_first_setup():
    Path("fill.py").write_text(
        "import io, os, peerdisco\npeerdisco.DDFS().push('in', [(io.BytesIO(os.urandom(9)), 'a')])"
    )
    program = "import peerdisco\nddfs = peerdisco.DDFS()\nddfs.tag('out', ddfs.urls('in'))"
    assert simulate(program, "load.py", "--setup", "fill.py", "--fault", "all:1")["passed"]


def test_an_ignored_column_is_restored_and_a_variable_does_not_reach_tasks():
    Path("fill.py").write_text(
        "import os, time, peerdisco\n"
        "peerdisco.from_items({'at': [time.time_ns()]}).write(os.environ['TABLE'])"
    )
    program = (
        "import os, peerdisco\n"
        "assert [None] == list(peerdisco.map(os.getenv, ['TABLE']))\n"
        "peerdisco.read(os.environ['TABLE']).rename(copy='at').write('tag://out')"
    )
    options = ["--setup", "fill.py", "--ignore-column", "at", "--env", "TABLE=tag://in"]
    assert simulate(program, "load.py", *options, "--max-faults", "1")["passed"]


@pytest.mark.parametrize(
    ("program", "reason"),
    [
        ("print(1)", "Nothing was compared"),
        ("raise SystemExit(7)", "exited with status 7"),
        (
            "import sys, peerdisco\npeerdisco.from_items([1]).write(sys.argv[1])",
            "cannot be compared",
        ),
    ],
    ids=["nothing", "failure", "outside"],
)
def test_a_program_that_cannot_be_judged_does_not_pass(tmp_path, program, reason):
    report = simulate(program, "load.py", "--allow-write", "out", "--", tmp_path / "out/a.csv")
    assert "inconclusive" == report["verdict"]
    assert reason in str(report)


def test_the_configured_cluster_is_spared_even_if_the_program_names_it(
    whole_node, tmp_path, monkeypatch
):
    monkeypatch.setenv("PEERDISCO", whole_node.address)
    monkeypatch.setenv("SHOP", "a password")
    report = simulate(REACH_OUT, "load.py", "--", whole_node.address, tmp_path / "refused")
    assert (tmp_path / "refused").exists()
    assert "inconclusive" == report["verdict"]
    assert f"refused a connection to {whole_node.address}" in report["trials"][0]["message"]
    assert not DDFS().exists("ledger")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_command_leaves_no_process(tmp_path, scratch, number):
    started = tmp_path / "started"
    Path("load.py").write_text(f"import os\nos.system('touch {started}; setsid sleep 300')")
    with subprocess.Popen([*COMMAND, "-y", "load.py"]) as command:
        while not started.exists():
            assert command.poll() is None
            time.sleep(0.1)
        mark = f"PDSIM_PLAY={next(scratch.iterdir())}/trial"
        running = find_marked(mark)
        command.send_signal(number)
    assert running
    assert 128 + number == command.returncode
    assert {} == find_marked(mark)


@pytest.mark.timeout(1200)
def test_the_recipe_that_loads_each_file_once_survives_every_fault(tmp_path):
    guide = (Path(__file__).parents[2] / "docs/schedules.md").read_text()
    recipe = guide.partition("## Load each file once")[2].split("```")[1].removeprefix("python")
    Path("in").mkdir()
    for number in range(10):
        Path(f"in/{number}.csv").write_text(f"shop,amount\nnorth,{number + 1}\n")
    Path("in/bad.csv").write_text("shop,amount\nnorth,3\nsouth,many\n")
    Path("setup.py").write_text(
        "import peerdisco\n"
        "early = peerdisco.read('in/[0-4].csv', schema={'amount': float}, not_in='tag://sales')\n"
        "early.write('tag://sales', mode='append')\n"
    )
    Path("check.py").write_text(
        "import peerdisco\n"
        "amounts = peerdisco.read('tag://sales').select(value='amount').collect()\n"
        "assert sorted(amounts) == list(range(1, 11))\n"
    )
    options = ("--setup", "setup.py", "--check", "check.py", "--nights", "2")
    report = simulate(recipe, "load.py", *options, "--", f"{tmp_path.as_uri()}/in/*.csv")
    assert report["verdict"] == "same", report


@pytest.mark.timeout(1200)
def test_the_recipe_for_files_that_update_rows_survives_every_fault(tmp_path):
    guide = (Path(__file__).parents[2] / "docs/schedules.md").read_text()
    recipe = (
        guide.partition("## Files that update earlier")[2].split("```")[1].removeprefix("python")
    )
    Path("in").mkdir()
    Path("in/1.csv").write_text("id,updated,state\n1,1,open\n2,1,open\n")
    Path("in/2.csv").write_text("id,updated,state\n1,2,paid\n")
    Path("check.py").write_text(
        "import peerdisco\n"
        "rows = peerdisco.read('tag://orders').collect().rows(['id', 'state'])\n"
        "assert sorted(rows) == [(1, 'paid'), (2, 'open')]\n"
    )
    options = ("--check", "check.py", "--nights", "2")
    report = simulate(recipe, "load.py", *options, "--", f"{tmp_path.as_uri()}/in/*.csv")
    assert report["verdict"] == "same", report
