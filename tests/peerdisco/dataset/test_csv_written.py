"""The CSV that a dataset writes is read back the same, by `read` and by others."""

import csv
import math
import subprocess
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

import duckdb
import pyarrow as pa

from peerdisco import from_items, read
from peerdisco.dataset.sources.csv import source as csv_source

NANOSECONDS = pa.array([1, 1_700_000_000_123_456_789, None])
TABLES = {
    "rows of nulls": {"a": [None, "x", None], "n": [None, 1, None]},
    "nulls alone": {"a": ["NO", None, "DE", None]},
    "nulls without a word for a name": {"first name": [None, "x"], "last name": [None, "y"]},
    "names with blanks": {"first name": ["1", "2", "3"], "zip code": ["", "NA", None]},
    "names with other letters": {"größe": ["1", "2", "3"], "straße": ["", "NA", None]},
    "empty texts": {"a": ["", None, "x", ""], "b": [None, None, "", ""]},
    "blanks": {"a": [" ", " x ", "\t"], "b": [None, "\n", "\r"]},
    "blanks alone": {"a": [" ", "x ", "\t"]},
    "texts like values": {
        "a": ["1", "2.50"],
        "b": ["NA", "true"],
        "c": ["2026-01-05", "1 May 2026"],
    },
    "lists as texts": {"a": ["1,234", "5,678"], "n": [1, 2]},
    "delimiters alone": {"a": ["x;y", "z|w", "p\tq", "r,s"]},
    "odd names": {"a;b": [1], " c ": [2], 'd"\ne': [3], "2026": [4], "f": [5], "g": [6]},
    "numbers for names": {"1": [1, 2], "x": [3, 4], "y": [3, 4]},
    "a total": {"a": ["x", "y"], "b": [None, None], "c": [None, "z"]},
    "floats": {"a": [1.25, 1e-07, 1e300, -0.0], "b": [math.inf, -math.inf, math.nan, None]},
    "integers": {"a": [-(2**63), 2**63 - 1], "b": [True, None]},
    "times": {
        "a": [date(1, 1, 1), date(9999, 12, 31)],
        "b": [*map(datetime.fromisoformat, ["2026-01-05", "2026-01-05 01:02:03.000004"])],
        "c": [datetime(2026, 1, 5, tzinfo=UTC), None],
    },
    "nanoseconds": {
        "a": NANOSECONDS.cast(pa.timestamp("ns")),
        "b": NANOSECONDS.cast(pa.timestamp("ns", "UTC")),
    },
}
DECLARED = {
    "a": [time(1, 2, 3), None],
    "b": [timedelta(days=2, seconds=1), timedelta(0)],
    "c": [Decimal("12345678901234567.89"), Decimal("0.00")],
    "d": [["x", 'y"'], []],
    "e": [{"k": 1}, None],
    "f": pa.array([1, 2]).cast(pa.time64("ns")),
}


@pytest.fixture(params=["file", "folder"])
def again(request, tmp_path):
    def written(table, **options):
        target = tmp_path / "t.csv" if request.param == "file" else f"file://{tmp_path}/t"
        from_items(table, tasks=2).write(target, "csv", runner="inline")
        return read(target, "csv", **options).collect(runner="inline").to_arrow()

    return written


def texts(table):
    return {name: table[name].cast("string").to_pylist() for name in table.column_names}


@pytest.mark.quick("file-nulls alone", "file-blanks")
@pytest.mark.ci(
    "file-texts like values",
    "file-odd names",
    "file-numbers for names",
    "file-floats",
    "file-times",
    "file-nanoseconds",
    "folder-nulls alone",
    "folder-texts like values",
)
@pytest.mark.parametrize("name", TABLES)
def test_a_table_round_trips_through_csv(again, name):
    found = again(table := pa.table(TABLES[name]))
    assert texts(table) == texts(found)
    assert [pa.string() if one == pa.null() else one for one in table.schema.types] == (
        found.schema.types
    )


@pytest.mark.quick
def test_other_types_come_back_with_their_schema(again):
    table = pa.table(DECLARED)
    assert table.equals(again(table, schema=table.schema))


