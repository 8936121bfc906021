"""Each limit of a job holds at every entrance, and what is just within it runs."""

import sys
import zipfile
from io import BytesIO

import msgspec
import pytest

from peerdisco import Job, Stage, connect, jobpack, result_iterator
from peerdisco.client import BadJob, JobError, Refused
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.segments import SegmentWriter
from peerdisco.foreign.frames import WorkerFrame
from peerdisco.foreign.packs import BadDiscoPack, parse_disco
from peerdisco.foreign.protocol import Conversation, WorkerFatal, WorkerInputs
from peerdisco.spec import limits
from peerdisco.spec.limits import OUTPUTS_MAX, STAGES_MAX, OverLimit
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from tests.peerdisco.foreign.packs import MAPREDUCE, PIPELINE, disco_pack

LABEL_MAX = 10**40 - 1


@pytest.fixture
def cluster(whole_node):
    return connect(whole_node.address)


def echo(line, params):
    yield line, 1


def stage(name, *labels):
    def process(interface, state, label, records):
        for one in labels:
            interface.output(one).add(label, one)

    return Stage(name, process=process)


def run(cluster, **arguments):
    job = Job("limits", cluster).run(input=["raw://a"], **arguments)
    return sorted(result_iterator(job.wait(show=False)))


def test_the_longest_name_and_the_largest_labels_work(cluster):
    pipeline = [("split", stage("ß" * 255, LABEL_MAX, -LABEL_MAX)), ("group_label", stage("b", 0))]
    assert [(-LABEL_MAX, 0), (LABEL_MAX, 0)] == run(cluster, pipeline=pipeline)


def test_the_maximum_number_of_partitions_works(cluster):
    found = run(cluster, map=echo, reduce=lambda pairs, _: pairs, partitions=sys.maxsize)
    assert [("a", 1)] == found


@pytest.mark.ci
@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"pipeline": [("split", stage("s" * 256))]}, "256 characters: use at most 255"),
        ({"pipeline": [("split", stage(""))] * 11}, "at most 10 stages"),
        ({"map": echo, "partitions": 1 << 63}, "partitions must be from 0 to"),
    ],
)
def test_the_client_refuses_a_job_over_a_limit_before_submitting(
    cluster, monkeypatch, arguments, reason
):
    monkeypatch.setattr(limits, "STAGES_MAX", 10)  # planning thousands of stages takes seconds
    with pytest.raises(BadJob, match=reason):
        run(cluster, **arguments)


@pytest.mark.ci
def test_the_number_of_stages_is_limited():
    limits.check_stages([""] * STAGES_MAX)
    with pytest.raises(OverLimit, match="at most 10000 stages"):
        limits.check_stages([""] * (STAGES_MAX + 1))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"stages": (StageSpec("s" * 256, Grouping.SPLIT),)}, "use at most 255"),
        ({"partitions": 1 << 64}, "partitions must be from 0 to"),
        ({"labels": (-LABEL_MAX - 1,)}, "at most 40 digits"),
        ({"worker": "w" * limits.SPEC_BYTES_MAX}, "more than 31 MiB"),
    ],
    ids=["name", "partitions", "label", "size"],
)
def test_a_node_refuses_a_pack_over_a_limit(cluster, changes, reason):
    data = cluster.job_pack(Job("limits", cluster).run(input=["raw://a"], map=echo).name)
    pack = jobpack.parse(data)
    spec = msgspec.structs.replace(pack.spec, name="unchecked@1", **changes)
    with pytest.raises(Refused, match=reason):
        cluster.submit(jobpack.replace_spec(data, pack, spec))


@pytest.mark.ci
async def test_a_json_job_over_a_limit_is_refused(web):
    job = {"map": "cat", "reduce": "cat", "input": [], "partitions": 1 << 63}
    async with web.post("/api/v1/jobs", json=job) as response:
        assert (400, True) == (response.status, "partitions must be" in await response.text())


