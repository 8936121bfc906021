"""Later stages that read the job's inputs, and the contributions that decide which one does."""

from random import Random

import pytest

from peerdisco import BadJob, Columns, Job, JobError, Stage
from peerdisco.client.jobs.side_results import findings_of
from peerdisco.functions import (
    Task,
    csv_reader,
    increment_counter,
    json_reader,
    parquet_reader,
    put,
)
from peerdisco.functions.contributions import (
    contribute,
    contributions,
    contributions_version,
    room,
    total,
)
from peerdisco.functions.findings import findings, report_finding
from peerdisco.node.coordination.outputs import PAGE_BYTES
from peerdisco.spec.messages.stage_messages import Decision, StageInput


@pytest.fixture(params=["cluster", "inline"])
def run(request):
    peer = request.getfixturevalue("cluster") if request.param == "cluster" else None
    runner = {} if peer else {"runner": "inline"}

    def run(**options):
        job = Job("scans", peer).run(**options, **runner)
        job.wait()
        return job

    return run


def raw(*words):
    return [f"raw://{word}" for word in words]


def stage(name, process, *names, **spec):
    listed = tuple(StageInput(one) if isinstance(one, str) else one for one in names)
    return Stage(name, process=process, _spec={"inputs": listed, **spec})


def trace(interface, state, label, records):
    """Note the input and the stage in which a record was scanned, and pass others on."""
    name = Task.unasked.input_name()
    for record in records:
        pair = (repr(record), f"{name} in {Task.stage}") if name else record
        interface.partitioned_output(3).add(*pair)


def done(job):
    return [one.done for one in job.status().stages]


@pytest.mark.parametrize("grouping", ["split", "group_label"])
def test_each_input_is_read_once_by_the_stage_that_lists_it(run, grouping):
    job = run(
        inputs={"a": raw(1), "b": raw(2, 3), "c": raw(4), "d": raw(5)},
        pipeline=[
            ("split", stage("one", trace, "d")),
            (grouping, stage("two", trace, "b")),
            (grouping, stage("three", trace, "c")),
        ],
    )
    found = ["a in one", "b in two", "b in two", "c in three", "d in one"]
    assert found == [where for _, where in sorted(job.result())]


def test_stages_without_any_task_are_passed(run):
    idle = [("group_label", stage(f"idle{number}", trace)) for number in range(3)]
    pipeline = [("split", stage("first", trace)), *idle, ("split", stage("last", trace, "a"))]
    job = run(inputs={"a": raw(1, 2)}, pipeline=pipeline, partitions="auto")
    assert ([0, 0, 0, 0, 2], 2) == (done(job), len(list(job.result())))


@pytest.mark.ci
def test_an_input_keeps_its_reader_and_its_encoding(run, tmp_path):
    (tmp_path / "a.txt").write_bytes("ä\n".encode())
    (tmp_path / "b.csv").write_bytes("x\nö\n".encode("latin-1"))
    (tmp_path / "c.txt").write_bytes(b"\xff\n")
    first = Stage("one", process=trace, input_chain={"b": [csv_reader], "a": None, "c": None})
    job = run(
        inputs={"b": tmp_path / "b.csv", "a": tmp_path / "a.txt", "c": tmp_path / "c.txt"},
        encoding={"a": None, "b": "latin-1", "c": "bytes"},
        pipeline=[("split", first), ("group_label", stage("two", trace, "b", "c"))],
    )
    read = {where[0]: record for record, where in job.result()}
    assert {"a": repr("ä\n"), "b": repr({"x": "ö"}), "c": repr(b"\xff\n")} == read


def test_a_later_stage_splits_parquet(run, tmp_path):
    arrow, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    parquet.write_table(arrow.table({"n": range(40_000)}), tmp_path / "b.parquet", 10_000)

    def count(interface, state, label, tables):
        interface.output(0).add("rows", sum(map(len, tables)))

    first = Stage("one", process=count, input_chain={"b": [parquet_reader]})
    pipeline = [("split", first), ("split", stage("two", count, "b"))]
    job = run(inputs={"b": tmp_path / "b.parquet"}, pipeline=pipeline, split_size=60_000)
    counts = [rows for _, rows in job.result()]
    assert (40_000, True) == (sum(counts), len(counts) > 1)


