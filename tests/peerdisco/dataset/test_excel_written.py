"""A written workbook has the result's values, as calamine and openpyxl read them."""

import math
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("xlsxwriter")
pytest.importorskip("python_calamine")

import openpyxl
import pyarrow as pa
from python_calamine import CalamineWorkbook

from peerdisco import BadJob, BadQuery, from_items, read
from peerdisco.dataset.writes import workbook

NOON = datetime.fromisoformat("2026-01-13 12:30:01.500")


@pytest.fixture
def path(tmp_path):
    return tmp_path / "report.xlsx"


def write(path, **columns):
    from_items(pa.table(columns), tasks=1).write(path, runner="inline")
    with CalamineWorkbook.from_path(path) as book:
        rows = book.get_sheet_by_index(0, load_merged_cells=False).to_python()
    return {name: values for name, *values in zip(*rows, strict=True)}


@pytest.mark.ci
def test_values_keep_their_types(path, monkeypatch):
    monkeypatch.setattr(workbook, "BATCH_CELLS", 10)
    columns = {
        "id": [999_999_999_999_999, -1],
        "ratio": [0.1 + 0.2, sys.float_info.max],
        "paid": [True, False],
        "day": [date(1900, 3, 1), date.max],
        "at": [NOON, NOON.replace(year=1950)],
        "opens": [time(0, 0), time(23, 59, 59)],
        "took": [timedelta(hours=36), timedelta(milliseconds=5)],
    }
    assert columns == write(path, **columns)
    cells = write(path, a=[None, Decimal("9.50")], b=pa.array([0.1, None], "float32"), c=[None] * 2)
    assert {"a": ["", 9.5], "b": [0.1, ""], "c": ["", ""]} == cells
    assert {"day": []} == write(path, day=pa.array([], "date32"))


@pytest.mark.ci
def test_text_stays_text(path):
    strings = ["=1+1", "{=A1}", "@a", "007", "1e5", "#REF!", "http://a.example", " a ", "<r>&</r>"]
    strings += ["a\r\nb\t", "\x00\x1b", "_x000D_", "_x0041_x0042_", "_x0041\x01", "😀" * 16_383]
    assert {"=name": strings} == write(path, **{"=name": strings})
    assert strings == read(path, header=True).collect(runner="inline")["=name"]
    cells = openpyxl.load_workbook(path).active["A"]
    assert {("s", "@")} == {(cell.data_type, cell.number_format) for cell in cells}


@pytest.mark.parametrize(
    ("values", "strings", "reason"),
    [
        ([1, 2**53 + 1], ["1", "9007199254740993"], "15 digits"),
        ([Decimal("0.1234567890123456")], ["0.1234567890123456"], "15 digits"),
        ([date(2026, 1, 1), date(1900, 2, 28)], ["2026-01-01", "1900-02-28"], "before March"),
        ([NOON.replace(tzinfo=UTC)], ["2026-01-13 12:30:01.500000Z"], "time zone"),
        ([NOON.replace(microsecond=1)], ["2026-01-13 12:30:01.000001"], "millisecond"),
        ([timedelta(seconds=-1.5)], ["-1.5 seconds"], "negative"),
    ],
)
def test_a_column_that_cells_would_change_becomes_text(path, monkeypatch, values, strings, reason):
    monkeypatch.setattr(workbook, "BATCH_CELLS", 1)
    with pytest.warns(UserWarning, match=f"'x' is written as text.*{reason}"):
        assert {"x": strings} == write(path, x=values)


def test_an_empty_string_differs_from_null(path):
    write(path, x=["", None, "a"])
    cells = openpyxl.load_workbook(path).active["A"]
    assert ["x", "", None, "a"] == [cell.value for cell in cells]


def test_nan_and_infinity_become_errors(path):
    with pytest.warns(UserWarning, match="NaN or infinity"):
        write(path, x=[math.nan, -math.inf, 1.5])
    cells = openpyxl.load_workbook(path).active["A"]
    assert ["x", "#NUM!", "#DIV/0!", 1.5] == [cell.value for cell in cells]


@pytest.mark.parametrize(
    ("values", "message"),
    [
        (["a", "😀" * 16_384], "32,768 characters in row 3"),
        (pa.array([2**31 - 1], "date32"), "infinite"),
        ([[1]], "to_json"),
        ([b"a"], "hex"),
        (pa.repeat(True, 1 << 20), "1,048,576 rows"),
    ],
)
def test_what_does_not_fit_is_refused(path, values, message):
    path.write_text("earlier")
    with pytest.raises(BadQuery, match=message):
        write(path, x=values)
    assert "earlier" == path.read_text()


@pytest.mark.ci
def test_an_interrupted_write_keeps_the_earlier_file(path, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    path.write_text("earlier")
    monkeypatch.setattr(workbook, "_ExactFloat", interrupt)
    with pytest.raises(KeyboardInterrupt):
        write(path, x=[1])
    assert ["earlier"] == [file.read_text() for file in path.parent.iterdir()]


def test_mistakes_are_explained(path, monkeypatch):
    write(path, x=[1])
    rows = read(path)
    with pytest.raises(BadJob, match="would lose its other sheets"):
        rows.write(path, runner="inline")
    with pytest.raises(BadJob, match="a workbook must be one file"):
        rows.write("tag://report", "excel")
    with pytest.raises(TypeError, match="ExcelWriter"):
        rows.write(path, sheet_name="Sales")
    for options in ({"sheet_name": None}, {"sheet": ["A", "B"]}):
        with pytest.raises(TypeError, match="To combine sheets"):
            read(path, **options)
    monkeypatch.setattr(workbook, "find_spec", lambda _: None)
    with pytest.raises(BadJob, match=r"pip install '\.\[excel\]'"):
        write(path, x=[1])
