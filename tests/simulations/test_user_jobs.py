"""A user's job under faults: the command, the reference run, the pytest fixture."""

import functools
import json
import os
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from peerdisco import Stage, per_process
from peerdisco.client import Job, JobError
from peerdisco.client.errors import BadInput, BadJob
from peerdisco.functions import Task, csv_reader
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.result import Result, Violation
from peerdisco_sim.run.schedule import Fault, Schedule, WorkloadSpec
from peerdisco_sim.userjob.command import job
from peerdisco_sim.userjob.load import INPUT_BYTES_MAX, load_program
from peerdisco_sim.userjob.reference import count_records, run_alone
from peerdisco_sim.userjob.trial import Trial, try_job
from peerdisco_sim.userjob.workload import NAME, UserJob, difference

TEXT = "".join(f"the {number % 7} quick {number % 3} foxes\n" for number in range(400))

PROGRAM = """
input = ["{text}"]
partitions = 2

def map(line, params):
    for word in line.split():
        yield word, 1

def reduce(pairs, params):
    totals = {{}}
    for word, number in pairs:
        totals[word] = totals.get(word, 0) + number
    yield from totals.items()
"""

FORGETFUL = """
input = ["{text}"]
tries = []

def map(line, params):
    yield line, 1

def reduce(pairs, params):
    tries.append(1)
    yield "reduced", len(tries)
"""

TEST = """
from pathlib import Path

def test_a_good_job(simulate_job):
    trial = simulate_job("job.py", nodes=1, seeds=1, duration_s=1.0)
    assert trial.facts()["jobs"] >= 1

def test_a_bad_job(simulate_job):
    simulate_job("forgetful.py", nodes=3, seeds=0)
"""


def split(line, params):
    return ((word, 1) for word in line.split())


def total(pairs, params):
    counts: Counter[str] = Counter()
    for word, number in pairs:
        counts[word] += number
    yield from counts.items()


class Words(Job):
    partitions = 3
    map = staticmethod(split)
    reduce = staticmethod(total)


@pytest.fixture
def program(tmp_path):
    (tmp_path / "text").write_text(TEXT)
    path = tmp_path / "job.py"
    path.write_text(PROGRAM.format(text=tmp_path / "text"))
    (tmp_path / "forgetful.py").write_text(FORGETFUL.format(text=tmp_path / "text"))
    return path


@pytest.mark.ci
def test_the_reference_run_equals_plain_python(program):
    assert Counter(Counter(TEXT.split()).items()) == run_alone(load_program(program, nodes=4))


def test_the_functions_may_come_as_a_class_or_a_mapping(program):
    text = program.parent / "text"
    by_class = load_program(Words, [text], nodes=2)
    by_name = load_program({"map": split, "reduce": total, "input": text}, nodes=2)
    assert 3 == by_class.plan.values["partitions"]
    assert run_alone(by_class) == run_alone(by_name)


@pytest.mark.quick
def test_a_class_counts_with_the_attributes_that_a_real_run_takes():
    def backwards(file, size, url):
        return [file.read().decode()[::-1]]

    def copy(interface, state, label, lines):
        for line in lines:
            interface.output(0).add(line, 1)

    class Streamed(Words):
        map_input_stream = (backwards,)
        encoding = "the program's own business"

    class Staged(Job):
        pipeline = (("split", Stage("copy", process=copy)),)

    for kind, expected in ((Streamed, ("ba", 1)), (Staged, ("ab", 1))):
        real = kind().run(input=["raw://ab"], runner="inline").result()
        assert [expected] == list(real) == list(run_alone(load_program(kind, ["raw://ab"])))


def test_objects_of_per_process_stay_with_their_stage_and_job_under_faults(program):
    class Own:
        def __init__(self, function):
            self.function, self.owner = function, (Task.jobname, Task.stage, Task.host)

        def __call__(self, given, params):
            assert self.owner == (Task.jobname, Task.stage, Task.host)
            return self.function(given, params)

    functions = {"map": per_process(Own, split), "reduce": per_process(Own, total)}
    loaded = load_program({**functions, "partitions": 5}, [program.parent / "text"], nodes=3)
    assert Counter(Counter(TEXT.split()).items()) == run_alone(loaded)
    trial = try_job(loaded, nodes=3, seeds=[1], replay=str, duration_s=2.0, processes=1)
    assert trial.exact, trial.text()


