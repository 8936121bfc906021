"""CSV as people save it gives the rows of the clean file, or a message that names the cause."""

import gzip
import io
import random
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadInput, BadQuery, read
from peerdisco.dataflow.texts.csv_rows import TableParser, opened_table
from peerdisco.dataset.sources.csv import source as csv_source
from peerdisco.dataset.sources.csv import texts as csv_texts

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
    def of(*contents, max_bad_records=None, sort=None, **options):
        for number, one in enumerate(contents):
            (tmp_path / f"{number}.CSV").write_bytes(one.encode() if isinstance(one, str) else one)
        found = read(f"{tmp_path}/*.CSV", **options)
        found = found.sort(sort) if sort else found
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
def test_every_csv_dialect_gives_the_same_rows(rows, name):
    assert repr(ROWS) == repr(rows(SAVED[name]))


@pytest.mark.parametrize("title", ["Sales 2026\n\n", "Sales,,,,\n,,,,\n", "Sales, all shops\n"])
def test_a_title_is_skipped_and_named(rows, title):
    with pytest.warns(UserWarning, match="below 'Sales"):
        assert ROWS == rows(title + CLEAN)


def test_day_and_month_are_never_swapped_in_silence(rows, monkeypatch):
    with pytest.raises(BadQuery, match=r"'day' can be read in two ways.*%d/%m/%Y.*%m/%d/%Y"):
        rows("day\n01/02/2026\n")
    assert [{"day": date(2026, 2, 1)}] == rows("day\n01/02/2026\n", schema={"day": "%d/%m/%Y"})
    with pytest.raises(BadQuery, match="'day' fits no single format"):
        rows("day\n13/01/2026\n", "day\n01/13/2026\n")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("a;price\nx;1.200\n", "'price' can be read in two ways, as in '1.200'"),
        ('a,price\nx,"1,200"\n', "'price' can be read in two ways"),
        (CLEAN.encode("cp1252"), "line 2: not valid UTF-8. Pass its encoding"),
        ("ada,1\nben,2\n", "seems to have no header"),
    ],
)
def test_ambiguous_content_is_refused_with_advice(rows, content, problem):
    with pytest.raises((BadQuery, BadInput), match=problem):
        rows(content)


@pytest.mark.ci
def test_options_resolve_ambiguous_content(rows):
    assert ROWS == rows(CLEAN.encode("cp1252"), encoding="cp1252")
    assert [{"a": "x", "b": 1200.0}] == rows(
        "x;1.200\n", header=["a", "b"], schema={"b": "1.234,5"}
    )
    typed = rows(GERMAN, schema={"zip": int, "price": "decimal(9, 2)", "n": str})[0]
    assert (8001, Decimal("1200.50"), "1") == (typed["zip"], typed["price"], typed["n"])
    with pytest.raises(BadQuery, match="did you mean price"):
        rows(CLEAN, schema={"prize": float})


@pytest.mark.ci
def test_no_digit_is_lost(rows):
    found = rows(",id,phone,t\n0,12345678901234567890,+4712345678,2026-01-01T01:00+01:00\n")
    expected = [0, "12345678901234567890", "+4712345678", datetime(2026, 1, 1, tzinfo=UTC)]
    assert [dict(zip(["unnamed", "id", "phone", "t"], expected, strict=True))] == found


@pytest.mark.parametrize("misfit", ["007", "007.5", "many", "192.168.100.200"])
def test_an_invalid_value_beyond_the_sample_is_reported_with_its_line(rows, monkeypatch, misfit):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    content = "n\n" + "1\n" * 20 + f"{misfit}\n2\n"
    with pytest.raises(ValueError, match=f"line 22: '{misfit}' does not fit the column 'n'"):
        rows(content)
    assert [{"n": 1}] * 20 + [{"n": 2}] == rows(content, max_bad_records=1)


def test_an_invalid_value_within_the_sample_makes_the_column_undecided(rows):
    with pytest.raises(BadQuery, match="but also 'many'"):
        rows("n\n1\n2\nmany\n")
    assert [{"n": 1}, {"n": 2}] == rows("n\n1\n2\nmany\n", schema={"n": int}, max_bad_records=1)