def test_a_scan_task_skips_bad_records_and_names_their_lines(run, tmp_path):
    (tmp_path / "b.jsonl").write_text('{"n": 1}\n{"n"\n{"n": 3}\n')
    first = Stage("one", process=trace, input_chain={"b": [json_reader]})
    job = run(
        inputs={"b": tmp_path / "b.jsonl"},
        pipeline=[("split", first), ("group_label", stage("two", trace, "b"))],
        max_bad_records=1,
    )
    assert 2 == len(list(job.result()))
    assert [("two", 2)] == [(one.stage, one.line) for one in job.bad_records()]


def test_the_last_stage_scans_and_writes_the_output(run, tmp_path):
    pipeline = [("split", stage("one", trace)), ("group_label", stage("two", trace, "b"))]
    output = {"output": f"file://{tmp_path}/out", "output_format": "text"}
    run(inputs={"a": raw(1), "b": raw(2)}, pipeline=pipeline, partitions="auto", **output)
    lines = [line for part in tmp_path.glob("out/part-*") for line in part.read_text().splitlines()]
    assert ["'1'\ta in one", "'2'\tb in two"] == sorted(lines)


def picky(interface, state, label, records):
    if Task.unasked.input_name() == "b" and (records := list(records)) == ["bad"]:
        raise ValueError("bad input")
    trace(interface, state, label, records)


def test_max_failed_inputs_is_a_fraction_of_the_inputs_of_all_stages(cluster):
    def run(share):
        pipeline = [("split", stage("one", trace)), ("group_label", stage("two", picky, "b"))]
        inputs = {"a": raw(1, 2, 3), "b": raw("bad")}
        return Job("scans", cluster).run(inputs=inputs, pipeline=pipeline, max_failed_inputs=share)

    job = run(0.25)
    assert 3 == len(list(job.result()))
    assert [0, 1] == [one.skipped for one in job.status().stages]
    with pytest.raises(JobError, match="1 of 4 inputs failed"):
        run(0.2).wait()


@pytest.mark.ci
def test_only_a_stage_that_reports_schema_updates_runs_again(run):
    def widen(interface, state, label, records):
        increment_counter(Task.stage)
        name, known = Task.unasked.input_name(), findings(Task.stage)
        put(f"{Task.stage}-{known is not None}", b"")
        if name and known is None and Task.stage != "two":
            report_finding(Task.stage, name.encode())
        for record in records:
            seen = (findings("one"), findings("three"))
            interface.output(0).add(*((record, seen) if name else record))

    job = run(
        inputs={"a": raw(1), "b": raw(2), "c": raw(3)},
        pipeline=[
            ("split", stage("one", widen)),
            ("split", stage("two", widen, "b")),
            ("split", stage("three", widen, "c")),
        ],
    )
    a, c = (b"a",), (b"c",)
    assert [("1", (a, ())), ("2", (a, None)), ("3", (a, c))] == sorted(job.result())
    assert {"one": 1, "two": 2, "three": 3} == job.counters()
    assert ["one-True", "three-True", "two-False"] == sorted(job.oob_list())
    assert [True, False, True] == [one.repeated for one in job.status().stages]
    assert c == findings_of(job, "three")


def build(interface, state, label, records):
    [word] = records
    assert room() > 1 << 20
    contribute("rows-1", 1000, word.encode())
    interface.output(0).add("small", word)


def probe(interface, state, label, records):
    """Join with the contributions at once, or else only label the large side."""
    if not Task.unasked.input_name():
        return
    assert hash(contributions_version()) is not None
    small = b"".join(contributions("rows-1")).decode() if Task.stage == "early" else None
    for word in records:
        interface.output(0).add(word, (Task.stage, small, total("rows-1")))


