"""A first stage that runs twice, and side results that are read in bulk."""

import pytest

from peerdisco import Job, JobError, Stage
from peerdisco.client.jobs.side_results import findings_of, values_of_job
from peerdisco.functions import get, increment_counter, put
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import values_with

WORDS = ["1", "2", "3.5", "4.5"]


@pytest.fixture(params=["cluster", "inline"])
def run(request):
    peer = request.getfixturevalue("cluster") if request.param == "cluster" else None
    runner = {} if peer else {"runner": "inline"}

    def run(words=WORDS, **options):
        job = Job("findings", peer).run(
            input=[f"raw://{one}" for one in words], **options, **runner
        )
        job.wait()
        return job

    return run


def number(word, params):
    """Yield integers, until any task has met a float."""
    found = findings("floats")
    increment_counter("rounds")
    put(f"round-{1 if found is None else 2}", b"")
    if found is None and "." in word:
        report_finding("floats", word[-2:].encode())
        report_finding("words", word.encode())
    else:
        yield "n", int(word) if found is None else float(word)


def listed(pairs, params):
    yield repr(sorted(value for _, value in pairs)), (findings("floats"), findings("other"))


def test_only_the_second_round_counts_and_all_know_the_findings(run):
    job = run(map=number, reduce=listed, partitions=0)
    assert [("[1.0, 2.0, 3.5, 4.5]", ((b".5",), None))] == list(job.result())
    assert ({"rounds": 4}, ["round-2"]) == (job.counters(), job.oob_list())
    assert ((b"3.5", b"4.5"), ()) == (findings_of(job, "words"), findings_of(job, "other"))


def test_a_stage_without_findings_runs_once(run):
    job = run(["1", "2"], map=number, reduce=listed, partitions=0)
    assert [("[1, 2]", (None, None))] == list(job.result())
    assert (None, ["round-1"]) == (findings_of(job, "floats"), job.oob_list())


def test_the_output_has_no_part_of_the_first_round(run, tmp_path):
    run(map=number, output=f"file://{tmp_path}/out", output_format="text")
    lines = [line for part in tmp_path.glob("out/part-*") for line in part.read_text().splitlines()]
    assert ["1.0", "2.0", "3.5", "4.5"] == sorted(line.split()[-1] for line in lines)
    assert not (tmp_path / "out/_temporary").exists()


def test_a_total_sort_keeps_its_ranges(run):
    def swapped(word, params):
        return ((value, key) for key, value in number(word, params))

    job = run(map=swapped, sort="total", partitions=2)
    assert "[1.0, 2.0, 3.5, 4.5]" == repr([key for key, _ in job.result()])


def test_bad_records_count_once(run):
    job = run([*WORDS, "x"], map=number, max_bad_records=1)
    assert (1, ["x"]) == (job.bad_records().total, [one.text for one in job.bad_records()])


@pytest.mark.ci
def test_a_report_in_the_second_round_is_an_error_and_no_bad_record(run):
    def insist(word, params):
        report_finding("more", b"")
        return []

    with pytest.raises((JobError, RuntimeError), match="changed while the job read it twice"):
        run(map=insist, max_bad_records=10, retries=0)


def reused(job):
    return job.status().stages[0].reused


def test_cached_tasks_still_report_and_each_round_has_its_own_entries(cluster):
    def run(*words):
        inputs = [f"raw://{word}" for word in words]
        job = Job("cached-findings", cluster).run(input=inputs, map=number, cache=True)
        return repr(sorted(value for _, value in job.result())), reused(job)

    assert ("[1, 2]", 0) == run("1", "2")
    assert ("[1.0, 2.0, 3.5]", 0) == run("1", "2", "3.5")
    assert ("[1.0, 2.0, 3.5]", 3) == run("1", "2", "3.5")
    assert ("[1, 2]", 2) == run("1", "2")


def test_a_job_resumes_the_second_round(cluster):
    def fails(pairs, params):
        raise ValueError

    options = {"input": [f"raw://{word}" for word in WORDS], "map": number, "retries": 0}
    failed = Job("resumed-findings", cluster).run(reduce=fails, **options)
    assert failed.exception()
    job = Job("resumed-findings", cluster).run(reduce=listed, resume=failed, **options)
    assert ["[1.0, 2.0, 3.5, 4.5]"] == [text for text, _ in job.result() if text != "[]"]
    assert 4 == reused(job)
    assert 1 == sum("runs once more" in text for _, (_, _, text) in job.events())


def test_the_values_of_earlier_stages_are_read_together(run):
    def note(interface, state, label, words):
        for word in words:
            put(f"note:{word[0]}", word[-1].encode())
            put("other", b"x")
            interface.output(0).add(word, 0)

    def read(interface, state, label, words):
        put("note:own", b"own")
        is_kept = values_with("note:") is values_with("note:")
        interface.output(0).add(values_with("note:"), (is_kept, get("note:3"), get("none")))

    job = run(pipeline=[("split", Stage("a", process=note)), ("split", Stage("b", process=read))])
    assert {((b"1", b"2", b"5"), (True, b"5", None))} == set(job.result())
    assert (b"1", b"2", b"5", b"own") == values_of_job(job, "note:")
