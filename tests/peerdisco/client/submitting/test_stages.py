"""What a pipeline may consist of; nothing else is submitted."""

import threading

import pytest

from peerdisco import BadJob, Job, Stage
from peerdisco.client.jobs.planning import plan_job

pytestmark = pytest.mark.ci


def process(interface, state, label, records):
    interface.output(label).add(1, 1)


def yields(interface, state, label, records):
    yield from records


STEP = Stage("step", process=process)


def test_a_pipeline_names_its_stages_and_groupings():
    plan = plan_job({"pipeline": [("split", STEP), ("group_all", Stage(process=process))]})
    assert [("step", "split"), ("stage2", "group_all")] == [
        (stage.name, stage.grouping) for stage in plan.stages
    ]


@pytest.mark.parametrize(
    ("pipeline", "reason"),
    [
        ([], "no stage"),
        ("split", "must be a list"),
        (7, "must be a list"),
        ([("split", STEP, True)], "stage 'step' cannot be concurrent"),
        ([STEP], r"entry 1 .* must be a pair \(grouping, Stage\)"),
        ([("split", process)], "entry 1"),
        ([("by_label", STEP)], "unknown grouping 'by_label' of stage 'step': use one of split"),
        ([("split", STEP), ("split", STEP)], "two stages are named 'step'"),
        ([("split", Stage("a"))], "stage 'a' has no process function"),
        ([("split", Stage("a", process=7))], "process of stage 'a' must be a function; got 7"),
        ([("split", Stage("a", process=yields))], "process of stage 'a' yields records, which"),
        ([("split", Stage("a", process, process))], r"init of stage 'a' must take \(interface, p"),
        ([("split", Stage("a\n", process=process))], "invalid name of stage 1"),
    ],
)
def test_a_bad_pipeline_is_refused_by_name(cluster, pipeline, reason):
    with pytest.raises(BadJob, match=reason):
        Job(peer=cluster).run(input=["raw://x"], pipeline=pipeline)


def test_a_pipeline_has_its_functions_in_its_stages(cluster):
    with pytest.raises(BadJob, match="cannot have map and partitions"):
        Job(peer=cluster).run(pipeline=[("split", STEP)], map=process, partitions=2)


def test_an_unpicklable_stage_function_is_named_in_the_error(cluster):
    thread = threading.Thread()

    def stuck(interface, state, label, records):
        return thread

    with pytest.raises(BadJob, match=r"step\.process function cannot be sent .* 'thread'"):
        Job(peer=cluster).run(pipeline=[("split", Stage("step", process=stuck))])
