"""A failed job says why, where, and at which record; the cluster keeps working."""

import os
import signal

import pytest

from peerdisco import Job, JobError, NotFound, Refused, jobpack
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

WAIT_S = 60


def words(line, params):
    for word in line.split():
        yield word, 1


def failure(cluster, **arguments):
    """The error of a dead job."""
    job = Job("failing", cluster).run(**arguments)
    with pytest.raises(JobError) as caught:
        job.wait(timeout=WAIT_S)
    return caught.value


def test_an_exception_in_map_is_reported_with_traceback_node_input_and_record(cluster, tmp_path):
    def poisoned(line, params):
        yield checked(line), 1

    def checked(line):
        if line.startswith("poison"):
            raise ValueError(f"cannot digest {line!r}")
        return line

    text = tmp_path / "text"
    text.write_text("good\ngood\npoison here\ngood\n")
    error = failure(cluster, input=[str(text)], map=poisoned)
    told = str(error)
    assert error.exit_code == 3
    assert told.startswith(f"Job {error.job} failed: ")
    assert "ValueError: cannot digest 'poison here" in told
    assert f'File "{__file__}"' in told
    assert "in poisoned" in told
    assert "in checked" in told
    assert "peerdisco worker" in told
    assert error.error is not None
    assert 2 == error.error.record
    assert error.error.input.startswith(f"{text} (blob:b3-")
    assert error.error.node in ("node-1", "node-2", "node-3")
    assert f"on node {error.error.node}" in told
    assert f"at record 3 of {error.error.input}" in told


def test_an_exception_in_reduce_is_reported_with_traceback_and_node(cluster):
    def reduce(records, params):
        raise KeyError("missing")
        yield "", 0

    told = str(failure(cluster, input=["raw://x"], map=words, reduce=reduce, retries=0))
    assert "KeyError: 'missing'" in told
    assert "in reduce" in told
    assert "reduce task 0" in told


def exits(line, params):
    os._exit(3)


def crashes(line, params):
    os.kill(os.getpid(), signal.SIGSEGV)


@pytest.mark.parametrize(
    ("kills", "epitaph"), [(exits, "exited with status 3"), (crashes, "was killed by SIGSEGV")]
)
def test_a_map_that_kills_its_worker_is_reported_with_its_input(cluster, kills, epitaph):
    error = failure(cluster, input=["raw://x"], map=kills, retries=1)
    assert f"the worker process {epitaph}" in str(error)
    assert error.error is not None
    assert "raw://x" == error.error.input


def leaves(line, params):
    raise SystemExit(4)


def not_pairs(line, params):
    return [1]


def test_a_record_that_is_no_pair_is_reported_with_its_place(cluster):
    told = str(failure(cluster, input=["raw://x"], map=not_pairs, retries=0))
    assert "a record must be a pair (key, value); got 1" in told
    assert "at record 1 of raw://x" in told


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ({"map": leaves, "retries": 0}, "SystemExit: 4"),
        (
            {"map": words, "input": ["file:///no/such/file"], "retries": 1},
            "No such file or directory",
        ),
        ({"map": words, "input": ["tag://no:such:tag"]}, "tag 'no:such:tag' does not exist"),
        ({"map": words, "input": ["http://node..1/x"]}, "http://node..1/x is not a valid URL"),
        ({"map": words, "input": ["blob:b3-" + "0" * 64], "retries": 1}, "blob:b3-" + "0" * 64),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_other_failures_are_reported(cluster, arguments, told):
    assert told in str(failure(cluster, **{"input": ["raw://x"], **arguments}))


def test_a_job_that_waits_for_a_web_server_says_so(cluster, until):
    """The server may return within a few minutes."""
    job = Job("waiting", cluster).run(input=["http://127.0.0.1:1/x"], map=words)
    until(lambda: any("http://127.0.0.1:1/x" in text for _, (_, _, text) in job.events()), "told")
    job.kill()


@pytest.mark.ci
def test_a_job_of_another_python_version_is_refused_before_unpickling(cluster):
    spec = JobSpec(
        name="foreign@1:2:3",
        owner="somebody",
        stages=(StageSpec("map", Grouping.SPLIT),),
        inputs=(("raw://x",),),
        partitions=1,
        python="3.99",
        submitted_at=0.0,
        save_results=False,
    )
    with pytest.raises(Refused, match=r"created with Python 3\.99, but this node runs Python 3\."):
        cluster.submit(jobpack.build(spec, {"map": words}))
    with pytest.raises(NotFound):
        cluster.job("foreign@1:2:3")


def test_unknown_jobs_are_not_found_by_any_method(three, cluster, peerdisco):
    with pytest.raises(NotFound, match="unknown job 'nobody'"):
        Job("nobody", cluster).wait()
    with pytest.raises(NotFound, match="unknown job 'nobody'"):
        Job("nobody", cluster).kill()
    for command in ("show", "wait", "results", "kill", "purge"):
        done = peerdisco("job", command, "nobody", peer=three[1].http, code=1)
        assert "peerdisco: unknown job 'nobody'" in done.stderr
        assert "" == done.stdout
