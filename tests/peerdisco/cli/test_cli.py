"""The commands, as scripts and people use them."""

import json
import os
import re
import subprocess
import sys
import tomllib
from ast import literal_eval
from collections.abc import Callable
from pathlib import Path

import click
import msgspec
import pytest
from click.testing import CliRunner, Result

import peerdisco as package
from peerdisco import __version__
from peerdisco.cli.output import Printer
from peerdisco.cli.start import COMMANDS, peerdisco
from peerdisco.foreign.packs import build_disco
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco_common.rest.jobs import EventView

Run = Callable[..., Result]
PROGRAM = """
def map(line, params):
    for word in line.split():
        yield word, 1

def reduce(iter, params):
    from peerdisco.util import kvgroup
    for word, counts in kvgroup(sorted(iter)):
        yield word, sum(counts)
"""
HANGING = """
import time

def map(line, params):
    time.sleep(600)
    yield line, 1
"""


@pytest.mark.quick
def test_status_and_nodes_commands_show_the_cluster_members(run):
    result = run("status")
    assert result.exit_code == 0
    assert "2 nodes alive; cannot survive the loss of one" in result.output
    assert json.loads(run("status", "--json").output)["alive"] == 2
    rows = [line.split("\t") for line in run("nodes").output.splitlines()]
    assert [row[:2] for row in rows] == [["node-a", "alive"], ["node-b", "alive"]]
    assert len(json.loads(run("nodes", "--json").output)) == 2


@pytest.mark.ci
def test_a_table_keeps_names_and_addresses_whole_on_a_narrow_terminal(monkeypatch, capsys):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "60")
    monkeypatch.delenv("NO_COLOR", raising=False)
    job, node, address = "words@705:ca4e1:1dfbdd4402666", "2qx" * 10, "192.168.100.200:8990"
    headers = ("Job", "Submitted (UTC)", "Peers", "HTTP", "Id")
    Printer(json=False).table(headers, [(job, "2026-12-21 04:50:41", address, address, node)], None)
    shown = capsys.readouterr().out
    assert job in shown
    assert 2 == shown.count(address)
    assert node[:7] in shown
    assert node not in shown


@pytest.mark.ci
def test_a_narrow_list_of_jobs_leaves_out_the_coordinators(run_there, whole_node, monkeypatch):
    package.map(abs, [1], peer=whole_node.address).job.wait()
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    monkeypatch.delenv("NO_COLOR", raising=False)
    for columns, has_all in ((80, False), (140, True)):
        monkeypatch.setenv("COLUMNS", str(columns))
        shown = click.unstyle(run_there("job", "list", "map").output)
        assert ("(abs)" in shown, "Coordinator" in shown) == (True, has_all)


@pytest.mark.quick
def test_token_commands_print_client_and_join_strings(run, nodes):
    assert run("token", "create").output == f"{nodes[0].address}\n", "everybody gets in"
    assert run("token", "join").output.startswith("peerdisco --join pd1.")
    assert json.loads(run("token", "create", "--json").output) == {"client": nodes[0].address}


@pytest.mark.quick
def test_a_program_is_submitted_waited_for_shown_and_purged(run, tmp_path):
    program, text = tmp_path / "counting.py", tmp_path / "text"
    program.write_text(PROGRAM)
    text.write_text("b a b\n")
    result = run("job", "submit", str(program), str(text), "-n", "words")
    name = result.output.strip()
    assert name.startswith("words@")
    waited = run("job", "wait", "@?words")
    assert waited.output.endswith("\n")
    assert "blob:b3-" in waited.output
    assert run("job", "results", name, "--records").output == "a\t1\nb\t2\n"
    assert run("job", "results", "@", "--records").output == "a\t1\nb\t2\n"
    assert run("job", "results", "@", "--records", "--json").output == '["a",1]\n["b",2]\n'
    shown = run("job", "show", name).output
    assert re.search(r"ready, submitted [-0-9]{10} [:0-9]{8} UTC", shown)
    assert "map\t0\t0\t0\t1\t0" in shown
    assert json.loads(run("job", "show", name, "--json").output)["state"] == "ready"
    listed = run("job", "list", "words").output.rstrip("\n").split("\t")
    assert [*listed[:2], listed[-1]] == [name, "ready", "2/2"]
    assert run("job", "purge", name).output == f"purged {name}\n"
    assert run("job", "list").output == ""


