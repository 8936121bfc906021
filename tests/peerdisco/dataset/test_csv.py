"""CSV as people save it gives the rows of the clean file, or a message that names the cause."""

import gzip
import io
import random
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadInput, BadQuery, csv_reader, read
from peerdisco.dataset import csv_source, csv_tables, csv_types

CLEAN = "city,zip,day,price,n\nZürich,08001,2026-01-13,1200.5,1\nOslo,10150,2026-02-01,0.25,\n"
ROWS = [
    {"city": "Zürich", "zip": "08001", "day": date(2026, 1, 13), "price": 1200.5, "n": 1},
    {"city": "Oslo", "zip": "10150", "day": date(2026, 2, 1), "price": 0.25, "n": None},
]
GERMAN = CLEAN.replace(",", ";").replace(".", ",")


def with_days(first, second):
    return CLEAN.replace("2026-01-13", first).replace("2026-02-01", second)


@pytest.fixture
def rows(tmp_path):
    def of(*contents, max_bad_records=None, **options):
        for number, one in enumerate(contents):
            (tmp_path / f"{number}.CSV").write_bytes(one.encode() if isinstance(one, str) else one)
        found = read(f"{tmp_path}/*.CSV", **options)
        return list(found.collect(runner="inline", max_bad_records=max_bad_records))

    return of


SAVED = {
    "clean": CLEAN,
    "windows": CLEAN.replace("\n", "\r\n").encode("utf-8-sig"),
    "unicode text": CLEAN.replace(",", "\t").encode("utf-16"),
    "compressed": gzip.compress(CLEAN.encode()),
    "decimal commas": GERMAN,
    "thousands": GERMAN.replace("1200", "1.200"),
    "quoted thousands": CLEAN.replace("1200.5", '"1,200.50"'),
    "declared separator": f"sep=;\n{GERMAN}",
    "empty rows": "\n" + CLEAN.replace("\n", "\n,,,,\n\n"),
    "trailing commas": CLEAN.replace("\n", ",\n").replace("n,\n", "n\n"),
    "blanks": CLEAN.replace(",", ", "),
    "NA": CLEAN.replace(",\n", ",NA\n"),
    "day first": with_days("13/01/2026", "01/02/2026"),
    "month first": with_days("1/13/2026", "2/1/2026"),
    "dots": with_days("13.01.2026", "01.02.2026"),
    "year first": with_days("2026/01/13", "2026/02/01"),
    "names of months": with_days("13-Jan-2026", "1-Feb-2026"),
}


@pytest.mark.parametrize("name", SAVED)
def test_the_rows_are_those_of_the_clean_file(rows, name):
    assert repr(ROWS) == repr(rows(SAVED[name]))


@pytest.mark.parametrize("title", ["Sales 2026\n\n", "Sales,,,,\n,,,,\n", "Sales, all shops\n"])
def test_a_title_is_skipped_and_named(rows, title):
    with pytest.warns(UserWarning, match="below 'Sales"):
        assert ROWS == rows(title + CLEAN)


def test_day_and_month_are_never_swapped_in_silence(rows, monkeypatch):
    with pytest.raises(BadQuery, match=r"'day' can be read in two ways.*%d/%m/%Y.*%m/%d/%Y"):
        rows("day\n01/02/2026\n")
    assert [{"day": date(2026, 2, 1)}] == rows("day\n01/02/2026\n", schema={"day": "%d/%m/%Y"})
    with pytest.warns(UserWarning, match="'day' is read as text"):
        assert {"day": "13/01/2026"} in rows("day\n13/01/2026\n", "day\n01/13/2026\n")


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("a;price\nx;1.200\n", "'price' can be read in two ways, as in '1.200'"),
        ('a,price\nx,"1,200"\n', "'price' can be read in two ways"),
        (CLEAN.encode("cp1252"), "line 2: not valid UTF-8. Pass its encoding"),
        ("ada,1\nben,2\n", "seems to have no header"),
        ("name,Name\na,b\n", "differ only in their letter case"),
    ],
)
def test_what_cannot_be_known_is_asked_for(rows, content, problem):
    with pytest.raises((BadQuery, BadInput), match=problem):
        rows(content)


