"""A run behaves like the same program on the user's machine, and like any other job."""

import json
import re
import sys
import urllib.request

import msgspec
import pytest
from click.testing import CliRunner

import peerdisco
from peerdisco.cli.start import peerdisco as command_line
from peerdisco.client.runs.bundle import Bundle
from peerdisco.client.runs.fenced_log import FencedLog, Interrupted
from peerdisco.client.steps.current import RUN_VARIABLE, Attempt
from peerdisco.disco.core import Disco
from tests.peerdisco.end_to_end.conftest import wait_until


@pytest.fixture
def cli(nodes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def invoke(*arguments, stdin=""):
        return CliRunner().invoke(command_line, ["--peer", nodes[0].address, *arguments], stdin)

    return invoke


def job_names(cluster):
    return [job.name for job in cluster.all_jobs()]


@pytest.mark.ci
def test_the_command_streams_the_output_and_exits_with_the_status(cli, tmp_path):
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools/greeting.py").write_text("import names\nTEXT = f'hello {names.NAME}'")
    (tmp_path / "names.py").write_text("NAME = open('name.txt').read()")
    (tmp_path / "name.txt").write_text("Zoë")
    (tmp_path / "my job.py").write_text(
        "import os, sys\nfrom tools.greeting import TEXT\n"
        "print(TEXT, __name__, os.environ['MODE'], sys.argv, end='')\n"
        "print('careful', file=sys.stderr)\nsys.exit(7)"
    )
    result = cli("run", "my job.py", "--file", "name.txt", "--env", "MODE=a=b", "--", "-x", "$y z")
    assert result.stdout == "hello Zoë __main__ a=b ['my job.py', '-x', '$y z']"
    assert (result.stderr, result.exit_code) == ("careful\n", 7)
    again = cli("run", "--attach", "my_job", "--json")
    assert json.loads(again.stdout.splitlines()[-1])["exit_status"] == again.exit_code == 7


@pytest.mark.ci
def test_discos_form_of_the_command_still_submits_a_job(cli, cluster, tmp_path):
    (tmp_path / "both_forms.py").write_text(
        "def map(line, params):\n    yield line, 1\nif __name__ == '__main__':\n    print('main')"
    )
    assert cli("run", "both_forms.py").stdout == "main\n"
    assert cli("run", "both_forms.py", "--", "raw://a").stdout == "main\n"
    for result in (
        cli("run", "both_forms.py", "raw://a"),
        cli("run", "both_forms.py", stdin="raw://a"),
    ):
        assert list(peerdisco.Job(result.stdout.strip(), cluster).result()) == [("a", 1)]


def test_an_exception_fails_the_run_without_a_restart(start, finish):
    started = start("raise ConnectionError('no route')", retries=5)
    run = finish(started)
    assert (run.status, run.attempts) == (1, 1)
    assert run.stderr.count('File "') == 1
    with pytest.raises(peerdisco.JobError, match="status 1: ConnectionError: no route"):
        started.wait()


@pytest.mark.ci
def test_killing_a_run_kills_its_jobs_and_applies_the_purges_that_waited(start, cluster, nodes):
    run = start("""
        submit().wait()
        job = peerdisco.map(time.sleep, [100])
        print("<b>submitted</b>")
        list(job)
        """)
    next(run.printed())
    finished, sleeping = run.details().jobs
    cluster.purge(finished)
    assert cluster.job(finished).parent_run == run.name
    with urllib.request.urlopen(f"http://{nodes[0].address}/jobs/{run.name}") as response:
        page = response.read().decode()
    assert "&lt;b&gt;submitted" in page
    assert sleeping.partition("@")[2] in page

    run.kill()
    wait_until(lambda: finished not in job_names(cluster), "the purge")
    assert cluster.job(sleeping).outcome == "killed"
    with urllib.request.urlopen(f"http://{nodes[0].address}/jobs/{run.name}") as response:
        page = response.read().decode()
    assert "done, then purged" in page
    assert page.count('<svg class="bar"') == 2
    cluster.purge_all([run.name, sleeping])
    assert cluster.tags().names == ()


def test_a_replaced_attempt_can_change_nothing(start, cluster, nodes, tmp_path, monkeypatch):
    run = start(f"""
        if not is_restarted:
            (folder / "attempt").write_text(os.environ["{RUN_VARIABLE}"])
        crash_once()
        print("restarted")
        time.sleep(100)
        """)
    next(data for stream, data in run.printed() if stream == "stdout")
    with monkeypatch.context() as patch:
        patch.setenv(RUN_VARIABLE, (tmp_path / "attempt").read_text())
        with pytest.raises(peerdisco.Refused, match="can no longer change anything"):
            run.kill()
    assert not run.done()


@pytest.mark.ci
def test_only_the_newest_attempt_can_extend_a_log(nodes, monkeypatch):
    monkeypatch.setenv("PEERDISCO", nodes[0].address)
    first = Attempt("run", 1, "", "", "", "", (), 0.0, 0.0, "")
    old = FencedLog("log", first)
    old.append(b"small")
    old.append(b"large" * 1000)
    new = FencedLog("log", msgspec.structs.replace(first, number=2))
    assert list(new.records()) == [b"small", b"large" * 1000]
    with pytest.raises(Interrupted):
        old.append(b"late")
    with pytest.raises(Interrupted):
        FencedLog("log", first)
    new.append(b"next")


def test_changes_that_a_restart_would_repeat_are_refused(start, finish, cluster):
    run = finish(
        start("""
        import multiprocessing
        child = multiprocessing.get_context("fork").Process(target=ddfs.tag, args=("t", ["raw://x"]))
        child.start()
        child.join()
        submit(runner="inline", output="tag://t", output_format="text")
        """)
    )
    assert "cannot append to the tag t, because a restart" in run.stderr
    assert "would write tag://t twice" in run.stderr
    assert not peerdisco.DDFS(cluster).exists("t")


def test_secrets_reach_the_program_and_are_masked_in_its_output(start, finish, cluster):
    cluster.secrets.set("KEY", "open-sesame")
    run = finish(start("print(os.environ['KEY'], len(os.environ['KEY']))", secrets=["KEY"]))
    cluster.secrets.remove("KEY")
    assert run.stdout == "*********** 11\n"


@pytest.mark.ci
def test_secrets_are_masked_in_the_jobs_of_a_run_but_not_passed_to_them(start, finish, cluster):
    cluster.secrets.set("KEY", "open-sesame")
    source = """
        KEY = os.environ["KEY"]
        for leak in (lambda: peerdisco.map(len, [KEY]), lambda: peerdisco.once(KEY.lower)):
            try:
                leak()
            except peerdisco.PeerdiscoError as error:
                print(str(error).partition(",")[0].partition(" contains ")[2])
        def fail(reversed_key):
            key = reversed_key[::-1]
            print("calling with", key)
            raise ValueError(key, key in str(os.environ))
        print(peerdisco.map(fail, [KEY[::-1]], return_exceptions=True)[0])
        """
    run = finish(start(source, secrets=["KEY"]))
    cluster.secrets.remove("KEY")
    assert run.stdout == "the value of KEY\n" * 2 + "('***********', False)\n"
    events = str(cluster.events(run.jobs[0]))
    assert "calling with ***********" in events
    assert "open-sesame" not in events


@pytest.mark.ci
def test_a_module_runs_in_its_project_with_an_interval_and_times(cli, tmp_path):
    (tmp_path / "work/etl").mkdir(parents=True)
    (tmp_path / "work/etl/__init__.py").write_text("NAME = 'etl'")
    (tmp_path / "work/etl/daily.py").write_text(
        "import os, sys, peerdisco\nfrom . import NAME\n"
        "print(NAME, __name__, sys.argv[1:], *peerdisco.run_interval())\n"
        "os.system('./tool.sh > state.txt; cat state.txt')"
    )
    (tmp_path / "work/tool.sh").write_text("#!/bin/sh\necho executed")
    (tmp_path / "work/tool.sh").chmod(0o755)
    interval = [
        "--since",
        "2026-01-01",
        "--until",
        "2026-01-02T00:00Z",
        "--timezone",
        "Europe/Oslo",
    ]
    result = cli("run", "-m", "etl.daily", "--project", "work", *interval, "--timestamps", "x")
    assert re.sub(r"(?m)^20\S+Z ", "TIME ", result.stdout) == (
        "TIME etl __main__ ['x'] 2026-01-01 00:00:00+01:00 2026-01-02 01:00:00+01:00\n"
        "TIME executed\n"
    )
    assert [path.name for path in tmp_path.glob("*@*/*")] == ["state.txt"], result.stderr


@pytest.mark.ci
@pytest.mark.parametrize(
    ("options", "error"),
    [
        (["--since", "2026-01-01"], "needs a time with a time zone"),
        (["--since", "1970-01-01T00:00Z"], "must be after 1970"),
        (["--since", "2026-01-02T00:00Z", "--until", "2026-01-01T00:00Z"], "earlier than until"),
        (["--timezone", "Oslo"], "unknown time zone"),
    ],
)
def test_an_invalid_interval_is_refused(cli, options, error):
    result = cli("run", "load.py", *options)
    assert result.exit_code
    assert error in f"{result.stderr} {result.exception}"


def test_a_rerun_starts_afresh_with_a_later_time(start, finish, cluster):
    first = start("ddfs.tag('t', ['raw://x']); print(peerdisco.run_time().timestamp())")
    first_time = float(finish(first).stdout)
    second = peerdisco.Run(cluster.rerun(first.name), cluster)
    assert float(finish(second).stdout) > first_time
    assert cluster.tag("t").entries == 2


@pytest.mark.ci
@pytest.mark.parametrize(("source", "error"), [(None, "cannot read"), ("def (", "not a valid")])
def test_a_missing_or_invalid_program_is_refused(tmp_path, source, error):
    if source:
        (tmp_path / "a.py").write_text(source)
    with pytest.raises(peerdisco.BadJob, match=error):
        Bundle(tmp_path / "a.py", (), ())


@pytest.mark.ci
def test_a_bundle_contains_only_what_the_program_imports(tmp_path):
    for name in ("used.py", "unused.py", ".env"):
        (tmp_path / name).touch()
    (tmp_path / "json").mkdir()
    (tmp_path / "json/data.json").touch()
    (tmp_path / "a.py").write_text("import json, click\ndef f():\n    import used")
    bundle = Bundle(tmp_path / "a.py", (), ())
    assert sorted(bundle.files) == ["a.py", "used.py"]
    assert "click" in bundle.libraries


def test_discos_master_is_a_url_even_if_the_variable_is_a_plain_address(monkeypatch):
    monkeypatch.setenv("PEERDISCO", "127.0.0.1:7001")
    assert Disco().master == "http://127.0.0.1:7001"


DISCO_WORDS = """
from disco.core import Job, result_iterator

def map(line, params):
    return [(word, 1) for word in line.split()]

def reduce(pairs, params):
    from disco.util import kvgroup
    return [(word, sum(ones)) for word, ones in kvgroup(sorted(pairs))]

if __name__ == "__main__":
    print(*result_iterator(Job().run(input=["raw://a b a"], map=map, reduce=reduce).wait()))
"""


@pytest.mark.ci
def test_a_disco_program_runs_and_its_submission_names_the_remedy(cli, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(sys, "meta_path", sys.meta_path[:])
    (tmp_path / "disco_words.py").write_text(DISCO_WORDS)
    assert "('a', 2) ('b', 1)\n" == cli("run", "disco_words.py", "--").stdout
    submitted = cli("job", "submit", "disco_words.py", "raw://c c", "--wait")
    assert submitted.exit_code != 0
    assert "python -m peerdisco.disco PROGRAM.py" in submitted.output


@pytest.mark.ci
def test_an_unused_import_of_disco_changes_no_result(cli, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(sys, "meta_path", sys.meta_path[:])
    source = "def map(line, params):\n    if not line:\n        import disco\n    yield line, 1\n"
    (tmp_path / "unused_import.py").write_text(source)
    assert 0 == cli("job", "submit", "unused_import.py", "raw://a%20b", "--wait").exit_code
    assert "a b\t1\n" == cli("job", "results", "@", "--records").stdout


@pytest.mark.ci
def test_a_run_keeps_its_own_module_named_disco(cli, tmp_path):
    (tmp_path / "disco.py").write_text("NAME = 'ours'")
    (tmp_path / "dance.py").write_text("import disco\nprint(disco.NAME)")
    assert "ours\n" == cli("run", "dance.py").stdout