def test_a_suspicious_encoding_of_an_input_is_one_warning(run, tmp_path):
    (tmp_path / "counting.py").write_text(PROGRAM)
    (tmp_path / "text").write_bytes("a b\n".encode("utf-16-le"))
    told = run("job", "submit", str(tmp_path / "counting.py"), str(tmp_path / "text")).stderr
    assert told.startswith(f"warning: {tmp_path}/text contains zero bytes")
    assert len(told.splitlines()) == 1


@pytest.mark.ci
def test_a_job_without_input_is_refused(run, tmp_path):
    program = tmp_path / "counting.py"
    program.write_text(PROGRAM)
    result = run("job", "submit", str(program))
    assert result.exit_code == 2
    assert "no input: add files, tags or URLs after" in result.output
    assert run("job", "list").output == ""


@pytest.mark.quick
@pytest.mark.parametrize(
    ("text", "complaint"),
    [("def map(line:\n", "SyntaxError"), ("import nothing_of_this_name\n", "ModuleNotFoundError")],
)
def test_a_program_that_cannot_be_imported_fails_with_its_own_traceback(
    run, tmp_path, monkeypatch, text, complaint
):
    monkeypatch.chdir(tmp_path)
    Path("broken.py").write_text(text)
    result = run("job", "submit", "broken.py", "raw://x")
    assert result.exit_code == 2
    assert complaint in result.output
    assert "line 1" in result.output
    assert "importlib" not in result.output


def test_the_events_of_a_job_are_lines(run, tmp_path):
    program = tmp_path / "counting.py"
    program.write_text(PROGRAM)
    name = run("job", "submit", str(program), "raw://x", "--wait").output.split()[0]
    lines = [line.split("\t") for line in run("job", "events", name).output.splitlines()]
    told = json.loads(run("job", "events", "@", "--json").output)
    assert lines
    assert [line[1:] for line in lines] == [[event["node"], event["text"]] for event in told]
    assert run("job", "events", "none").exit_code == 1


@pytest.mark.quick
def test_listing_the_events_of_a_busy_job_ends(run, monkeypatch):
    asked: list[int] = []

    async def events(_, _name, *, after, limit, mask):
        asked.append(limit)
        assert len(asked) < 5, "each answer brings news"
        return [EventView(number=after + 1, at=1.0, node="n0", text="map:0 assigned")]

    monkeypatch.setattr(JobsApi, "events", events)
    assert run("job", "events", "busy").output.endswith("\tn0\tmap:0 assigned\n")


@pytest.mark.ci
def test_a_class_of_a_program_is_chosen_by_name(run, tmp_path):
    program = tmp_path / "classes.py"
    program.write_text(
        "from peerdisco import Job\n"
        "class Once(Job):\n    input = ['raw://x']\n    def map(self, e, p):\n        yield e, 1\n"
        "class Twice(Once):\n    input = ['raw://x', 'raw://y']\n"
    )
    result = run("job", "submit", f"{program}:Twice", "--wait", "--json")
    assert result.exit_code == 0, result.output
    assert run("job", "results", "@", "--records").output == "x\t1\ny\t1\n"
    result = run("job", "submit", str(program))
    assert result.exit_code == 2
    assert "several Job classes (Once, Twice)" in result.output
    assert "no Job class" in run("job", "submit", f"{program}:Thrice").output
    assert "not a Python file" in run("job", "submit", "nowhere.py").output


OLD = """
from disco.core import Job

class Count(Job):
    profile = True

    @staticmethod
    def map(line, params):
        put("seen", line)
        yield line, params

class Fail(Count):
    @staticmethod
    def reduce(iter, params):
        raise ValueError("no reduce")
"""