@pytest.mark.ci
@pytest.mark.parametrize(
    "values",
    [["007.1", "038.10"], ["192.168.100.200", "10.0.0.1"], ["12E3", "45E1"], ["2026-01-05-12"]],
)
def test_codes_and_addresses_are_text(rows, values):
    assert values == [row["v"] for row in rows("v,n\n" + "".join(f"{v},1\n" for v in values))]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("values", "doubt"),
    [
        ([*range(1, 40), 1.5, "-"], "but also '-'"),
        (["2026-01-05", "2026-01-06", "soon"], "but also 'soon'"),
        (["1/23/20 17:00"], "may be '%m/%d/%y %H:%M'"),
        (["10:11", "10:12", "never"], "but also 'never'"),
        (["10:00:00+01", "10:30:00+02"], "fits no single format"),
        (["2026-01-05T10:00:00.1234567Z", "0001-01-01T00:00:00Z"], "fits no single format"),
        (['"2,3"', '"4,10"', 7], "'2,3', which may be lists"),
        (['"101,102,103"'], "'101,102,103', which may be lists"),
        (["4711-01-02"], "'4711-01-02', which may be lists or codes"),
        (["12345678901234567.89"], "fits no single format"),
    ],
)
def test_an_undecided_column_needs_a_declared_type(rows, values, doubt):
    text = "k,v\n" + "".join(f"a,{one}\n" for one in values)
    strings = [str(one).strip('"') for one in values]
    with pytest.raises(BadQuery, match=f"'v' .*{doubt}"):
        rows(text)
    assert sorted(strings) == [row["v"] for row in rows(text, sort="v", schema={"v": str})]


@pytest.mark.parametrize(
    "values",
    [
        ["01067", "10115", "20095"],
        ["7 Oaks", "Oslo", "Rome"],
        [3.25, 9.5, 10.5],
    ],
)
def test_values_that_only_resemble_doubtful_ones_are_sorted(rows, values):
    text = "k,v\n" + "".join(f"a,{one}\n" for one in reversed(values)).replace("10.5", "10.50")
    assert values == [row["v"] for row in rows(text, sort="v")]


def test_a_number_that_a_float_rounds_causes_a_warning(rows):
    rows("k,v\na,19.784500122070313\n")
    with pytest.warns(UserWarning, match="'123456789012345.678' has more digits"):
        rows("k,v\na,123456789012345.678\n")


def test_exponent_notation_is_read_as_float_beside_other_floats(rows):
    assert [{"v": 1.5}, {"v": 47e3}, {"v": 10e-6}] == rows("v\n1.5\n47e3\n10e-6\n")


@pytest.mark.ci
def test_the_advice_for_times_and_decimals_works(rows):
    found = rows("k,t\na,1:00 PM\nb,12:30:01am\nc,12:00\n", schema={"t": "time"})
    assert [time(13), time(0, 30, 1), time(12)] == [row["t"] for row in found]
    with pytest.raises(BadQuery, match=r"'decimal\(9, 3\) like 1,234.5'"):
        rows("k;v\na;1.250\n", schema={"v": "decimal(9,3)"})
    found = rows("k;v\na;1.250\n", schema={"v": "decimal(9, 3) like 1,234.5"})
    assert "Decimal('1.250')" == repr(found[0]["v"])


@pytest.mark.ci
def test_declared_types_convert_as_in_other_formats(rows):
    (row,) = rows("t\n1700000000000\n", schema={"t": "timestamp_ms"})
    assert "2023-11-14 22:13:20" == str(row["t"])
    with pytest.raises(ValueError, match="'16777217' does not fit the column 'v'"):
        rows("v\n16777217\n", schema={"v": "float"})


@pytest.mark.ci
def test_another_column_or_file_does_not_decide_a_format(rows):
    with pytest.raises(BadQuery, match=r"'kg' in .* can be read in two ways, as in '1.250'"):
        rows("price;kg\n2,5;1.250\n")
    assert [{"price": 2.5, "kg": 1250}] == rows("price;kg\n2,5;1.250\n", schema={"kg": "1.234,5"})
    assert 1.25 == rows('shelves,kg\n"2,3",1.250\n"4,10",2.500\n', schema={"shelves": str})[0]["kg"]
    with pytest.raises(BadQuery, match=r"'day' in .*1.CSV can be read in two ways"):
        rows("day\n25/03/2026\n", "day\n03/04/2026\n")


