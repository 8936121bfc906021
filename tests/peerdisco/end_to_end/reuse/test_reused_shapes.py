"""Jobs of many shapes give what a fresh run gives, when they are resumed and when cached."""

import pytest

from peerdisco import Columns, Command, Job, JobError, Stage
from peerdisco.functions import get, put, sum_reduce, this_input_name, this_inputs

BAD = "raw://bad"


def raws(*numbers):
    return [f"raw://{number}" for number in numbers]


def digits(entry, params):
    return [(number % 7, int(entry)) for number in range(int(entry) + 1)]


def named(entry, params):
    yield f"{this_input_name()} {this_inputs()}", int(entry)


def table(entry, params):
    import pyarrow as pa

    rows = [{"k": key, "v": value} for key, value in digits(entry, params)]
    yield Columns(pa.Table.from_pylist(rows), keys=["k"])


def spread(interface, state, label, entries):
    for entry in entries:
        put(f"seen{entry}", b"1")
        for key, value in digits(entry, None):
            interface.partitioned_output(3).add(key, value)


def total(interface, state, label, records):
    for key, value in sum_reduce(records, None):
        interface.output(label).add(key, value)


def with_side(interface, state, label, records):
    for key, value in sum_reduce(records, None):
        interface.output(0).add(key, (value, get("seen9")))


def pipeline(*groupings, last=total, concurrent=False):
    stages = [(one, Stage(one, process=total, combine=True)) for one in groupings]
    end = "group_label", Stage("end", process=last, combine=True), concurrent
    return {"pipeline": [("split", Stage("spread", process=spread)), *stages, end]}


SHAPES = {
    "total": {"map": digits, "reduce": sum_reduce, "partitions": 3, "sort": "total"},
    "auto": {"map": digits, "reduce": sum_reduce, "partitions": "auto"},
    "many labels": {"map": digits, "reduce": sum_reduce, "partitions": 300},
    "temporary": {"map": digits, "temporary": True},
    "tables": {"map": table, "reduce": sum_reduce, "partitions": 2},
    "named": {"map": named, "reduce": sum_reduce},
    "command": {"map": digits, "reduce": Command("cat"), "partitions": 2},
    "concurrent": pipeline(concurrent=True),
    "by node": pipeline("group_node_label"),
    "side results": pipeline(last=with_side),
}
QUICK = ("auto", "temporary", "concurrent", "side results")
"""Each shape takes six jobs."""


@pytest.mark.parametrize(
    "shape", [one if one in QUICK else pytest.param(one, marks=pytest.mark.slow) for one in SHAPES]
)
def test_a_job_with_other_inputs_equals_a_fresh_one(cluster, shape):
    if shape == "tables":
        pytest.importorskip("pyarrow")

    def start(inputs, **options):
        given = {"input": inputs}
        if shape == "named":
            given = {"inputs": {"a": inputs[:2], "b": inputs[2:]}}
        return Job("shape", peer=cluster).run(**given, **SHAPES[shape], **options)

    def result(job):
        found = list(job.result())
        return found if shape == "total" else sorted(found)

    before, now = raws(3, 4, 5, 4), raws(9, 4, 4, 3, 4)
    fresh = result(start(now))
    with pytest.raises(JobError):
        (failed := start([*before, BAD], max_cores=1, retries=0)).wait()
    start(before, cache=True).wait()
    for options in ({"resume": failed}, {"cache": True}, {"cache": True}):
        assert fresh == result(job := start(now, **options))
        assert shape == "total" or job.status().stages[0].reused >= 2
    assert len(now) == job.status().stages[0].reused


def test_inputs_that_were_given_up_are_tried_again(cluster):
    def start(inputs):
        options = SHAPES["auto"] | {"max_failed_inputs": 0.5, "cache": True}
        return Job("lacking", peer=cluster).run(input=inputs, **options)

    assert {0: 3, 1: 3, 2: 2} == dict(start([*raws(1, 2), BAD]).result())
    assert {0: 3, 1: 3, 2: 2} == dict((job := start([*raws(1, 2), BAD])).result())
    assert any("invalid literal" in text for _, (_, _, text) in job.events())


def test_temporary_results_count_by_their_content(cluster):
    def summed(*numbers):
        first = Job("first", peer=cluster).run(input=raws(*numbers), map=digits, temporary=True)
        job = Job("second", peer=cluster).run(input=first.wait(), reduce=sum_reduce, cache=True)
        return dict(job.result())[0], job.status().stages[0].reused

    assert [(3, 0), (3, 1), (4, 0)] == [summed(1, 2), summed(1, 2), summed(1, 3)]