@pytest.mark.quick
def test_commands_of_disco_work(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(sys, "meta_path", sys.meta_path[:])
    Path("old_jobs.py").write_text(OLD)
    name = run("run", "old_jobs.Count", "-P", "params", "7", input="raw://a\n").output.strip()
    assert "blob:b3-" in run("wait", "@").output
    assert run("jobs").output.startswith(f"{name}\tready\t")
    assert run("job", "results", "@", "--records").output == "a\t7\n"
    results = run("results", "@").output
    assert results == run("stageresults", "@").output == run("deref", "-j", "@").output
    assert results == run("deref", results.strip()).output
    resolved = run("deref", "-r", "-j", "@").output.strip()
    assert resolved.startswith("http://127.0.0.1:")
    assert run("ddfs", "xcat", resolved).output == "a\t7\n"
    described = run("jobdict", "@").output.splitlines()
    assert described[:2] == [name, "\tprefix\tCount"]
    assert "\tinputs\t['raw://a']" in described
    events = run("events", "@").output.splitlines()
    assert events[2:] == run("events", "-o", "2", "@").output.splitlines()
    assert run("oob", "@").output.splitlines() == ["seen", "profile-map-0"]
    assert run("oob", "@", "seen").output == run("oob", "get", "seen", "@").output == "a"
    assert "old_jobs.py" in run("pstats", "@", "-k", "calls").output
    assert run("run", "old_jobs.Fail", "raw://a", "--wait").exit_code == 3
    assert run("stageresults", "@").output.partition("/Fail@")[0].startswith("job://")
    run("ddfs", "-t", "secret", "tag", "listed", "raw://1 raw://2")
    assert run("ddfs", "urls", "listed").exit_code == 1
    assert run("ddfs", "-t", "secret", "urls", "listed").exit_code == 0
    run("ddfs", "-t", "secret", "chtok", "listed", "--remove")
    assert run("deref", "listed", "raw://3").output == "raw://1\traw://2\nraw://3\n"
    Path("a b.txt").touch()
    assert run("deref", input="a b.txt\nraw://1 raw://2\n").output == "a b.txt\nraw://1\traw://2\n"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("program", "told"),
    [
        ("json.Nothing", "no Job class named Nothing"),
        ("json", "neither a Python file on this machine nor"),
        ("nowhere.Count", "neither a Python file on this machine nor"),
    ],
)
def test_a_module_without_the_job_is_refused(run, program, told):
    refused = run("run", program, "raw://x")
    assert refused.exit_code == 2
    assert told in refused.output


@pytest.mark.quick
def test_a_job_pack_of_disco_runs(run, tmp_path):
    worker = b"#!/bin/sh\necho 'FATAL 6 \"told\"'\n"
    described = {"prefix": "packed", "owner": "", "worker": "./job", "save_results": False}
    described |= {"inputs": [[0, 0, ["raw://x"]]], "pipeline": [["map", "split", False]]}
    (tmp_path / "pack").write_bytes(build_disco(described, {"job": worker}, {}))
    assert run("submit", str(tmp_path / "pack")).output.startswith("packed@")
    assert "told" in run("job", "wait", "@?packed").output
    given = (tmp_path / "pack").read_bytes()
    assert run("submit", input=given).output.startswith("packed@")
    refused = run("submit", input=b"no pack")
    assert (refused.exit_code, "no job pack" in refused.output) == (2, True)


