"""What `run` is told about failures and resources, on real nodes."""

import errno
import time
from pathlib import Path

import pytest

from peerdisco import Job, JobError, result_iterator
from peerdisco.functions import Params

WAIT_S = 60


class Throttled(Exception):
    """What a program's own client of some server raises."""


def flaky(line, params):
    """The first call of each kind fails."""
    mark = Path(params.folder) / line
    if not mark.exists():
        mark.touch()
        if line == "slow":
            time.sleep(600)
        raise {
            "server": ConnectionResetError("server restarted"),
            "device": OSError(errno.EIO, "bad cable"),
            "own": Throttled("not so fast"),
        }[line]
    yield line, 1


def run(cluster, *inputs, **options):
    return Job("options", cluster).run(input=[f"raw://{line}" for line in inputs], **options)


def test_transient_failures_are_retried(cluster, tmp_path):
    params = Params(folder=str(tmp_path))
    inputs = ("server", "device", "own")
    job = run(cluster, *inputs, map=flaky, params=params, retry_on=[Throttled])
    assert sorted((line, 1) for line in inputs) == sorted(result_iterator(job.wait(timeout=WAIT_S)))


def test_a_task_that_exceeds_its_time_limit_is_tried_again(cluster, tmp_path):
    """It is alone: a backup could be done before the limit."""
    job = run(cluster, "slow", map=flaky, params=Params(folder=str(tmp_path)), timeout=2)
    assert [("slow", 1)] == list(result_iterator(job.wait(timeout=WAIT_S)))
    told = "\n".join(text for _, (_, _, text) in job.events())
    assert "the task exceeded its time limit of 2 s" in told


def greedy(line, params):
    yield line, len(bytearray(int(line) << 20))


def test_a_task_gets_no_more_memory_than_its_job_allows(cluster):
    assert [("10", 10 << 20)] == list(
        result_iterator(run(cluster, "10", map=greedy, memory="256M"))
    )
    with pytest.raises(JobError, match=r"ran out of memory \(memory=256M\) 3 times"):
        run(cluster, "10", "1000", map=greedy, memory="256M").wait(timeout=WAIT_S)


def small_table(line, params):
    import pyarrow as pa

    yield line, pa.array(range(1000)).sum().as_py()


def test_addresses_that_arrow_has_only_reserved_do_not_exceed_the_limit(cluster):
    pytest.importorskip("pyarrow")
    job = run(cluster, "a", map=small_table, memory="400M", retries=0)
    assert [("a", sum(range(1000)))] == list(job.result(timeout=WAIT_S))


def numbers(line, params):
    yield int(line), 1


def test_max_failed_inputs_skips_a_fraction_of_the_inputs(cluster):
    job = run(cluster, "1", "two", "3", "4", map=numbers, max_failed_inputs=0.25)
    assert [(1, 1), (3, 1), (4, 1)] == sorted(result_iterator(job.wait(timeout=WAIT_S)))
    told = [text for _, (_, _, text) in job.events() if "the results lack the input" in text]
    assert ["WARNING: the results lack the input of map:1, which failed: ValueError"] == [
        text.partition(": invalid")[0] for text in told
    ]