def probe_late(interface, state, label, records):
    if Task.unasked.input_name():
        return probe(interface, state, label, records)
    for pair in records:
        interface.output(0).add(*pair)
    return None


def joining(*small, late=probe_late):
    decision = Decision("rows-1", 3000, "broadcast {size}", "")
    return {
        "inputs": {"small": raw(*small), "large": raw("x", "y")},
        "pipeline": [
            ("split", stage("build", build, decisions=(decision,))),
            ("group_label", stage("early", probe, StageInput("large", within=("rows-1",)))),
            ("split", stage("late", late, StageInput("large", beyond=("rows-1",)))),
        ],
    }


def test_a_small_side_within_the_size_limit_is_broadcast_to_the_earlier_stage(run):
    job = run(**joining("b", "a", "b"))
    assert [(word, ("early", "bab", 3000)) for word in "xy"] == list(job.result())
    [(text,), *others] = [one.decided for one in job.status().stages]
    assert (True, [(), ()], []) == (text.startswith("broadcast "), others, job.oob_list())
    assert "{size}" not in text


def test_a_side_beyond_the_size_limit_moves_the_scan_to_the_later_stage(run):
    job = run(**joining(*"abcd"))
    assert [(word, ("late", None, 4000)) for word in "xy"] == list(job.result())
    assert ([4, 1, 2], ()) == (done(job), job.status().stages[0].decided)


def test_each_task_can_contribute_up_to_its_side_result_limit(cluster):
    def fill(interface, state, label, records):
        contribute("full", room(), Task.inputs[0][-1].encode() * room())
        assert 0 == room()

    def measure(interface, state, label, records):
        interface.output(0).add([(data[:1], len(data)) for data in contributions("full")], 0)

    pipeline = [("split", stage("one", fill)), ("split", stage("two", measure, "b"))]
    job = Job("scans", cluster).run(inputs={"a": raw(1, 2), "b": raw(3)}, pipeline=pipeline)
    assert [([(b"1", 32 << 20), (b"2", 32 << 20)], 0)] == list(job.result())


