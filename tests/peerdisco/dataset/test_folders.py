"""The columns in the names of folders arrive as they were written, or a warning names them."""

import os

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import from_items, read

pytestmark = pytest.mark.ci


def sales(folder, *shops):
    for shop in shops:
        (folder / f"shop={shop}").mkdir()
        parquet.write_table(pa.table({"n": [1]}), folder / f"shop={shop}/0.parquet")
    return folder


@pytest.mark.parametrize(
    ("names", "expected"),
    [(["01", "1"], ["01", "1"]), (["01", "10"], ["01", "10"]), (["0", "10"], [0, 10])],
)
def test_the_leading_zeros_of_a_code_stay(tmp_path, names, expected):
    found = read(sales(tmp_path, *names)).collect(runner="inline")
    assert expected == [row["shop"] for row in found]


def test_a_pattern_names_the_columns_that_it_leaves_out(tmp_path):
    sales(tmp_path, "a", "b")
    with pytest.warns(UserWarning, match="leaves out the columns of folders such as shop=a"):
        read(f"{tmp_path}/*/*.parquet")
    read(tmp_path / "shop=a/0.parquet")


def test_a_partition_column_that_is_also_in_the_files_causes_no_warning(tmp_path):
    (tmp_path / "shop=a").mkdir()
    (tmp_path / "shop=a/0.csv").write_text("shop,n\na,1\n")
    assert 1 == read(f"{tmp_path}/*/*.csv").count(runner="inline")


def test_an_action_lists_a_folder_once_and_the_next_one_sees_new_files(tmp_path, monkeypatch):
    table = read(sales(tmp_path, "a", "b"))
    query = table.filter("shop != 'a'").join(from_items([{"n": 1}]), on="n")
    walked, walk = [], os.walk
    monkeypatch.setattr(os, "walk", lambda top, **given: walked.append(top) or walk(top, **given))
    assert 1 == query.count(runner="inline")
    assert 1 == walked.count(tmp_path)
    sales(tmp_path, "c")
    assert 2 == query.count(runner="inline")


def test_an_action_checks_each_file_once_and_the_next_one_sees_changes(tmp_path, monkeypatch):
    for name in "abc":
        (tmp_path / f"{name}.txt").write_text(name)
    files = read(tmp_path, "files").select("content")
    checked, access = [], os.access
    monkeypatch.setattr(os, "access", lambda path, mode: checked.append(path) or access(path, mode))
    assert files.count(runner="inline") == 3
    assert [path.name for path in checked if path.suffix == ".txt"] == ["a.txt", "b.txt", "c.txt"]
    (tmp_path / "b.txt").unlink()
    assert files.count(runner="inline") == 2
