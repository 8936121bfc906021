"""What is saved reads back as it was, or is refused."""

import ast
import csv
import json
import os
import stat

import pytest

from peerdisco import BadInput
from peerdisco.client.jobs.records import Records

pytestmark = pytest.mark.quick


def records(*given):
    """The only other reader looks for tables, and finds none."""
    return Records(None, lambda reader: iter([iter(() if reader else given)]))


def test_line_ends_in_fields_of_a_table_stay_in_their_row(tmp_path):
    pairs = [("a\rb", "c\r\n"), ("d\n", "e\r")]
    records(*pairs).save(tmp_path / "a.csv")
    with (tmp_path / "a.csv").open(newline="") as file:
        assert [("key", "value"), *pairs] == list(map(tuple, csv.reader(file)))


def test_a_text_has_one_line_for_each_record(tmp_path):
    records(("a", "whole line\n"), ("b", 2)).save(tmp_path / "a.txt")
    with pytest.raises(BadInput, match="has a line end within it"):
        records(("a\n", 1)).save(tmp_path / "a.txt")
    assert "a\twhole line\nb\t2\n" == (tmp_path / "a.txt").read_text()


def test_lines_of_commands_are_saved_as_lines_and_split_for_tables(tmp_path):
    lines = records("a\n", "the\t1\t2\n")
    lines.save(tmp_path / "a.txt")
    assert "a\nthe\t1\t2\n" == (tmp_path / "a.txt").read_text()
    assert [("a", None), ("the", "1\t2")] == list(lines.rows())
    assert [("a", None, None), ("the", "1", "2")] == list(lines.rows(["x", "y", "z"]))


def test_json_cannot_have_two_columns_of_one_name(tmp_path):
    with pytest.raises(BadInput, match="the columns n, n need unique names"):
        records((1, 2)).save(tmp_path / "a.jsonl", columns=["n", "n"])


def test_json_is_utf8_also_with_undecodable_bytes(tmp_path):
    name = b"\xc3\xa9\xff".decode(errors="surrogateescape")
    records((name, 1)).save(tmp_path / "a.jsonl")
    assert name == json.loads((tmp_path / "a.jsonl").read_bytes().decode())["key"]


def test_a_private_file_stays_private(tmp_path):
    (tmp_path / "a.csv").touch(0o600)
    records((1, 2)).save(tmp_path / "a.csv")
    assert 0o600 == stat.S_IMODE((tmp_path / "a.csv").stat().st_mode)


FORMULAS = ["=1+1", "+A1", "-2+3", "@SUM(A1)", "\t=A1", ' =HYPERLINK("x","y")']
HARMLESS = ["-5", "+1.5e-3", "-", "a=b", "'=1", "-inf", ""]


def _first_column(path):
    with path.open(newline="") as file:
        return [row[0] for row in csv.reader(file)]


def test_formulas_are_saved_as_they_are_with_one_warning(tmp_path):
    cells = FORMULAS + HARMLESS
    with pytest.warns(UserWarning, match=r"run 6 of its cells .*'=1\+1'.*spreadsheet=True") as seen:
        records(*((cell, -1) for cell in cells)).save(tmp_path / "a.csv")
    assert [__file__] == [one.filename for one in seen]
    assert ["key", *cells] == _first_column(tmp_path / "a.csv")


@pytest.mark.filterwarnings("error")
def test_formulas_become_text_for_a_spreadsheet_and_numbers_stay(tmp_path):
    given = records(*((cell, -1) for cell in FORMULAS + HARMLESS))
    given.save(tmp_path / "a.csv", columns=["=a", "b"], spreadsheet=True)
    assert ["'=a", *(f"'{one}" for one in FORMULAS), *HARMLESS] == _first_column(tmp_path / "a.csv")
    with pytest.raises(BadInput, match="spreadsheet=True is for CSV"):
        given.save(tmp_path / "a.txt", spreadsheet=True)


def test_a_pipe_is_written_to_by_the_name_of_its_descriptor():
    """As `/dev/stdout` is."""
    reading, writing = os.pipe()
    with open(reading, "rb") as pipe:
        with open(writing, "wb"):
            records(("\x1b[1ma", 1)).save(f"/dev/fd/{writing}", "csv")
        assert b"key,value\n\x1b[1ma,1\n" == pipe.read()


def _saved_value(path, value):
    records(("key", value)).save(path)
    if path.suffix == ".jsonl":
        return json.loads(path.read_text())["value"]
    with path.open(newline="") as file:
        *_, (_, cell) = csv.reader(file, delimiter="," if path.suffix == ".csv" else "\t")
    return ast.literal_eval(cell)


@pytest.mark.parametrize("name", ["a.txt", "a.csv", "a.jsonl"])
def test_arrays_are_saved_whole_at_any_depth_and_series_with_labels(tmp_path, name):
    np, pd, pa = map(pytest.importorskip, ["numpy", "pandas", "pyarrow"])
    numbers = [number / 7 for number in range(1100)]
    for make in (np.array, pd.Series, pd.Index, pa.array, lambda one: pa.chunked_array([one])):
        assert numbers == _saved_value(tmp_path / name, make(numbers))
        assert {"in": [numbers]} == _saved_value(tmp_path / name, {"in": [make(numbers)]})
    counts = {"Oslo": 3, "columns": 5}
    assert counts == _saved_value(tmp_path / name, pd.Series(counts))


@pytest.mark.parametrize("name", ["a.txt", "a.csv", "a.jsonl"])
def test_a_field_that_would_lose_data_is_refused(tmp_path, name):
    pd, pa = map(pytest.importorskip, ["pandas", "pyarrow"])
    for value in (pd.DataFrame({"n": [1]}), pa.table({"n": [1]}), pd.Series([1, 2], ["a", "a"])):
        with pytest.raises(BadInput, match=f"a {type(value).__name__} .*cannot be saved"):
            records(("key", [value])).save(tmp_path / name)
    assert not (tmp_path / name).exists()