@pytest.mark.quick
def test_options_of_disco_change_a_job(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(sys, "meta_path", sys.meta_path[:])
    monkeypatch.setattr("peerdisco.client.resolve.find", lambda peer: None)
    Path("more_functions.py").write_text("def one(*_): ...\ndef two(*_): ...\n")
    Path("optional.py").write_text(
        "from peerdisco import Job\n"
        "class Told(Job):\n"
        "    def run(self, **given):\n"
        "        named = {key: getattr(one, '__name__', one) for key, one in given.items()}\n"
        "        self.name = repr(named)\n"
    )
    options = ("-m", "more_functions.one", "-r", "more_functions:two", "--save", "True")
    more = ("--profile", "True", "-S", "max_cores", "3", "-P", "combiner", "more_functions.two")
    words = ["run", "optional.Told", "raw://x", *options, *more]
    done = CliRunner().invoke(peerdisco, words)
    assert literal_eval(done.output) == {
        "input": ["raw://x"],
        "map": "one",
        "reduce": "two",
        "save": True,
        "profile": True,
        "max_cores": 3,
        "combiner": "two",
    }


PIPELINE = """
from peerdisco import Stage

encoding = "latin-1"

def map(interface, state, label, lines):
    for line in lines:
        interface.output(0).add(line, label)

pipeline = [("split", Stage("only", process=map))]
"""


@pytest.mark.quick
def test_a_module_may_have_a_pipeline_and_an_encoding(run, tmp_path):
    (tmp_path / "stages.py").write_text(PIPELINE)
    (tmp_path / "text").write_bytes(b"caf\xe9\n")
    run("job", "submit", str(tmp_path / "stages.py"), str(tmp_path / "text"), "--wait")
    assert run("job", "results", "@", "--records").output == "café\t0\n"


@pytest.mark.ci
def test_a_dead_job_ends_with_code_3_and_the_traceback(run, tmp_path):
    program = tmp_path / "failing.py"
    program.write_text("def map(e, p):\n    raise ValueError('bad line')\n")
    result = run("job", "submit", str(program), "raw://x", "--wait")
    assert result.exit_code == 3
    assert "bad line" in result.output
    assert "Traceback (most recent call last)" in result.output
    assert "bad line" in run("job", "show", "@").output
    [dead] = json.loads(run("job", "list", "--json").output)
    assert dead["state"] == "dead"
    assert run("job", "kill", dead["name"]).exit_code == 0


@pytest.mark.parametrize(
    "command", [("job", "results"), ("job", "results", "--records"), ("ddfs", "xcat", "-j")]
)
def test_missing_results_never_look_empty(run, tmp_path, command):
    (tmp_path / "count.py").write_text(HANGING)
    name = run("job", "submit", str(tmp_path / "count.py"), "raw://a").output.strip()
    waited = run("job", "wait", name, "--timeout", "0.2")
    assert (waited.exit_code, "still running after 0.2 s" in waited.stderr) == (5, True)
    running = run(*command, name)
    assert (running.exit_code, f"job {name} is still running\n" in running.output) == (5, True)
    run("job", "kill", name)
    dead = run(*command, name)
    assert (dead.exit_code, "it was killed" in dead.output) == (3, True)


def test_a_list_of_jobs_that_is_cut_says_so(run, tmp_path):
    program = tmp_path / "cut.py"
    program.write_text(PROGRAM)
    for _ in range(2):
        run("job", "submit", str(program), "raw://x")
    assert "There are older jobs" in run("job", "list", "cut", "--limit", "1").stderr
    assert "" == run("job", "list", "cut", "--limit", "2").stderr


@pytest.mark.ci
def test_the_at_shorthand_is_refused_when_the_job_list_is_incomplete(run, tmp_path, monkeypatch):
    """Regression: `purge @` purged the second newest job if the newest job's node was slow."""
    program = tmp_path / "counting.py"
    program.write_text(PROGRAM)
    name = run("job", "submit", str(program), "raw://x").output.strip()
    whole = JobsApi.list

    async def incomplete(*api, **query):
        return msgspec.structs.replace(await whole(*api, **query), incomplete=True)

    with monkeypatch.context() as patched:
        patched.setattr(JobsApi, "list", incomplete)
        for newest in ("@", "@?counting"):
            result = run("job", "purge", newest)
            assert result.exit_code == 1
            assert "use its full name" in result.output
        listed = run("job", "list")
        assert (listed.exit_code, name in listed.output) == (1, True)
    unset = run("job", "purge", "@?")
    assert unset.exit_code == 2
    assert "@?TEXT" in unset.output
    assert run("job", "purge", name).exit_code == 0


@pytest.mark.ci
def test_files_are_stored_and_read(run, tmp_path):
    text = tmp_path / "text"
    text.write_bytes(b"one\ntwo\n")
    assert run("ddfs", "push", "texts", str(text)).output.startswith("blob:b3-")
    assert run("ddfs", "chunk", "texts", "-", "--format", "plain", input=b"three\n").exit_code == 0
    assert run("ddfs", "cat", "texts").stdout_bytes == b"three\none\ntwo\n"
    assert run("ddfs", "ls").output == "texts\n"
    assert json.loads(run("ddfs", "ls", "nothing", "--json").output) == []
    assert len(run("ddfs", "urls", "texts").output.splitlines()) == 2
    assert run("ddfs", "blobs", "texts").output == run("ddfs", "urls", "texts").output
    assert json.loads(run("ddfs", "get", "texts").output)["version"] == 2
    assert run("ddfs", "stat", "texts").output.startswith("texts: version 2, 2 entries, 14 B, of ")
    assert run("ddfs", "tag", "u", "tag://texts", "-u").output == "u: 1 entry\n"
    assert run("ddfs", "cat", "u").stdout_bytes == b"three\none\ntwo\n"
    assert run("ddfs", "exists", "texts").output == "True\n"
    assert json.loads(run("ddfs", "stat", "texts", "--json").output)["bytes"] == 14
    assert json.loads(run("ddfs", "rm", "u", "--json").output) == {"deleted": "u"}
    assert run("ddfs", "rm", "texts").output == "deleted texts\n"
    assert run("ddfs", "exists", "texts").exit_code == 1


@pytest.mark.ci
def test_tag_attributes_can_be_set_read_and_deleted(run):
    run("ddfs", "tag", "t")
    assert run("ddfs", "setattr", "t", "owner", "Ännchen / x").exit_code == 0
    assert run("ddfs", "getattr", "t", "owner").output == "Ännchen / x\n"
    assert run("ddfs", "attrs", "t").output == "owner\tÄnnchen / x\n"
    assert run("ddfs", "delattr", "t", "owner").exit_code == 0
    assert "no attribute owner" in run("ddfs", "getattr", "t", "owner").output
    assert "at most 4096" in run("ddfs", "setattr", "t", "owner", "x" * 5000).output
    run("ddfs", "tag", "t", "raw://1 raw://2", "raw://3")
    assert run("ddfs", "getattr", "t", "ddfs:urls").output == "raw://1\traw://2\nraw://3\n"
    for change in (("setattr", "t", "ddfs:urls", "x"), ("delattr", "t", "ddfs:urls")):
        refused = run("ddfs", *change)
        assert refused.exit_code == 2
        assert "`put`" in refused.output
    assert run("ddfs", "getattr", "t", "owner").exit_code == 1


@pytest.mark.quick
def test_errors_have_messages_and_exit_codes(run):
    result = run("ddfs", "get", "nothing")
    assert (result.exit_code, result.output) == (1, "peerdisco: tag 'nothing' does not exist\n")
    assert run("job", "show", "@").exit_code == 1
    assert run("status", "--peer", "not an address").exit_code == 2
    assert "pdc1." in run("status", "--peer", "a:b:c@d").stderr
    assert run("job").exit_code == 2
    assert run("nonsense").exit_code == 2
    assert "option for starting a node" in run("--slots", "3", "status").output


@pytest.mark.quick
def test_an_argument_that_is_not_valid_utf_8_is_refused_in_one_line(run):
    result = run("ddfs", "ls", os.fsdecode(b"caf\xe9"))
    assert result.exit_code == 1
    assert result.stderr == "peerdisco: 'caf\\udce9' cannot be encoded in utf-8\n"


@pytest.mark.ci
def test_a_command_fails_over_to_the_next_node(run, servers):
    servers.stop(0)
    assert run("status").exit_code == 0
    servers.stop(1)


@pytest.mark.ci
def test_every_own_command_can_be_imported():
    for name in COMMANDS:
        group = click.Context(peerdisco)
        assert isinstance(peerdisco.get_command(group, name), click.Command)


@pytest.mark.quick
def test_help_lists_each_command_once_and_fits_on_two_screens():
    output = CliRunner().invoke(peerdisco, ["--help"], terminal_width=78).output
    assert len(output.splitlines()) <= 48
    first_words = re.findall(r"^  (\S+)", output, re.MULTILINE)
    options = ["--join", "--data", "--listen", "--http", "--slots"]
    assert sorted([*COMMANDS, "simulate", *options]) == sorted(first_words)
    for _, text in COMMANDS.values():
        assert text in output


@pytest.mark.quick
def test_help_all_lists_every_option():
    result = CliRunner().invoke(peerdisco, ["--help-all"])
    assert result.exit_code == 0
    for name in (*COMMANDS, *(option.opts[0] for option in peerdisco.params)):
        assert f"\n  {name} " in result.output


@pytest.mark.ci
def test_the_help_and_the_package_begin_like_the_readme():
    root = Path(__file__).parents[3]
    sentence = tomllib.loads((root / "pyproject.toml").read_text())["project"]["description"]
    assert (root / "README.md").read_text("utf-8").startswith(f"# peerdisco\n\n{sentence}")
    assert peerdisco.help.startswith(sentence)
    assert sys.modules["peerdisco"].__doc__.startswith(sentence)


def test_no_summary_of_a_command_is_cut_off_in_help():
    context = click.Context(peerdisco)
    for name in peerdisco.list_commands(context):
        if isinstance(peerdisco.get_command(context, name), click.Group):
            shown = CliRunner().invoke(peerdisco, [name, "--help"]).output
            assert "..." not in shown.partition("\nCommands:\n")[2]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("nodeinfo", "peerdisco nodes"),
        ("start", "peerdisco"),
        ("restart", "peerdisco"),
        ("test", "python -m peerdisco.disco -m unittest"),
        ("push", "peerdisco ddfs push"),
        ("show", "peerdisco job show` or `peerdisco layout show"),
    ],
)
def test_an_unknown_command_suggests_the_group_that_has_it(old, new):
    result = CliRunner().invoke(peerdisco, [old, "x"], prog_name="peerdisco")
    assert result.exit_code == 2
    assert f"use `{new}`" in result.output


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("statsu", "status"), ("evnts", "events"), ("jbos", "jobs"), ("stagresults", "stageresults")],
)
def test_a_mistyped_command_gets_a_suggestion(typed, meant):
    output = CliRunner().invoke(peerdisco, [typed]).output
    assert "Did you mean" in output
    assert f"'{meant}'" in output


