"""Datasets on real daemons are jobs like any other; and what pipelines have gained for them."""

import json
from collections import Counter

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa

from peerdisco import (
    DDFS,
    BadJob,
    BadQuery,
    Columns,
    Job,
    JobError,
    Stage,
    from_items,
    increment_counter,
    read,
)


def test_all_parts_get_columns_that_only_one_task_produced(cluster):
    made = from_items(["a", "b"], peer=cluster).map(lambda name: {"id": name, name: 1})
    for form in ("csv", "parquet"):
        job = made.write(f"tag://datasets:{form}", form)
        found = read(f"tag://datasets:{form}", peer=cluster).collect()
        assert [{"id": "a", "a": 1, "b": None}, {"id": "b", "a": None, "b": 1}] == list(found)
        assert not [text for _, (_, _, text) in job.events() if "WARNING" in text]
    assert "map <lambda>" in job.status().stages[0].description
    with pytest.raises(BadQuery, match="no column 'c'"):
        made.filter("c > 0").write("tag://datasets:csv", "csv")
    assert 2 == read("tag://datasets:csv", peer=cluster).count()


def test_the_cache_computes_only_new_files_unless_they_widen_a_type(cluster, tmp_path):
    def grown(name, value):
        (tmp_path / name).write_text(json.dumps({"x": value}))
        found = read(f"{tmp_path}/*.jsonl", peer=cluster).select(value="x::varchar")
        rows = found.collect(cache=True)
        return list(rows), [stage.reused for stage in rows.jobs[-1].status().stages]

    assert (["1"], [0, 0]) == grown("1.jsonl", 1)
    assert (["1", "2"], [1, 1]) == grown("2.jsonl", 2)
    assert (["1.0", "2.0", "0.5"], [2, 0]) == grown("3.jsonl", 0.5)


def test_late_rows_of_csv_widen_all_steps_within_the_job(cluster, tmp_path):
    def counted(row):
        increment_counter("rows")
        return True

    (tmp_path / "1.csv").write_text("id,toll,ozone\n" + "1,3,NA\n" * 11_000)
    (tmp_path / "2.csv").write_text("id,toll,ozone\n" + "2,1,\n" * 11_000 + "2,0.5,9\n2,0,10\n")
    found = read(f"{tmp_path}/*.csv", peer=cluster).filter(counted)
    job = found.group_by("id").agg(t="sum(toll // 2)", o="sum(ozone)").write("tag://datasets:wide")
    written = read("tag://datasets:wide", peer=cluster).sort("id").collect()
    assert [(1, 16500.0, None), (2, 5500.25, 19)] == list(written.rows())
    assert {"rows": 22_002} == job.counters()
    sums = found.with_columns(o="ozone + 1").filter("o > 0")
    joined = from_items([{"id": 2}], peer=cluster).join(sums, "id", broadcast=True).sort("o")
    assert [(2, 0.5, 9, 10), (2, 0.0, 10, 11)] == list(joined.collect().rows())


def test_a_query_resumes_with_a_mended_function_but_not_with_other_keys(cluster):
    given = from_items(({"a": n % 2, "b": n % 3} for n in range(6)), tasks=2, peer=cluster)

    def sizes(key, column, **options):
        counts = given.group_by(key).agg(n="count(*)")
        return counts.map(lambda row: row[column]).collect(**options)

    with pytest.raises(KeyError) as failed:
        sizes("a", "m")
    job = failed.value.__cause__.job
    rows = sizes("a", "n", resume=job)
    assert ([3, 3], 2) == (list(rows), rows.jobs[-1].status().stages[0].reused)
    with pytest.raises(BadJob, match="SQL, types and tables, but not the same"):
        sizes("b", "n", resume=job)


@pytest.mark.quick
def test_a_query_does_not_resume_with_other_items(cluster):
    def counted(items, function, **options):
        return from_items(items, tasks=1, peer=cluster).distinct().map(function).collect(**options)

    with pytest.raises(TypeError) as failed:
        counted([1], len)
    with pytest.raises(BadJob, match="but not the same"):
        counted([2], str, resume=failed.value.__cause__.job)


@pytest.mark.ci
def test_a_query_with_a_broadcast_and_a_sort_is_one_job(cluster, tmp_path):
    (tmp_path / "t.csv").write_text("k;x\n" + "".join(f"{n};{n},5\n" for n in range(5000)))
    DDFS(cluster).chunk("datasets:chunks", [tmp_path / "t.csv"], chunk_size=20_000)
    small = from_items([7, 4999], tasks=1).map(lambda k: increment_counter("keys") or {"k": k})
    joined = read("tag://datasets:chunks", peer=cluster).join(small, "k").sort("x desc")
    rows = joined.collect(name="joined")
    assert [(4999, 4999.5), (7, 7.5)] == list(rows.rows())
    kept = {job.name.partition("@")[0]: job.counters() for job in rows.jobs}
    assert {"joined": {"keys": 2}} == kept
    decided = [line for stage in rows.jobs[0].status().stages for line in stage.decided]
    assert ["the right side of the inner join on k has 16 bytes, and is broadcast"] == decided


def test_a_pipeline_with_automatic_partitions_gets_each_range_in_one_call(cluster):
    def scatter(interface, state, label, records):
        for number in range(1000):
            interface.partitioned_output().add(number, 1)

    def count(interface, state, label, records):
        counts = Counter(key for key, _ in records)
        interface.output(0).add(len(counts), set(counts.values()))

    first, second = Stage("a", process=scatter), Stage("b", process=count, combine=True)
    options = {"input": ["raw://1", "raw://2"], "partitions": "auto"}
    job = Job(peer=cluster).run(pipeline=[("split", first), ("group_label", second)], **options)
    assert [(1000, {2})] == list(job.result())
    with pytest.raises(BadJob, match="cannot be concurrent"):
        Job(peer=cluster).run(pipeline=[("split", first), ("group_label", second, True)], **options)


def test_only_the_tables_of_one_join_need_keys_of_one_kind(cluster):
    def run(*joins):
        def write(interface, state, label, records):
            for key, join in zip((7, "7"), joins, strict=True):
                table = Columns(pa.table({"k": [key]}), "k", repr(key), join=join)
                interface.partitioned_output().add(table)

        def count(interface, state, label, records):
            interface.output(0).add("rows", sum(map(len, records.arriving())))

        stages = [("split", Stage(process=write)), ("group_label", Stage(process=count))]
        return Job(peer=cluster).run(input=["raw://1"], pipeline=stages, partitions=1)

    assert [("rows", 2)] == list(run("one", "other").result())
    with pytest.raises(JobError, match=r"has the keys k \(int64\)"):
        run("one", "one").wait()


def test_tasks_that_inherit_one_engine_draw_different_numbers(cluster):
    drawn = from_items(range(6), peer=cluster).select(value="random()")
    with pytest.warns(UserWarning, match="draws anew"):
        assert 12 == len({*drawn.collect(), *drawn.collect()})


@pytest.mark.slow
def test_groups_that_exceed_the_memory_of_a_task_are_spilled(cluster):
    numbers = from_items(range(2000), tasks=1, peer=cluster).select(
        n="value * 5000 + unnest(range(5000))"
    )
    groups = numbers.select(key="repeat('x', 60) || n").group_by("key").agg(n="count(*)")
    assert 10_000_000 == groups.count(memory="600M", partitions=1)