@pytest.mark.ci
def test_an_ambiguous_number_beyond_the_sample_of_a_file_is_refused(rows, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    with pytest.raises(ValueError, match=r"1.CSV: .*\n- 'kg' can be read in two ways"):
        rows("k;kg\na;2,5\n", "k;kg\n" + "a;1\n" * 9 + "a;1.250\n")


@pytest.mark.ci
def test_nanoseconds_are_kept(tmp_path):
    (tmp_path / "t.csv").write_text("t\n1970-01-01T02:00:01.1234567+02:00\n")
    times = read(tmp_path / "t.csv").collect(runner="inline").to_arrow()["t"]
    assert [1_123_456_700] == times.cast("int64").to_pylist()


def test_the_minimum_dotnet_timestamp_is_read_with_its_offset(tmp_path):
    (tmp_path / "t.csv").write_text("t\n0001-01-01T00:00:00+01:00\n2026-01-01T00:00:00+01:00\n")
    assert 1 == read(tmp_path / "t.csv").filter("t < '2000-01-01'").count(runner="inline")


@pytest.mark.ci
def test_every_column_gets_a_name(rows):
    names = ["id", "Other", "other_1", "column3", "column4", "x", "column6"]
    assert names == list(rows("id,Other,other,,,x,,\na,b,c,d,e,f,g,\n")[0])


def test_names_that_differ_in_case_are_one_column(rows):
    assert [{"N": 1.0}, {"N": 2.0}] == rows("N\n1\n", "n\n2\n", schema={"n": float})


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore:.*have changed since read was called")
def test_a_file_added_after_read_with_other_columns_is_reported(tmp_path):
    (tmp_path / "a.csv").write_text("id,n\n1,10\n")
    found = read(f"{tmp_path}/*.csv")
    (tmp_path / "b.csv").write_text("id,count\n2,5\n")
    with pytest.raises(ValueError, match=r"b.csv has the column 'count'.*lacks 'n'"):
        found.collect(runner="inline")
    with pytest.warns(UserWarning, match="b.csv has the column 'count'"):
        found.select("id").collect(runner="inline")
    (tmp_path / "b.csv").write_text("id;n\n2;5\n")
    with pytest.raises(ValueError, match=r"b\.csv has the column 'id;n'"):
        found.count(runner="inline")


@pytest.mark.ci
def test_a_bad_row_is_bad_in_every_query_and_listed_in_order(tmp_path):
    (tmp_path / "t.csv").write_text('id,n\n1,x\n2,"2\n3,3,3\n4,y\n5,5\n')
    found = read(tmp_path / "t.csv", schema={"n": int})
    assert 1 == found.count(runner="inline", max_bad_records=4)
    ids = found.select("id").collect(runner="inline", max_bad_records=4)
    assert [{"id": 5}] == list(ids)
    assert [2, 3, 4, 5] == [one.line for one in ids.jobs[-1].bad_records()]


def test_the_bad_rows_of_a_function_are_listed_among_those_of_the_file(tmp_path):
    (tmp_path / "t.csv").write_text("id,n\n1,0\n2,x\n3,1\n")
    found = read(f"file://{tmp_path}/t.csv", schema={"n": int}).map(lambda row: 1 / row["n"])
    job = found.collect(runner="inline", max_bad_records=2).jobs[-1]
    assert [2, 3] == [one.line for one in job.bad_records()]


def test_without_max_bad_records_unused_columns_are_not_read(tmp_path):
    (tmp_path / "t.csv").write_text("id,n\n1,x\n2,2\n")
    assert 2 == read(tmp_path / "t.csv", schema={"n": int}).count(runner="inline")


@pytest.mark.ci
def test_the_error_for_a_short_row_advises_max_bad_records(rows):
    with pytest.raises(ValueError, match=r"line 3: the row has 1 fields.*max_bad_records="):
        rows("a,b\n1,2\n3\n4,5\n")


@pytest.mark.ci
def test_declared_types_read_plain_texts(rows):
    schema = {"t": "time", "l": "int[]", "d": "timestamp"}
    content = 't,l,d\n10:11:12,"[1, 2]",13.01.2026\nNA,,2026-01-14 10:00\n,,15.01.2026\n'
    found = rows(content, schema=schema)[:2]
    assert [
        {"t": time(10, 11, 12), "l": [1, 2], "d": datetime.fromisoformat("2026-01-13")},
        {"t": None, "l": None, "d": datetime.fromisoformat("2026-01-14 10")},
    ] == found


@pytest.mark.ci
def test_files_are_matched_by_their_headers(rows):
    expected = [{"a": 1.0, "b": "x", "c": None}, {"a": 0.5, "b": None, "c": True}]
    assert expected == rows(
        "a,b\n1,x\n", "", "a,b\n", "c,a\nTRUE,0.5\n", schema={"b": str, "c": bool}
    )
    with pytest.raises(BadInput, match="has the delimiter ';'"):
        rows("a;b\n1;x\n")


def test_a_declared_number_may_have_one_currency_symbol(rows):
    text = 'price\n$9.00\n"$1,200.50"\n-$3\n'
    for kind in (float, "decimal(9, 2)", "1,234.5"):
        assert [9, 1200.5, -3] == [
            row["price"] for row in rows(text, schema={"price": kind}, delimiter=",")
        ]
    with pytest.raises(ValueError, match="'€5' does not fit"):
        rows("k,price\na,$9\nb,€5\n", schema={"price": float})


@pytest.mark.ci
def test_a_function_that_fails_names_the_line_of_its_row(tmp_path):
    (tmp_path / "t.csv").write_text('t,n\na,1\n"b\nc",2\n\nd,0\n')
    with pytest.raises(ZeroDivisionError, match="at line 6 of"):
        read(f"file://{tmp_path}/t.csv").map(lambda row: 1 / row["n"]).collect(runner="inline")


def test_arrow_parses_only_what_csv_reader_reads_alike(monkeypatch):
    def by_csv_reader(data, quoting):
        parser, names = opened_table(TableParser, io.BytesIO(data), "t", quoting=quoting)
        found = []
        try:
            for row in parser.records(names):
                found += [(parser.line(), {name: text or None for name, text in row.items()})]
        except ValueError:
            found += [(parser.line(), "bad")]
        return found

    def by_blocks(data, quoting):
        parser, names = opened_table(csv_texts.BlockParser, io.BytesIO(data), "t", quoting=quoting)
        found = []
        for block in parser.blocks(csv_texts.build_header(names), names):
            found += zip(block.lines, block.texts.to_pylist(), strict=True)
            if block.bad:
                line = block.bad[0].line
                return [*(one for one in found if one[0] < line), (line, "bad")]
        return found

    draws = random.Random(1)
    fields = ["x", "é", "NA", '"y"'] * 4 + ["", " ", "\xa0", '"a,""b"', '"\nz"', '"z\r\n\r"']
    fields += ['a"', '"a"b', '"z', ",", "\r", "\0"]
    for _ in range(400):
        monkeypatch.setattr(csv_texts, "BLOCK_BYTES", draws.choice([1, 8, 100]))
        lines = (",".join(draws.choices(fields, k=2)) for _ in range(4))
        data = draws.choice(["\n", "\r\n"]).join(["a,b", *lines]).encode()
        quoting = draws.random() < 0.8
        assert by_csv_reader(data, quoting) == by_blocks(data, quoting), data


@pytest.mark.ci
def test_arrow_pads_short_rows_as_python_does(monkeypatch):
    def parse(data, uses_arrow):
        parser, names = opened_table(csv_texts.BlockParser, io.BytesIO(data), "t")
        parser.pads_rows, parser.header_row = True, names
        if not uses_arrow:
            parser._parse_with_arrow = lambda *_: None
        header = csv_texts.build_header(names)
        blocks = list(parser.blocks(header, header.names))
        rows = [zip(block.lines, block.texts.to_pylist(), strict=True) for block in blocks]
        bad = [record.line for block in blocks for record in block.bad]
        return [row for part in rows for row in part], bad

    draws = random.Random(1)
    fields = ["a", "b", "é", '"y"'] * 6 + ["", '""', " ", '"a,""b"', '"\nz"', 'a"', '"z', "\r"]
    for _ in range(1000):
        lines = (",".join(draws.choices(fields, k=draws.choice([1, 2, 3, 3, 4]))) for _ in range(3))
        data = draws.choice(["\n", "\r\n"]).join([draws.choice(["a,b,c", "a,b,"]), *lines]).encode()
        assert parse(data, uses_arrow=False) == parse(data, uses_arrow=True), data
    monkeypatch.delattr(csv_texts.BlockParser, "_parse_with_python")
    rows = [(2, {"a": "1", "b": "2", "c": "3"}), (3, {"a": "4", "b": None, "c": None})]
    assert (rows, []) == parse(b"a,b,c\n1,2,3\n4\n", uses_arrow=True)


@pytest.mark.ci
def test_an_odd_row_sends_only_its_own_block_through_python(monkeypatch):
    monkeypatch.setattr(csv_texts, "BLOCK_BYTES", 100)
    data = b'a,b\n,\n5" nail,x\n' + b'1,"two\nlines"\n3,4\n' * 500
    slow = []

    class Counting(csv_texts.BlockParser):
        def rows(self):
            for row in super().rows():
                slow.append(row)
                yield row

    parser, names = opened_table(Counting, io.BytesIO(data), "t")
    blocks = parser.blocks(csv_texts.build_header(names), names)
    assert 1001 == sum(len(block.texts) for block in blocks)
    assert len(slow) < 50