@pytest.mark.quick
def test_the_reference_run_partitions_keys_as_a_cluster_does():
    def moments(line, params):
        for hours in range(6):
            yield datetime(2026, 1, 1, hours, tzinfo=timezone(timedelta(hours=hours))), 1

    job = {"map": moments, "reduce": total, "partitions": 64, "input": "raw://x"}
    assert [6] == [count for _, count in run_alone(load_program(job))]


@pytest.mark.quick
def test_pieces_hold_every_line_once_and_whole(program):
    pieces = load_program(program, nodes=5).pieces
    assert len(pieces) > 3
    assert TEXT.encode() == b"".join(piece.data for piece in pieces)
    assert all(piece.data.endswith(b"\n") for piece in pieces)


@pytest.mark.quick
def test_a_table_is_one_piece_that_has_its_header(program):
    table = {"map": split, "map_reader": csv_reader, "input": program.parent / "text"}
    assert 1 == len(load_program(table, nodes=5).pieces)


@pytest.mark.quick
def test_a_text_without_a_last_newline_keeps_its_last_line():
    counted = run_alone(load_program({"map": split, "input": ["raw://a b", "raw://b"]}))
    assert {("a", 1): 1, ("b", 1): 2} == counted


@pytest.mark.quick
def test_a_reduce_only_job_sees_all_of_its_input(program):
    def count(entries, params):
        yield "lines", sum(1 for _ in entries)

    alone = run_alone(load_program({"reduce": count, "input": program.parent / "text"}, nodes=3))
    assert {("lines", 400): 1} == alone


@pytest.mark.quick
def test_job_that_fails_in_the_reference_run_raises_its_error(program):
    def broken(line, params):
        raise ZeroDivisionError(line)

    with pytest.raises(JobError, match="ZeroDivisionError"):
        run_alone(load_program({"map": broken, "input": program.parent / "text"}))


@pytest.mark.quick
def test_unusable_job_or_input_gets_a_clear_error(tmp_path):
    with pytest.raises(BadInput, match="no input"):
        load_program({"map": split})
    with pytest.raises(BadInput, match="read only local files"):
        load_program({"map": split, "input": ["tag://books"]})
    with pytest.raises(BadJob, match="map or a reduce"):
        load_program({"input": ["raw://a"]})
    big = tmp_path / "big"
    with big.open("wb") as file:
        file.truncate(INPUT_BYTES_MAX + 1)
    with pytest.raises(BadInput, match="Use a sample"):
        load_program({"map": split, "input": big})


class Point:
    """Equals nothing but itself, as classes do that say nothing about it."""

    def __init__(self, x):
        self.x = x


@dataclass(frozen=True)
class Named:
    """Has a hash if what it names has one."""

    what: object


@pytest.mark.quick
@pytest.mark.parametrize(
    ("one", "same", "other"),
    [
        ({"a": 1, "b": [2]}, {"b": [2], "a": 1}, {"a": 1, "b": [3]}),
        (("k", {"a": {1, 2}, "b": 1.0}), ("k", {"b": 1, "a": {2, 1}}), ("k", {"a": {1}, "b": 1})),
        ([1, 2], [1, 2], [2, 1]),
        ([1], [1], (1,)),
        (("k", float("nan")), ("k", float("nan")), ("k", 0.0)),
        (bytearray(b"a"), bytearray(b"a"), bytearray(b"b")),
        (Named([1]), Named([1]), Named([2])),
        (Point({"a": 1, "b": 2}), Point({"b": 2, "a": 1}), Point({"a": 1, "b": 3})),
    ],
)
def test_records_are_compared_by_their_values(one, same, other):
    assert count_records([one, other]) == count_records([other, same])
    assert count_records([one]) != count_records([other])


@pytest.mark.quick
def test_records_without_a_hash_are_shown_as_they_are():
    words = difference(count_records([]), count_records([("k", {"a": [1]})]))
    assert "such as [('k', {'a': [1]})]" in words


@pytest.mark.quick
def test_records_that_come_more_than_once_are_all_counted():
    program = load_program({"map": split, "input": ["raw://a b", "raw://b"]})
    trial = try_job(program, nodes=1, seeds=(), replay=str, processes=1)
    assert trial.exact, trial.text()
    assert "exactly the 3 records" in trial.text()


@pytest.mark.ci
def test_a_warning_of_the_tasks_is_reported():
    functions = {"map": lambda *_: [(float("nan"), 1)], "reduce": lambda pairs, _: list(pairs)[:0]}
    program = load_program({**functions, "input": ["raw://a b"] * 2})
    trial = try_job(program, nodes=1, seeds=(), replay=str, processes=1)
    assert trial.text().startswith("WARNING: some keys are or contain NaN")
    assert 1 == len(json.loads(trial.json())["warnings"])


