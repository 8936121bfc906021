"""Real workers and nodes reuse the parts of an `output`, and what programs have written."""

import re
from pathlib import Path

import pytest

from peerdisco import DDFS, Job, JobError
from peerdisco.functions import Task
from peerdisco.functions.commands import Command
from peerdisco.spec.writing.written_output import mark_of

NUMBERS = [f"raw://{number}" for number in range(4)]
ROWS = [(a, b) for a in range(4) for b in range(10)]


def ten(entry, params):
    for number in range(10):
        yield int(entry), number


def reused(job):
    job.wait()
    texts = " ".join(text for _, (_, _, text) in job.events())
    return [int(count) for count in re.findall(r"([0-9]+) reused", texts)]


def failed(cluster, **options):
    """A job whose last task fails after the others have finished."""
    job = Job("parts", peer=cluster).run(
        input=[*NUMBERS[:3], "raw://x"], map=ten, max_cores=1, retries=0, **options
    )
    with pytest.raises(JobError):
        job.wait()
    return job


def csv_rows(texts):
    lines = [line.split(",") for text in texts for line in text.splitlines()]
    return [(int(a), int(b)) for a, b in lines if a.isdigit()]


def test_the_parts_for_a_tag_are_cached(cluster, three, peerdisco):
    options = {"map": ten, "output": "tag://reused:parts", "output_format": "csv", "cache": True}
    first = Job("parts", peer=cluster).run(input=NUMBERS[:3], **options)
    assert [0, 0] == reused(first)
    first.purge()
    DDFS(cluster).delete("reused:parts")
    assert [3, 0] == reused(Job("parts", peer=cluster).run(input=NUMBERS, **options))
    assert ROWS == csv_rows([peerdisco("ddfs", "cat", "reused:parts", peer=three[0].http).stdout])


def test_the_parts_that_a_failed_job_has_left_in_a_folder_are_taken_over(cluster, tmp_path):
    pytest.importorskip("fsspec")
    parquet = pytest.importorskip("pyarrow.parquet")
    options = {"output": tmp_path.as_uri(), "output_format": "parquet"}
    first = failed(cluster, **options)
    staged = sorted(tmp_path.glob("_temporary/*/*"))
    staged[0].write_bytes(staged[0].read_bytes()[:-1])
    staged[1].unlink()
    job = Job("parts", peer=cluster).run(input=NUMBERS, map=ten, resume=first, **options)
    assert [1, 0] == reused(job)
    assert ROWS == [tuple(row.values()) for row in parquet.read_table(tmp_path).to_pylist()]
    assert not (tmp_path / "_temporary").exists()


def test_a_purge_removes_the_parts_in_a_folder_once_no_job_can_resume_them(cluster, tmp_path):
    pytest.importorskip("fsspec")
    options = {"output": tmp_path.as_uri(), "output_format": "csv"}
    Job("parts", peer=cluster).run(input=NUMBERS, map=ten, **options).wait()
    first = failed(cluster, **options)
    second = Job("parts", peer=cluster).run(
        input=["raw://y"], map=ten, retries=0, resume=first, **options
    )
    assert second.exception()
    assert second.cluster.resumable_stages(second.name)
    first.purge()
    assert 3 == len(list(tmp_path.glob("_temporary/*/*")))
    second.purge()
    assert [] == list(tmp_path.glob("_temporary/*"))
    assert ROWS == csv_rows(one.read_text() for one in sorted(tmp_path.glob("part-*")))


@pytest.mark.ci
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
def test_a_full_disk_clears_parts_of_failed_jobs_except_resumed_ones(cluster, tmp_path):
    pytest.importorskip("fsspec")
    options = {"output": tmp_path.as_uri(), "output_format": "csv"}
    failed(cluster, **options)
    (in_the_way,) = tmp_path.glob("_temporary/*")
    first = failed(cluster, **options)
    second = Job("parts", peer=cluster).run(
        input=["raw://y"], map=ten, retries=0, resume=first, **options
    )
    assert second.exception()

    def on_a_full_disk(entry, params):
        if in_the_way.exists():
            (own := tmp_path / "_temporary" / mark_of(Task.jobname)).mkdir(exist_ok=True)
            (own / f"{Task.taskid}-{Task.attempt}-0").symlink_to("/dev/full")
        return ten(entry, params)

    job = Job("parts", peer=cluster).run(
        input=NUMBERS[::-1], map=on_a_full_disk, max_cores=1, resume=second, **options
    )
    assert [3, 0] == reused(job)
    assert "No space left" in str(list(job.events()))


@pytest.mark.ci
def test_the_parts_for_a_tag_are_resumed(cluster, three, peerdisco):
    options = {"output": "tag://resumed:parts", "output_format": "csv"}
    first = failed(cluster, **options)
    job = Job("parts", peer=cluster).run(input=NUMBERS, map=ten, resume=first, **options)
    assert [3, 0] == reused(job)
    first.purge()
    assert ROWS == csv_rows([peerdisco("ddfs", "cat", "resumed:parts", peer=three[0].http).stdout])


def test_the_parts_in_a_folder_are_not_cached(cluster, tmp_path):
    pytest.importorskip("fsspec")
    options = {"map": ten, "output": tmp_path.as_uri(), "output_format": "csv", "cache": True}
    for _ in range(2):
        job = Job("folder", peer=cluster).run(input=NUMBERS, **options)
        assert [0, 0] == reused(job)
        assert 1 == sum("files of an output folder" in text for _, (_, _, text) in job.events())
    assert ROWS == csv_rows(path.read_text() for path in sorted(tmp_path.glob("part-*")))


@pytest.mark.parametrize(
    ("line", "same", "shifted"),
    [("cat", 2, 0), ("echo $PEERDISCO_JOB", 0, 0)],
)
def test_a_command_is_cached_by_the_task_variables_that_it_uses(cluster, line, same, shifted):
    def run(inputs):
        return reused(Job("told", peer=cluster).run(input=inputs, map=Command(line), cache=True))

    run(NUMBERS[1:3])
    assert ([same], [shifted]) == (run(NUMBERS[1:3]), run(NUMBERS[:3]))
