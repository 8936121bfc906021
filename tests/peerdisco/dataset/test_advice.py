"""Following the advice shrinks the largest task, and the plan shows times and errors."""

import os

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from click.testing import CliRunner
from pyarrow import parquet

import peerdisco
from peerdisco import Job, from_items, read
from peerdisco.cli.job import show
from peerdisco.cli.job_insight import plan_of
from peerdisco.dataset.execution import step_times
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import Union
from peerdisco.functions import sum_combiner, sum_reduce
from peerdisco.node.coordination.details.diagnosis import _StageAnalysis
from tests.peerdisco.end_to_end.conftest import wait_until

ROWS = 1200


@pytest.fixture
def cluster(addresses, monkeypatch, tmp_path):
    monkeypatch.setenv("PEERDISCO", addresses[0])
    monkeypatch.chdir(tmp_path)
    table = pa.table({"n": range(ROWS), "key": [number % 8 for number in range(ROWS)]})
    parquet.write_table(table, "all.parquet", row_group_size=ROWS // 8)
    for part in range(4):
        rows = table[part * ROWS // 4 :][: ROWS // 4]
        parquet.write_table(rows, f"part{part}.parquet")
        (tmp_path / f"part{part}.txt").write_text("".join(f"{n}\n" for n in rows["n"]))
    (tmp_path / "all.txt").write_text("".join(f"{n}\n" for n in range(ROWS)))
    return peerdisco.connect()


@pytest.fixture
def examine(cluster, nodes):
    """Return the advice for the stage of a job or of a step, and the rows of its largest task."""

    def examine(job, stage):
        details = nodes[0].node.coordination.details
        statistics = nodes[0].do(details.read_statistics, job.name)
        names = [entry.name for entry in statistics.stages]
        if stage not in names:
            stage = [step.stage for step in plan_of(cluster, job.status()) if stage in step.text][
                -1
            ]
        number = names.index(stage)
        finding = _StageAnalysis(statistics, number).check_few_tasks()
        return finding and finding.text, statistics.stages[number].spread.records_in[-1]

    return examine


def slow(row):
    sum(range(50_000))
    return row


def ranked(key="key"):
    return read("all.parquet").with_columns(rank=f"rank() over (partition by {key} order by n)")


def mapped(rows, **options):
    return rows.map(slow, schema={"n": int, "key": int}, **options)


@pytest.mark.parametrize(
    ("advice", "stage", "change"),
    [
        ("more files", "map", {"input": ["part*.txt"]}),
        ("`partitions`", "reduce", {"partitions": 4}),
    ],
)
def test_following_the_advice_for_a_job_shrinks_its_largest_task(examine, advice, stage, change):
    def run(**more):
        options = {"input": ["all.txt"], "map": lambda line, _: [(line, 1)], "reduce": sum_reduce}
        job = Job().run(**options | more)
        job.wait()
        return examine(job, stage)

    text, before = run()
    assert advice in text
    assert run(**change)[1] <= before / 2


def test_following_the_advice_for_a_map_shrinks_its_largest_task(examine):
    def run(pieces):
        calls = peerdisco.map(len, pieces)
        largest = max(calls)
        calls.job.wait()
        return examine(calls.job, calls.job.status().stages[0].name)[0], largest, calls.job

    text, before, _ = run([range(ROWS)])
    assert "more items" in text
    _, after, job = run([range(ROWS // 4)] * 4)
    assert after * examine(job, job.status().stages[0].name)[1] < before


def test_following_the_advice_for_a_heavy_key_shrinks_the_largest_task(examine):
    def largest(rows):
        return examine(rows.collect(partitions=8).jobs[0], "rank")[1]

    assert largest(ranked("n < 10, key")) <= largest(ranked("n < 10")) / 2
    options = {"input": ["all.txt"], "map": lambda line, _: [(0, int(line))], "reduce": sum_reduce}
    plain, combined = Job().run(**options), Job().run(**options, combiner=sum_combiner)
    assert list(plain.result()) == list(combined.result())
    assert examine(combined, "reduce")[1] <= examine(plain, "reduce")[1] / 2


@pytest.mark.quick
@pytest.mark.parametrize("quick_row_s", [0, 1000], ids=["timed", "extrapolated"])
def test_a_step_is_not_charged_for_its_input_or_its_consumer(monkeypatch, quick_row_s):
    monkeypatch.setattr(step_times, "BLOCK_ROWS", 2)
    monkeypatch.setattr(step_times, "QUICK_ROW_S", quick_row_s)
    now, counted = [0], {}
    monkeypatch.setattr(step_times, "perf_counter", lambda: now[0])
    monkeypatch.setattr(step_times, "count_fact", lambda n, _, us: counted.update({n.number: us}))

    def spend(seconds, rows):
        for row in rows:
            now[0] += seconds
            yield row

    first, second = (Operator(Union(), number=number) for number in (1, 2))
    times = step_times.StepTimes([first, second])
    rows = times.measure(second, lambda: spend(10, times.measure(first, lambda: spend(1, "abcde"))))
    assert list(spend(100, rows)) == list("abcde")
    times.report()
    assert counted == {1: 5_000_000, 2: 50_000_000}


@pytest.mark.ci
def test_job_show_has_the_time_of_each_function_and_each_group_of_sql_steps(cluster):
    rows = mapped(read("part0.parquet").map(dict)).filter("n > 1").select(m="n + 1").collect()
    plan = plan_of(cluster, rows.jobs[0].status())
    assert [step.text for step in plan if not step.time_s] == ["filter n > 1"]
    shown = CliRunner().invoke(show, [rows.jobs[0].name]).output
    assert "in step 5  filter n > 1" in shown
    assert "slots were busy. Stage read limited the job" in shown


def fail(row):
    raise ValueError(row)


def crash(_row):
    os._exit(3)


def exhaust(_group):
    raise MemoryError


@pytest.mark.ci("function", "sql")
@pytest.mark.parametrize("kind", ["function", "sql", "crash"])
def test_the_plan_marks_the_step_that_failed(cluster, kind):
    rows = mapped(read("part0.parquet"))
    rows, expected = {
        "function": (rows.map(fail), ["map fail"]),
        "sql": (rows.filter("n > 1").select(n="(n || 'x')::int"), ["filter n", "select n"]),
        "crash": (rows.map(crash), ["map cras"]),
    }[kind]
    with pytest.raises((ValueError, peerdisco.PeerdiscoError)) as error:
        mapped(rows).filter("n > 2").collect(retries=0)
    assert "_peerdisco_steps" not in vars(error.value)
    job = cluster.job(cluster.jobs().jobs[0].name)
    assert [step.text[:8] for step in plan_of(cluster, job) if step.has_failed] == expected
    assert f"FAILED: {expected[0]}" in CliRunner().invoke(show, [job.name]).output

    def read_page():
        with cluster.session.stream("GET", f"/jobs/{job.name}") as response:
            return response.read().decode()

    wait_until(lambda: "slots were busy" in read_page(), "the report")
    assert read_page().count("<strong>failed</strong>") == len(expected)
    assert cluster.timeline(job.name).at == job.finished_at


def test_a_memory_error_of_a_query_begins_with_the_key_and_the_remedy(cluster):
    skewed = from_items(pa.table({"key": [7] * 200_000}))
    with pytest.raises(peerdisco.PeerdiscoError):
        skewed.group_by("key").map_groups(exhaust).collect(partitions=1)
    message = cluster.job(cluster.jobs().jobs[0].name).error.message
    assert "rows of this task have key = " in message
    assert "Give the query more memory=" in message
    assert "ddfs chunk" not in message