def test_options_answer_those_questions(rows):
    assert ROWS == rows(CLEAN.encode("cp1252"), encoding="cp1252")
    assert [{"a": "x", "b": 1200.0}] == rows(
        "x;1.200\n", header=["a", "b"], schema={"b": "1.234,5"}
    )
    typed = rows(GERMAN, schema={"zip": int, "price": "decimal(9, 2)", "n": str})[0]
    assert (8001, Decimal("1200.50"), "1") == (typed["zip"], typed["price"], typed["n"])
    with pytest.raises(BadQuery, match="did you mean price"):
        rows(CLEAN, schema={"prize": float})


def test_no_digit_is_lost(rows):
    found = rows(",id,phone,t\n0,12345678901234567890,+4712345678,2026-01-01T01:00+01:00\n")
    expected = [0, "12345678901234567890", "+4712345678", datetime(2026, 1, 1, tzinfo=UTC)]
    assert [dict(zip(["unnamed", "id", "phone", "t"], expected, strict=True))] == found


@pytest.mark.parametrize("misfit", ["007", "1.5", "many"])
def test_a_misfit_beyond_the_sample_names_its_line(rows, monkeypatch, misfit):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    content = "n\n" + "1\n" * 20 + f"{misfit}\n2\n"
    with pytest.raises(ValueError, match=f"line 22: '{misfit}' does not fit the column 'n'"):
        rows(content)
    assert [{"n": 1}] * 20 + [{"n": 2}] == rows(content, max_bad_records=1)


def test_a_column_that_is_empty_in_the_sample_is_not_taken_for_text(rows, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    content = "k,n\n" + "a,\n" * 20
    assert [{"k": "a", "n": None}] * 20 == rows(content)
    with pytest.raises(ValueError, match="line 22: '9' does not fit the column 'n'"):
        rows(content + "a,9\n")
    assert {"k": "a", "n": 9} == rows(content + "a,9\n", schema={"n": int})[-1]


def test_a_misfit_within_the_sample_is_named(rows):
    with pytest.warns(UserWarning, match="'n' is read as text, because of 'many'"):
        assert {"n": "1"} in rows("n\n1\n2\nmany\n")
    assert [{"n": 1}, {"n": 2}] == rows("n\n1\n2\nmany\n", schema={"n": int}, max_bad_records=1)


def test_files_are_matched_by_their_headers(rows):
    expected = [{"a": 1.0, "b": "x", "c": None}, {"a": 0.5, "b": None, "c": True}]
    assert expected == rows("a,b\n1,x\n", "", "a,b\n", "c,a\nTRUE,0.5\n")
    with pytest.raises(BadInput, match="has the delimiter ';'"):
        rows("a;b\n1;x\n")


def test_what_may_be_no_data_is_named(rows):
    with pytest.warns(UserWarning, match="the last row, 'Total,3', counts as data"):
        rows("name,n\na,1\nb,2\nTotal,3\n")
    with pytest.warns(UserWarning, match=r"because of the unit in '\$5'"):
        rows("name,price\na,$5\n")


def test_a_function_that_fails_names_the_line_of_its_row(tmp_path):
    (tmp_path / "t.csv").write_text('t,n\na,1\n"b\nc",2\n\nd,0\n')
    with pytest.raises(ZeroDivisionError, match="at line 6 of"):
        read(f"file://{tmp_path}/t.csv").map(lambda row: 1 / row["n"]).collect(runner="inline")


def test_arrow_parses_only_what_csv_reader_reads_alike(monkeypatch):
    def outcome(rows):
        try:
            return [{name: text or None for name, text in row.items()} for row in rows]
        except ValueError as error:
            return str(error)

    monkeypatch.setattr(csv_tables, "BLOCK_CHARACTERS", 8)
    draws, spellings = random.Random(1), dict.fromkeys("ab", csv_types.TEXT)
    fields = ["x", "é", "NA"] * 4 + [
        "",
        " ",
        "\xa0",
        '""',
        '"a,""b"',
        '"\n"',
        'a"',
        '"a"b',
        ",",
        "\r",
    ]
    for _ in range(300):
        lines = (",".join(draws.choices(fields, k=2)) for _ in range(4))
        data = draws.choice(["\n", "\r\n"]).join(["a,b", *lines]).encode()
        options = {"quoting": draws.random() < 0.8}
        batches = csv_tables.csv_tables(
            io.BytesIO(data), 0, "t", None, spellings=spellings, columns=None, **options
        )
        found = outcome(row for batch in batches for row in batch.to_pylist())
        assert outcome(csv_reader(io.BytesIO(data), 0, "t", **options)) == found
