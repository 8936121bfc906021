"""`read(..., filename=True)` on local files; `test_dataset_files.py` has the others."""

import json

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import csv, parquet

from peerdisco import BadQuery, read


def rows(dataset):
    return list(dataset.collect(runner="inline"))


def store(path, records):
    path.parent.mkdir(exist_ok=True)
    if path.suffix == ".json":
        path.write_text(json.dumps(records))
    elif path.suffix == ".jsonl":
        path.write_text("\n".join(map(json.dumps, records)))
    else:
        write = csv.write_csv if path.suffix == ".csv" else parquet.write_table
        write(pa.Table.from_pylist(records), path)
    return str(path)


@pytest.mark.parametrize("schema", [None, {"n": int}])
@pytest.mark.parametrize("form", ["csv", "json", "jsonl", "parquet"])
def test_each_row_names_its_file(tmp_path, form, schema):
    first = store(tmp_path / f"a.{form}", [{"n": 1}, {"n": 2}])
    second = store(tmp_path / f"b ü?.{form}", [{"n": 3}])
    files = read(f"{tmp_path}/*", schema=schema, filename=True)
    expected = [{"n": n, "filename": name} for n, name in enumerate([first, first, second], 1)]
    assert expected == rows(files) == rows(files.map(dict)) == rows(files.sample(1))
    assert [first, first, second] == rows(files.select(value="filename"))
    assert [{"n": 3}] == rows(files.filter(f"filename = '{second}' and n > 1").select("n"))
    assert [{"n": 1}, {"n": 2}, {"n": 3}] == rows(files.drop("filename"))
    assert 5 == files.join(files.select("filename"), "filename").count(runner="inline")


@pytest.mark.ci
def test_the_filename_column_works_for_text_and_files_formats(tmp_path):
    (path := tmp_path / "a.txt").write_text("one\n")
    assert [{"value": "one", "filename": str(path)}] == rows(read(path, filename=True))
    assert [str(path)] == rows(read(path, "files", filename=True).select(value="filename"))


@pytest.mark.ci
@pytest.mark.parametrize("form", ["csv", "json", "parquet"])
def test_a_column_of_that_name_is_never_replaced(tmp_path, form):
    path = store(tmp_path / f"a.{form}", [{"FileName": "own"}])
    with pytest.raises(BadQuery, match="already has a column 'filename'"):
        rows(read(path, filename=True).select("filename"))
    assert [{"FileName": "own", "source": path}] == rows(read(path, filename="source"))


def test_partitions_are_still_pruned(tmp_path):
    paths = [store(tmp_path / f"day={day}" / "a.parquet", [{"n": day}]) for day in (1, 2)]
    second = read(tmp_path, filename=True).filter("day = 2")
    assert "skip 1 of 2 files" in second.explain()
    assert [{"n": 2, "day": 2, "filename": paths[1]}] == rows(second)


def test_the_column_stays_when_a_late_row_widens_a_type(tmp_path):
    (path := tmp_path / "a.csv").write_text("n\n" + "1\n" * 30_000 + "0.5\n")
    totals = read(path, filename=True).group_by("filename").agg(n="sum(n)")
    assert [{"filename": str(path), "n": 30_000.5}] == rows(totals)
