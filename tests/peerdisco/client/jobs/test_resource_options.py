"""`cpus`, `memory`, `gpus` and `labels` of jobs and stages: what each stage ends up asking for."""

import copy
import dataclasses
import math
import pickle

import pytest
from msgspec.structs import replace

from peerdisco import BadJob, Stage, jobpack
from peerdisco.client.jobs.planning import plan_job
from peerdisco.messages import Resources, RunOptions
from peerdisco.spec.resources import missing_labels, resources_of

pytestmark = pytest.mark.ci


def words(line, params):
    return [(word, 1) for word in line.split()]


def process(interface, state, label, records):
    pass


def spec_of(*stages, **options):
    functions = {"pipeline": [("split", stage) for stage in stages]} if stages else {"map": words}
    plan = plan_job({**functions, **options})
    return jobpack.new_spec("job@1", plan.stages, {"owner": "me", **plan.values})


def asked(*stages, **options):
    spec = spec_of(*stages, **options)
    jobpack.check_new(spec)
    return [resources_of(spec, number) for number in range(len(spec.stages))]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("cpus", 0, "must be an integer from 1 to 1024; got 0"),
        ("cpus", 0.5, "must be an integer"),
        ("cpus", True, "must be an integer"),
        ("memory", 2, "must be a number of bytes or a size such as '2G'"),
        *(
            ("gpus", value, "must be a whole number of devices up to 128, or a fraction of one")
            for value in (1.5, -1, 0.0001, 129, math.nan, math.inf, "0,1", [0], True)
        ),
        ("labels", 7, "must be a list of strings"),
        ("labels", [1, 2], "must be a list of strings"),
        ("labels", {"ssd": True}, "must be a list of strings"),
        ("labels", ["big disk"], "'big disk' is not a valid label: use name or name=value"),
        ("labels", ["a,b"], "'a,b' is not a valid label"),
        ("labels", "gpu=", "'gpu=' is not a valid label"),
        ("labels", ["x" * 201], "the labels have 201 characters together: use at most 200"),
    ],
)
def test_a_bad_request_is_refused_by_name(name, value, reason):
    with pytest.raises(BadJob, match=f"{name}:? {reason}"):
        asked(**{name: value})
    with pytest.raises(BadJob, match=f"{name} of stage 'embed':? {reason}"):
        asked(Stage("embed", process=process, **{name: value}))


def test_any_number_of_equal_fractions_fits_one_device():
    for parts in range(1, 1001):
        assert 1000 // parts == asked(gpus=1 / parts)[0].gpus
    assert [290, 999, 2000] == [asked(gpus=one)[0].gpus for one in (0.29, 1 - 1e-12, 2.0)]


@pytest.mark.quick
@pytest.mark.parametrize(
    "labels", ["gpu=a100, os=arm", ["os=arm", "gpu=a100", "os=arm"], {"os": "arm", "gpu": "a100"}]
)
def test_labels_can_be_a_string_list_or_dict(labels):
    assert ("gpu=a100", "os=arm") == asked(labels=labels)[0].labels


@pytest.mark.quick
def test_a_bare_name_matches_any_value():
    wanted = ["gpu", "gpu=a100", "gpu=t4", "ssd", "ssd=yes", "gp"]
    assert ["gpu=t4", "ssd=yes", "gp"] == missing_labels(wanted, ["gpu=a100", "ssd"])


@pytest.mark.quick
def test_a_stage_has_the_jobs_resources_unless_it_has_its_own():
    stages = (
        Stage(process=process),
        Stage(process=process, cpus=4, gpus=0.5),
        Stage(process=process, memory=math.inf, gpus=0, labels=[]),
    )
    assert [
        Resources(2, 1 << 30, 1000, ("ssd",)),
        Resources(4, 1 << 30, 500, ("ssd",)),
        Resources(2, 0, 0, ()),
    ] == asked(*stages, cpus=2, memory="1G", gpus=1, labels="ssd")


@pytest.mark.quick
def test_committing_an_output_takes_no_gpu():
    commit = asked(cpus=8, gpus=1, labels="nfs", output="tag://a", output_format="csv")[-1]
    assert Resources(labels=("nfs",)) == commit


@pytest.mark.quick
def test_copies_of_a_stage_keep_its_resources():
    stage = Stage(process=process, cpus=2, gpus=1)
    for copied in (copy.copy(stage), pickle.loads(pickle.dumps(stage)), dataclasses.replace(stage)):
        assert [Resources(cpus=2, gpus=1000)] == asked(copied)
    assert [Resources(cpus=3, gpus=1000)] == asked(dataclasses.replace(stage, cpus=3))


@pytest.mark.quick
def test_subclasses_of_stage_keep_their_attributes_of_these_names():
    class Classify(Stage):
        labels = ("spam", "ham")

        @property
        def memory(self):
            return {"seen": 1}

    @dataclasses.dataclass
    class Train(Stage):
        rounds: int = 1
        labels: tuple = ()

    classify = Classify("classify", process=process)
    train = Train("train", None, process, None, None, (), (), False, False, 5, ("spam",))
    assert (("spam", "ham"), 5, ("spam",)) == (classify.labels, train.rounds, train.labels)
    assert [Resources(), Resources()] == asked(classify, train)


@pytest.mark.quick
def test_an_attribute_that_looks_like_a_request_is_warned_of():
    stage = Stage("embed", process=process)
    stage.gpus = 1
    with pytest.warns(
        Warning, match=r"gpus of stage 'embed' has no effect on resources: use Stage\(gpus="
    ):
        assert [Resources()] == asked(stage)


@pytest.mark.quick
@pytest.mark.parametrize(
    "wrong", [{"cpus": -1}, {"gpus": 1500}, {"gpus": -1000}, {"labels": ("\n",)}]
)
def test_nodes_refuse_a_pack_with_invalid_resources(wrong):
    with pytest.raises(jobpack.BadPack, match="invalid resources of a stage"):
        jobpack.check_new(replace(spec_of(), options=RunOptions(**wrong)))