@pytest.mark.parametrize("arguments", [["version"], ["version", "--json"], ["--version"]])
def test_the_version_command_works_in_a_subprocess(arguments):
    done = subprocess.run(
        [sys.executable, "-m", "peerdisco", *arguments],
        capture_output=True,
        text=True,
        check=True,
        cwd=Path(__file__).parents[3],
    )
    assert __version__ in done.stdout
    assert "\x1b" not in done.stdout


def test_without_a_cluster_the_exit_code_is_4():
    done = subprocess.run(
        [sys.executable, "-m", "peerdisco", "nodes"],
        capture_output=True,
        text=True,
        check=False,
        cwd=Path(__file__).parents[3],
        env={**os.environ, "PEERDISCO": "127.0.0.1:1"},
    )
    assert done.returncode == 4
    assert done.stdout == ""
    assert done.stderr.startswith("peerdisco: no node responds (")
    assert ": Connection refused). Start one with" in done.stderr


@pytest.mark.quick
def test_an_inline_job_prints_sorted_records_and_warns_of_ignored_globals(run, tmp_path):
    program, text = tmp_path / "ignoring.py", tmp_path / "text"
    program.write_text(f"{PROGRAM}\noutput = 'tag://out'\n")
    text.write_text("d b a c b\n")
    flags = ("--sort", "total", "-P", "runner", "inline", "--wait")
    result = run("job", "submit", str(program), str(text), *flags)
    assert "a\t1\nb\t2\nc\t1\nd\t1\n" == result.stdout
    assert "the global output is not used as an option: pass it with --output" in result.stderr
