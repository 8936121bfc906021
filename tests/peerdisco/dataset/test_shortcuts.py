"""Queries give the same results in one task, with grouped files, and with a task for each file."""

import json

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import from_items, read
from peerdisco.dataset.execution import rounds
from peerdisco.dataset.plan.stages import joins
from peerdisco.messages import FileGroups, Input, Split
from peerdisco.spec.inputs.file_groups import group_files
from tests.differential.shortcuts import eager_shortcuts, without_single_task

SMALL = {"runner": "inline", "single_task": True}


def tasks(rows):
    return [stage.done for stage in rows.jobs[0].status().stages]


def outcome(rows):
    bad = [(record.file, record.line, record.error) for record in rows.jobs[0].bad_records()]
    return rows.schema, list(rows), bad


def in_every_way(dataset, **options):
    """Return the schema, rows and bad records, after checking that all ways of running agree."""
    separate = dataset.collect(runner="inline", single_task=False, **options)
    single = dataset.collect(**SMALL, **options)
    with eager_shortcuts(), without_single_task():
        grouped = dataset.collect(**SMALL, **options)
    assert tasks(single) == [1]
    assert tasks(grouped)[0] < tasks(separate)[0]
    assert outcome(separate) == outcome(single) == outcome(grouped)
    return outcome(single)


def write_files(folder, suffix, texts):
    for number, text in enumerate(texts):
        (folder / f"{number:02}.{suffix}").write_text(text)
    return str(folder / f"*.{suffix}")


@pytest.mark.ci
def test_samples_and_file_names_are_those_of_each_file(tmp_path):
    for number in range(8):
        table = pa.table({"n": range(100 * number, 100 * number + 50)})
        parquet.write_table(table, tmp_path / f"{number}.parquet")
    _, rows, _ = in_every_way(read(tmp_path, filename=True).sample(0.3, seed=1))
    assert 60 < len(rows) < 180
    assert all(row["filename"].endswith(f"{row['n'] // 100}.parquet") for row in rows)


@pytest.mark.ci
def test_bad_records_keep_their_files_and_lines(tmp_path):
    pattern = write_files(tmp_path, "csv", ["a,b\n1,2\nx,3\n4,5\n"] * 8)
    total = read(pattern, schema={"a": int}).group_by().agg(total="sum(a)")
    _, rows, bad = in_every_way(total, max_bad_records=8)
    assert rows == [{"total": 40}]
    assert [(file[-6:], line) for file, line, _ in bad] == [(f"0{n}.csv", 3) for n in range(8)]


@pytest.mark.quick
def test_the_widest_json_file_decides_the_order_of_the_columns(tmp_path):
    rows = [{"b": 1}] * 7 + [{"a": "x", "b": 2.5}]
    schema, _, _ = in_every_way(read(write_files(tmp_path, "jsonl", map(json.dumps, rows))))
    assert schema == pa.schema({"a": pa.string(), "b": pa.float64()})


@pytest.mark.ci
def test_one_task_widens_the_types_of_two_sources(tmp_path):
    for name in "ab":
        (tmp_path / f"{name}.csv").write_text(f"k,{name}\n1,1\n")
    joined = read(tmp_path / "a.csv").join(read(tmp_path / "b.csv"), "k")
    for name in "ab":
        (tmp_path / f"{name}.csv").write_text(f"k,{name}\n1,1\n2,2.5\n")
    rows = joined.sort("k").collect(**SMALL)
    assert (tasks(rows), list(rows.rows())) == ([1], [(1, 1, 1), (2, 2.5, 2.5)])


@pytest.mark.ci
def test_a_source_without_rows_still_reaches_the_later_steps(tmp_path):
    (tmp_path / "empty.txt").touch()
    assert read(tmp_path / "empty.txt").count(**SMALL) == 0


@pytest.mark.ci
@pytest.mark.parametrize(
    ("change", "options"),
    [
        (lambda rows: rows.map(dict, schema={"n": int}), {}),
        (lambda rows: rows.select(n="unnest(range(n))"), {}),
        (lambda rows: rows, {"max_failed_inputs": 0.5}),
        (lambda rows: rows, {"max_bad_records": 0.5}),
        (lambda rows: rows, {"partitions": 3}),
    ],
)
def test_some_steps_and_options_keep_the_usual_tasks(change, options):
    numbers = from_items(pa.table({"n": range(8)}), tasks=4)
    assert tasks(change(numbers).collect(**SMALL, **options)) == [4]


@pytest.mark.ci
def test_stored_rows_keep_their_parts_for_later_functions():
    stored = from_items(pa.table({"n": range(8)}), tasks=4).filter("n > 0").persist(**SMALL)
    assert tasks(stored.map(dict, schema={"n": int}).collect(**SMALL)) == [4]


@pytest.mark.quick("0-0", "1048576-0")
@pytest.mark.parametrize("broadcast_bytes", [0, 1 << 20])
@pytest.mark.parametrize("handed_bytes", [0, 1 << 20])
def test_small_data_skips_the_remaining_stages(monkeypatch, handed_bytes, broadcast_bytes):
    monkeypatch.setattr(rounds, "HANDED_BYTES_MAX", handed_bytes)
    monkeypatch.setattr(joins, "BROADCAST_BYTES", broadcast_bytes)
    numbers = from_items(range(10), tasks=2).map(lambda n: {"k": n % 3}, schema={"k": int})
    counts = numbers.group_by("k").agg(n="count(*)")
    ranked = counts.join(counts.group_by("n").agg(ties="count(*)"), "n").sort("k desc")
    with eager_shortcuts():
        rows = ranked.collect(**SMALL)
    assert list(rows.rows()) == [(2, 3, 2), (1, 3, 2), (0, 4, 1)]
    assert (sum(tasks(rows)) == 4) == bool(handed_bytes)


@pytest.mark.parametrize("day", [0, 7, 19])
def test_a_column_that_another_tool_adds_to_one_part_is_read(tmp_path, day):
    days = from_items(pa.table({"day": range(20), "n": range(20)}))
    days.write((tmp_path / "table").as_uri() + "/", partition_by="day", runner="inline")
    (part,) = (tmp_path / "table" / f"day={day}").glob("*.parquet")
    parquet.write_table(pa.table({"n": [day], "note": ["checked"]}), part)
    rows = read(tmp_path / "table").filter(f"day = {day}").collect(runner="inline")
    assert (tasks(rows), list(rows)) == ([1], [{"day": day, "n": day, "note": "checked"}])


def groups_of(files, **rule):
    ranges = group_files(range(len(files)), files, [FileGroups("a", 16, **rule)])
    return [tuple(files[number] for number in numbers) for numbers in ranges]


@pytest.mark.ci
def test_a_new_file_changes_few_groups_wherever_it_is_listed():
    files = [Input((f"file:///{number}",), name="a") for number in range(1000)]
    before = groups_of(files)
    assert 40 < len(before) < 100
    for position in range(0, 1001, 50):
        changed = [*files[:position], Input(("file:///new",), name="a"), *files[position:]]
        after = groups_of(changed)
        assert [file for group in after for file in group] == changed
        assert len(set(after) - set(before)) <= 4


@pytest.mark.quick
def test_large_files_splits_and_other_inputs_are_not_grouped():
    small = Input(("file:///small",), name="a")
    for other in (
        Input(("file:///large",), name="a"),
        Input(("file:///split",), name="a", split=Split(2, "", "")),
        Input(("file:///small",), name="b"),
    ):
        groups = groups_of([small, small, other, small], large=("file:///large",))
        assert groups == [(small, small), (other,), (small,)]