@pytest.mark.ci
def test_empty_bytes_come_back(again):
    table = pa.table({"n": [1, 2, 3], "b": [b"", None, b"x"]})
    assert table.equals(again(table, schema={"b": bytes}))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("columns", "warning"),
    [
        ({"x": ["1", "2"]}, "'x' .* as other values"),
        ({"x": ["a", ""]}, "'x' .* empty strings as nulls"),
        ({" a": [1], "b": [2]}, "' a' .* without the spaces"),
    ],
)
def test_write_warns_of_values_that_csv_cannot_preserve(tmp_path, columns, warning):
    with pytest.warns(UserWarning, match=warning):
        from_items(pa.table(columns)).write(tmp_path / "t.csv", runner="inline")


@pytest.mark.quick
def test_writing_a_single_column_in_parts_warns_of_empty_strings(tmp_path):
    with pytest.warns(UserWarning, match="'x' .* empty strings as nulls"):
        from_items([{"x": ""}]).write(f"file://{tmp_path}/t", "csv", runner="inline")


@pytest.mark.parametrize("header", ['id,"unit price"', 'größe,"unit price"', 'id,"größe"'])
def test_names_that_need_quotes_do_not_make_quoted_numbers_text(tmp_path, header):
    (tmp_path / "t.csv").write_text(f'{header}\n1,"2"\n,\n', "utf-8")
    found = read(tmp_path / "t.csv").collect(runner="inline")
    assert [[1, 2]] == [list(row.values()) for row in found]


@pytest.mark.ci
def test_texts_beyond_the_sample_stay_texts(again, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    table = pa.table({"n": range(30), "a": [None] * 28 + ["1", ""]})
    assert table.to_pylist() == again(table).to_pylist()


@pytest.mark.ci
def test_ordinary_rows_get_no_quotes(tmp_path):
    rows = [{"name": "ada", "n": 1}, {"name": None, "n": 2}]
    from_items(rows).write(tmp_path / "t.csv", runner="inline")
    assert "name,n\nada,1\n,2\n" == (tmp_path / "t.csv").read_text()


def test_a_quoted_first_column_name_does_not_make_quoted_numbers_text(tmp_path):
    (tmp_path / "t.csv").write_text('"ID",n\n"1",2\n,\n')
    assert [{"ID": 1, "n": 2}] == list(read(tmp_path / "t.csv").collect(runner="inline"))


@pytest.mark.quick
def test_the_csv_module_and_duckdb_read_a_file_with_type_preserving_quotes(tmp_path):
    rows = [{"zip": "10150", "n": 1}, {"zip": None, "n": None}]
    from_items(rows).write(path := tmp_path / "t.csv", runner="inline")
    with path.open() as file:
        assert [["zip", "n"], ["10150", "1"], ["", ""]] == list(csv.reader(file))
    assert [(1,), (None,)] == duckdb.sql(f"SELECT n FROM '{path}'").fetchall()


@pytest.mark.ci
@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL, csv.QUOTE_NONNUMERIC])
def test_quotes_and_empty_rows_from_other_writers_are_ignored(tmp_path, quoting):
    with (tmp_path / "t.csv").open("w") as file:
        csv.writer(file, quoting=quoting).writerows([["a", "n"], ["", "1"], ["", ""], ["x", ""]])
    expected = [{"a": None, "n": 1}, {"a": "x", "n": None}]
    assert expected == list(read(tmp_path / "t.csv").collect(runner="inline"))


def test_a_file_can_be_saved_while_the_program_exits(tmp_path):
    program = (
        "import atexit, peerdisco\n"
        "rows = peerdisco.from_items({'n': range(50_000)}).collect(runner='inline')\n"
        "rows.save('before.csv')\n"
        "atexit.register(rows.save, 'after.csv')\n"
    )
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
    expected = "".join(f"{line}\n" for line in ["n", *range(50_000)])
    assert (tmp_path / "before.csv").read_text() == (tmp_path / "after.csv").read_text() == expected
