"""The commands with which a user finds out what has failed, and cleans up afterwards."""

import json
import os
import time

import pytest

from peerdisco import Job, JobError, connect, from_items, run_program

FAILING = """\
import peerdisco

def check(rows):
    raise ValueError("the export is cut off")

peerdisco.from_items([{"n": 1}]).write("tag://found", mode="upsert", key="n")
print("no line end", end="")
check([])
"""
SUBMITTING = """\
import time, peerdisco
peerdisco.Job("short").run(input=["raw://a"], map=lambda line, _: [(line, 1)]).wait(show=False)
peerdisco.Job("long").run(input=["raw://a"], map=lambda *_: time.sleep(600))
"""


def parse(line, _):
    print("parsing", line)
    yield json.loads(line), 1


def list_remaining(names):
    return sorted(job.name.partition("@")[0] for job in connect().all_jobs() if job.name in names)


def finish(tmp_path, source):
    (path := tmp_path / "load.py").write_text(source)
    run = run_program(path)
    list(run.printed())
    return run


@pytest.mark.ci
def test_a_failed_run_shows_its_line_and_its_output_and_names_its_queries(run_there, tmp_path):
    run = finish(tmp_path, FAILING)
    with pytest.raises(JobError):
        run.wait(show=False)
    shown = run_there("job", "show", "load").stdout
    assert '  File "load.py", line 4, in check\n    raise ValueError(' in shown
    assert "raw://program" not in shown
    logs = run_there("job", "logs", "load")
    assert (logs.exit_code, logs.stdout) == (0, "no line end")
    assert "the export is cut off" in logs.stderr
    submitted = {name.partition("@")[0] for name in run.details().jobs}
    assert {"dataset-load", "dataset-load-rows"} <= submitted


@pytest.mark.ci
def test_a_job_shows_its_lines_and_the_code_that_skipped_a_record(run_there):
    job = Job("parse").run(input=["raw://oops"], map=parse, max_bad_records=1)
    assert run_there("job", "logs", "parse", "--follow").stdout == "[map:0] parsing oops\n"
    line = parse.__code__.co_firstlineno + 2
    code = f"{os.path.basename(__file__)}:{line}: yield json.loads(line), 1"
    assert [record.code for record in job.bad_records()] == [code]
    assert run_there("job", "bad-records", "parse").stdout.endswith(f"\t{code}\n")


@pytest.mark.ci
def test_a_kill_that_comes_too_late_says_so(run_there):
    done = Job("done").run(input=["raw://1"], map=parse)
    done.wait(show=False)
    late = run_there("job", "kill", done.name, "--json")
    expected = {"killed": None, "name": done.name, "outcome": "done"}
    assert (late.exit_code, json.loads(late.stdout)) == (0, expected)
    long = Job("long").run(input=["raw://1"], map=lambda *_: time.sleep(600))
    assert run_there("job", "kill", long.name).stdout == f"killed {long.name}\n"


@pytest.mark.ci
def test_text_finds_what_a_list_shows_but_name_finds_only_names(run_there):
    job = from_items([{"price": 1}]).filter("price > 0").write("tag://Cheap")
    Job("other").run(input=["raw://1"], map=parse).wait(show=False)
    for text in ("to tag://cheap", "PRICE > 0", job.name):
        assert [job.name] == run_there("job", "list", "--text", text).stdout.split("\t")[:1]
    page = connect().session.call("GET", "/api/v1/jobs", dict, query={"text": "price"})
    assert [job.name] == [listed["name"] for listed in page["jobs"]]
    assert not run_there("job", "list", "--name", "price").stdout


@pytest.mark.ci("yes", "flag")
@pytest.mark.parametrize(
    ("flags", "answer", "left"),
    [
        pytest.param([], "y\n", ["long"], id="agreed"),
        pytest.param([], "\n", ["long", "short"], id="declined"),
        pytest.param([], None, ["long", "short"], id="script"),
        pytest.param(["--yes"], "y\n", ["long", "short"], id="yes"),
        pytest.param(["--with-jobs", "--state", "done"], None, ["long"], id="flag"),
        pytest.param(["--with-jobs", "--dry-run"], None, ["load", "long", "short"], id="dry"),
    ],
)
def test_the_ended_jobs_of_a_run_are_purged_only_on_request(
    run_there, tmp_path, monkeypatch, flags, answer, left
):
    run = finish(tmp_path, SUBMITTING)
    run.wait(show=False)
    names = [run.name, *run.details().jobs]
    monkeypatch.setattr("peerdisco.cli.job_questions._is_interactive", lambda: bool(answer))
    result = run_there("job", "purge", run.name, *flags, input=answer)
    remaining = list_remaining(names)
    connect().purge_all(names)
    assert (result.exit_code, remaining) == (0, left)
    assert ("see --with-jobs" in result.stderr) == (left == ["long", "short"])