@pytest.mark.quick
def test_fault_free_run_is_included_in_the_summary():
    wrong = Result(label="no faults", replay="again", violations=(Violation(1.0, "wrong", ""),))
    found = json.loads(Trial(7, wrong, [Result(label="seed 1", replay="")]).json())
    assert not found["exact"]
    assert (1, 1, ["again"]) == (found["seeds"], found["violations"], found["failed"])


@pytest.mark.quick
def test_differences_are_shown_by_example():
    words = difference(Counter({("a", 1): 1}), Counter({("a", 2): 1}))
    assert "1 records are missing, such as [('a', 2)]" in words
    assert "1 should not be there, such as [('a', 1)]" in words


@pytest.mark.ci
def test_job_that_fails_because_of_faults_is_resubmitted(program):
    user = load_program(program)
    work = functools.partial(UserJob, user, run_alone(user))
    crashes = Fault(1.0, "worker_crash", "all", {"chance": 1.0, "for_s": 6.0})
    knobs = {"coordination.job.retries": 1}
    schedule = Schedule(seed=3, nodes=1, duration_s=8.0, faults=(crashes,), knobs=knobs)
    schedule = replace(schedule, workloads=(WorkloadSpec(NAME),), checkers=("jobs",))
    outcome = execute(schedule, more_workloads={NAME: work})
    assert [] == [failure.line() for failure in outcome.failures]
    assert outcome.facts["resubmitted"] > 0 < outcome.facts["jobs"]


def test_inputs_stay_although_clocks_jump_by_days(program):
    user = load_program(program)
    work = functools.partial(UserJob, user, run_alone(user))
    jump = Fault(1.0, "clock_jump", "all", {"by_s": 1e6})
    schedule = Schedule(nodes=1, duration_s=6.0, faults=(jump,), checkers=("jobs",))
    knobs = {"storage.trash_s": 1.0, "storage.collection_interval_s": 1.0}
    schedule = replace(schedule, workloads=(WorkloadSpec(NAME),), knobs=knobs)
    outcome = execute(schedule, more_workloads={NAME: work})
    assert [] == [failure.line() for failure in outcome.failures]


def test_the_command_says_whether_the_job_was_right_every_time(program):
    options = [str(program), "--nodes", "3", "--seeds", "1", "--duration", "2", "--jobs", "1"]
    result = CliRunner().invoke(job, [*options, "--json"])
    assert 0 == result.exit_code, result.output
    assert result.output.startswith("Right every time: ")
    found = json.loads(result.output.splitlines()[-1])
    assert found["exact"]
    assert 1 == found["seeds"]
    assert found["attempts"] >= found["tasks"] > 0
    assert found["job_s_max"] >= found["job_s"] > 0
    assert {"ops", "violations", "cluster_hours", "fault_kinds", "knobs", "cpu_s"} <= set(found)


@pytest.mark.ci
def test_a_job_that_is_not_the_same_every_time_is_found_and_named(program):
    path = str(program.parent / "forgetful.py")
    result = CliRunner().invoke(job, [path, "--nodes", "3", "--seeds", "0", "--jobs", "1"])
    assert 1 == result.exit_code
    assert result.output.startswith("This job cannot be tested: it fails even without faults")
    assert "replay: peerdisco simulate job" in result.output


def test_a_terminal_shows_the_progress(program, monkeypatch):
    options = [str(program), "--nodes", "1", "--seeds", "0", "--jobs", "1"]
    assert "" == CliRunner().invoke(job, options).stderr
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    assert "100%" in CliRunner().invoke(job, options).stderr


@pytest.mark.quick
def test_a_missing_file_ends_with_a_usage_error(tmp_path):
    result = CliRunner().invoke(job, [str(tmp_path / "nothing.py")])
    assert 2 == result.exit_code
    assert "not a Python file" in result.output


def test_the_fixture_fails_a_test_whose_job_was_ever_wrong(program):
    (program.parent / "test_jobs.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-p", "peerdisco_sim.pytest_plugin", "-q"]
    answer = subprocess.run(
        [*command, "-p", "no:cacheprovider", "-c", os.devnull, "--rootdir", "."],
        cwd=program.parent,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        capture_output=True,
        text=True,
    )
    assert "1 failed, 1 passed" in answer.stdout, answer.stdout + answer.stderr
    assert "--peerdisco-seed" in answer.stdout