def test_contributions_arrive_in_pages_and_in_task_order(cluster):
    def publish(interface, state, label, records):
        contribute("part", 1, Task.inputs[0][-1].encode() + Random(0).randbytes(PAGE_BYTES // 3))

    def gather(interface, state, label, records):
        from peerdisco.spec.running_task import RUNNING

        for data in contributions("part"):
            interface.output(0).add(data[:1], len(RUNNING.ask.__self__._page))

    pipeline = [("split", stage("one", publish)), ("split", stage("two", gather, "b"))]
    job = Job("pages", cluster).run(inputs={"a": raw(*range(7)), "b": raw(9)}, pipeline=pipeline)
    assert list(zip(b"0 1 2 3 4 5 6".split(), [2, 1, 0, 2, 1, 0, 0], strict=True)) == list(
        job.result()
    )


def test_duplicate_contributions_all_affect_the_cache_key(cluster):
    def run(*small):
        job = Job("cached-scans", cluster).run(**joining(*small), cache=True)
        return {seen for _, seen in job.result()}, job.status().stages[1].reused

    assert ({("early", "a", 1000)}, 0) == run("a")
    assert ({("early", "aa", 2000)}, 0) == run("a", "a")
    assert ({("early", "a", 1000)}, 3) == run("a")
    assert {("late", None, 4000)} == run(*"aaaa")[0]


def test_the_key_of_a_scan_task_ignores_the_outputs_of_the_stage_before(cluster):
    def run(word):
        pipeline = [("split", stage("one", trace)), ("group_label", stage("two", trace, "b"))]
        inputs = {"a": raw(word), "b": raw(1, 2)}
        job = Job("cached-scans", cluster).run(inputs=inputs, pipeline=pipeline, cache=True)
        return len(list(job.result())), [one.reused for one in job.status().stages]

    assert [(3, [0, 0]), (3, [0, 2])] == [run("x"), run("y")]


@pytest.mark.ci
def test_a_reader_affects_only_the_cache_key_of_the_stage_that_uses_it(cluster):
    def run(reader):
        first = Stage("one", process=trace, input_chain={"b": [reader], "a": None})
        pipeline = [("split", first), ("split", stage("two", trace, "b"))]
        inputs = {"b": raw("b"), "a": raw("readers")}
        job = Job("cached-readers", cluster).run(inputs=inputs, pipeline=pipeline, cache=True)
        return min(job.result())[0], job.status().stages[0].reused

    assert ("'1'", 0) == run(lambda fd, size, url: ["1"])
    assert ("'2'", 1) == run(lambda fd, size, url: ["2"])


def test_a_failed_job_is_debugged_and_resumed(cluster):
    def fails(interface, state, label, records):
        raise ValueError

    failed = Job("resumed-scans", cluster).run(**joining("a", "b", late=fails), retries=0)
    assert failed.exception()
    assert [("y", ("early", "ab", 2000))] == list(failed.debug("early:2"))
    job = Job("resumed-scans", cluster).run(**joining("a", "b"), resume=failed)
    assert [(word, ("early", "ab", 2000)) for word in "xy"] == list(job.result())
    assert [2, 3, 0] == [one.reused for one in job.status().stages]
    tasks = cluster.tasks(job.name, 1).tasks
    assert [None, 2, 3] == [one.scanned for one in tasks]


def test_the_command_line_shows_decisions(cluster, three, peerdisco):
    job = Job("shown-scans", cluster).run(**joining("a"))
    job.wait()
    shown = peerdisco("job", "show", job.name, peer=three[0].http)
    assert "stage build:\n  decided: broadcast " in shown.stdout
    assert "build made 1 record\n" in shown.stdout


@pytest.mark.ci
@pytest.mark.parametrize(
    ("second", "message"),
    [
        (("split", stage("two", trace, "typo")), "reads 'typo', which is not in inputs"),
        (("split", stage("two", trace, "a", "a")), "lists an input twice"),
        (("group_all", stage("two", trace, "a")), "must be split or group_label"),
        (("split", stage("two", trace, "a"), True), "without concurrent stages"),
        (("split", stage("two", trace, StageInput("a", ("x",)))), "no earlier stage decides"),
    ],
)
def test_stages_that_cannot_work_are_refused(second, message):
    pipeline = [("split", stage("one", trace)), second]
    with pytest.raises(BadJob, match=message):
        Job("scans").run(inputs={"a": raw(1)}, pipeline=pipeline, runner="inline")


def test_a_stage_gets_its_least_number_of_tasks_however_little_it_reads(cluster):
    def spread(interface, state, label, records):
        for key in range(200):
            interface.partitioned_output().add(key, 1)

    pipeline = [("split", stage("one", spread)), ("group_label", stage("two", trace, tasks_min=5))]
    job = Job("scans", cluster).run(input=raw(1), pipeline=pipeline, partitions="auto")
    assert (200, [1, 5]) == (len(list(job.result())), done(job))


def test_all_tasks_that_share_a_heavy_label_read_all_of_it(cluster):
    arrow = pytest.importorskip("pyarrow")

    def skewed(interface, state, label, records):
        keys = arrow.array([0] * 200_000 + list(range(1, 100)))
        interface.partitioned_output().add(Columns(arrow.table({"k": keys}), keys=["k"]))

    def count(interface, state, label, records):
        rows = records.to_arrow()["k"].to_pylist().count(0)
        interface.output(0).add(interface.share, rows)

    second = Stage("two", process=count, combine=True, _spec={"divides": True})
    pipeline = [("split", stage("one", skewed)), ("group_label", second)]
    job = Job("scans", cluster).run(input=raw(*"abcd"), pipeline=pipeline, partitions="auto")
    heavy = {share: rows for share, rows in job.result() if rows}
    assert {(share, 4): 800_000 for share in range(4)} == heavy
    assert any("share 2/4 of" in one.input for one in cluster.tasks(job.name, 1).tasks)
