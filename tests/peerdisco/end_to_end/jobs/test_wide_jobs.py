"""Jobs with more outputs than their log lists, and with reduces that are sized by the data."""

from collections import Counter

import pytest

from peerdisco import Job, JobError, result_iterator

INPUTS = [f"raw://{number}" for number in range(30)]
LABELS = 40


def spread(text, params):
    for key in range(LABELS):
        yield key, int(text)


def by_key(key, partitions, params):
    return key


def listed(records, params):
    yield 0, list(records)


def add_up(records, params):
    totals = Counter()
    for key, value in records:
        totals[key] += value
    yield from totals.items()


def test_a_reduce_reads_the_maps_in_their_order(cluster):
    job = Job("wide", cluster).run(
        input=INPUTS, map=spread, reduce=listed, partition=by_key, partitions=LABELS
    )
    expected = [[(key, number) for number in range(len(INPUTS))] for key in range(LABELS)]
    assert expected == [records for _, records in job.result()]


@pytest.mark.ci
def test_the_outputs_of_a_wide_stage_can_be_read_and_debugged(cluster):
    def fail(records, params):
        records = sorted(records)
        raise ValueError(f"got {len(records)} from {records[0]}")

    job = Job("wide", cluster).run(input=INPUTS[:3], map=spread, reduce=fail, partitions="auto")
    with pytest.raises(JobError, match=r"got 120 from \(0, 0\)"):
        job.wait()
    expected = [(key, number) for key in range(LABELS) for number in range(3)]
    assert expected == sorted(result_iterator(job.stageresults("map")))
    with pytest.raises(ValueError, match=r"got 120 from \(0, 0\)"):
        job.debug()
    again = Job("again", cluster).run(input=job.stageresults("map"), reduce=add_up)
    assert dict.fromkeys(range(LABELS), 3) == dict(again.result())
    job.purge()


@pytest.mark.parametrize("runner", [None, "inline"])
def test_little_data_gets_one_reduce_that_sees_each_key_whole(cluster, runner):
    job = Job("auto", cluster).run(
        input=INPUTS, map=spread, reduce=add_up, partitions="auto", runner=runner
    )
    assert [(key, sum(range(len(INPUTS)))) for key in range(LABELS)] == sorted(job.result())
    assert job.status().stages[1].done == (2 if runner else 1)


def test_auto_partitions_count_repeated_records_despite_run_length_encoding(cluster):
    def repeat(text, params):
        from itertools import chain, repeat

        return chain.from_iterable(repeat((key, 1), 100_000) for key in range(8))

    def count(records, params):
        yield from Counter(records).items()

    job = Job("auto", cluster).run(input=INPUTS[:4], map=repeat, reduce=count, partitions="auto")
    assert [((key, 1), 400_000) for key in range(8)] == sorted(job.result())
    assert 3 <= job.status().stages[1].done <= 5


def test_auto_without_a_reduce_or_without_records_is_harmless(cluster):
    mapped = Job("auto", cluster).run(input=INPUTS[:2], map=spread, partitions="auto")
    assert len(mapped.wait()) == 2
    empty = Job("auto", cluster).run(
        input=INPUTS[:2], map=lambda *_: (), reduce=listed, partitions="auto"
    )
    assert [] == list(empty.result())