@pytest.mark.ci
@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"pipeline": [["s" * 100_000, "split"]]}, "use at most 255"),
        ({"pipeline": [["s", "g" * 100_000]]}, "invalid grouping"),
        ({"pipeline": [["s", "split"]], "inputs": [[LABEL_MAX + 1, 0, "raw://a"]]}, "40 digits"),
    ],
    ids=["name", "grouping", "label"],
)
async def test_a_disco_pack_over_a_limit_is_refused_with_a_short_message(web, changes, reason):
    pack = disco_pack({**PIPELINE, **changes}, version=2)
    async with web.post("/disco/job/new", data=pack) as response:
        word, text = await response.json()
    assert ("error", True, True) == (word, reason in text, len(text) < 300)


@pytest.mark.ci
@pytest.mark.parametrize("is_zip64", [False, True])
def test_the_entries_of_a_zip_are_counted_but_not_those_of_zips_in_it(monkeypatch, is_zip64):
    monkeypatch.setattr("peerdisco.foreign.packs.ZIP_ENTRIES_MAX", 3)
    inner = BytesIO()
    with zipfile.ZipFile(inner, "w") as archive:
        for name in "abcde":
            archive.writestr(name, "")
    if is_zip64:
        monkeypatch.setattr(zipfile, "ZIP_FILECOUNT_LIMIT", 1)
    assert parse_disco(disco_pack(MAPREDUCE, a="", jar=inner.getvalue())).home
    with pytest.raises(BadDiscoPack, match="at most 3 files and directories"):
        parse_disco(disco_pack(MAPREDUCE, a="", b="", c=""))


def numbers(line, params):
    return ((number, 1) for number in range(params))


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"pipeline": [("split", stage("s", LABEL_MAX + 1))]}, "a label can have at most 40"),
        ({"map": echo, "partitions": 2, "partition": lambda *_: 10**300}, "a label can have"),
        ({"map": numbers, "params": 2 * OUTPUTS_MAX, "partitions": 1 << 30}, "a task can write at"),
    ],
    ids=["label", "partition", "partitions"],
)
def test_a_task_that_exceeds_a_limit_ends_its_job(cluster, arguments, reason):
    with pytest.raises(JobError, match=f"failed: {reason}"):
        run(cluster, **arguments)


@pytest.mark.ci
def test_the_output_limit_counts_labels_across_all_batches(monkeypatch):
    monkeypatch.setattr(limits, "OUTPUTS_MAX", 2)
    writer, batches = SegmentWriter(None, ""), [Batch(["key"], [1], None)]
    for label in (1, 2, 1):
        writer.hold({label: batches})
    with pytest.raises(OverLimit, match="at most 2 outputs"):
        writer.finish({3: batches})


@pytest.mark.ci
def test_a_map_of_tables_is_refused_before_it_makes_a_table_for_each_partition():
    collect = pytest.importorskip("peerdisco.dataflow.columns.collect")
    with pytest.raises(OverLimit, match="use fewer partitions"):
        collect.TableCollector(SegmentWriter(None, ""), 1 << 20, collect.RowTarget(OUTPUTS_MAX + 1))


@pytest.mark.ci
@pytest.mark.parametrize(
    ("labels", "reason"), [([0, 0, 0], "at most 2 outputs"), ([LABEL_MAX, 10**40], "40 digits")]
)
def test_a_worker_in_another_language_has_the_same_limits(monkeypatch, labels, reason):
    monkeypatch.setattr(limits, "OUTPUTS_MAX", 2)
    conversation = Conversation({}, WorkerInputs(), print, id)
    *good, bad = (WorkerFrame(1, "OUTPUT", b'[%d,"file",1]' % label) for label in labels)
    for frame in good:
        conversation.respond(frame)
    with pytest.raises(WorkerFatal, match=reason):
        conversation.respond(bad)
