"""Workbooks give the values that their cells show, or a message that names the cause."""

import io
import re
import zipfile
from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")
openpyxl = pytest.importorskip("openpyxl")
xlsxwriter = pytest.importorskip("xlsxwriter")
xlwt = pytest.importorskip("xlwt")

from peerdisco import BadInput, BadQuery, read  # noqa: E402
from peerdisco.dataset.sources.csv import source as csv_source  # noqa: E402
from peerdisco.dataset.sources.excel import sheets, source, workbooks  # noqa: E402
from peerdisco.dataset.sources.excel.cells import convert_number  # noqa: E402

pytestmark = pytest.mark.ci

NOON = datetime(2026, 1, 13, 12, 30, 1, 500_000)  # noqa: DTZ001 - workbooks have no time zones
COLUMNS = {
    "city": ("General", ['Zürich, "old"\ntown', "NA"]),
    "zip": ("00000", [8001, 10150]),
    "code": ("@", ["007", "1.10"]),
    "id": ("0", [123456789012345, -1]),
    "price": ("#,##0.00 [$€-407]", [1.234, 1200]),
    "day": ("dd/mm/yy", [date(2026, 2, 1), date(1999, 12, 31)]),
    "at": ("m/d/yy h:mm", [NOON, date(2026, 1, 1)]),
    "opens": ("h:mm AM/PM", [time(17, 30), time(0, 0)]),
    "took": ("[h]:mm", [1.5, 0.25]),
    "paid": ("General", [True, False]),
}
VALUES = {name: values for name, (_, values) in COLUMNS.items()} | {
    "zip": ["08001", "10150"],
    "at": [NOON, datetime(2026, 1, 1)],  # noqa: DTZ001 - likewise
    "took": [timedelta(hours=36), timedelta(hours=6)],
}
CELLS = [
    (row, column, value, "General" if row == 0 else number_format)
    for column, (name, (number_format, values)) in enumerate(COLUMNS.items())
    for row, value in enumerate([name, *values])
]


def save_with_xlsxwriter(path, **options):
    with xlsxwriter.Workbook(path, options) as book:
        sheet = book.add_worksheet()
        for row, column, value, number_format in sorted(CELLS):
            sheet.write(row, column, value, book.add_format({"num_format": number_format}))


def save_with_openpyxl(path):
    book = openpyxl.Workbook()
    book.create_sheet("Empty", 0)
    for row, column, value, number_format in CELLS:
        book["Sheet"].cell(row + 3, column + 2, value).number_format = number_format
    book.save(path)


def save_with_xlwt(path):
    book = xlwt.Workbook()
    sheet = book.add_sheet("Old")
    for row, column, value, number_format in CELLS:
        if value is NOON:
            value = 46035 + 45001.5 / 86400  # xlwt would drop the fraction of a second
        sheet.write(row, column, value, xlwt.easyxf(num_format_str=number_format))
    book.save(path)


WRITERS = {
    "shared strings.xlsx": save_with_xlsxwriter,
    "inline strings.XLSX": lambda path: save_with_xlsxwriter(path, constant_memory=True),
    "1904.xlsx": lambda path: save_with_xlsxwriter(path, date_1904=True),
    "margins.xlsm": save_with_openpyxl,
    "old.xls": save_with_xlwt,
    "misnamed.xls": save_with_xlsxwriter,
    "download": save_with_xlsxwriter,
}


@pytest.fixture
def save(tmp_path):
    def save_sheets(*rows, merged=(), name="book.xlsx", **other_sheets):
        book = openpyxl.Workbook()
        for title, content in {"Sheet": rows, **other_sheets}.items():
            sheet = book[title] if title in book else book.create_sheet(title)
            for row in content:
                sheet.append(row)
        for cells in merged:
            book.active.merge_cells(cells)
        book.save(tmp_path / name)
        return tmp_path / name

    return save_sheets


def columns(dataset, **options):
    return dataset.collect(runner="inline", **options).to_arrow().to_pydict()


def edit(path, member, pattern, replacement):
    with zipfile.ZipFile(io.BytesIO(path.read_bytes())) as old, zipfile.ZipFile(path, "w") as new:
        for name in old.namelist():
            data = old.read(name)
            if name == member:
                data, count = re.subn(pattern, replacement, data)
                assert count
            new.writestr(name, data)


@pytest.mark.quick("shared strings.xlsx", "old.xls")
@pytest.mark.parametrize("name", WRITERS)
def test_every_writer_gives_the_same_values(tmp_path, name):
    WRITERS[name](tmp_path / name)
    assert VALUES == columns(read(tmp_path / name))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("value", "number_format", "text"),
    [
        (59, "d-mmm", "1900-02-28"),
        (60, "d-mmm", "1900-02-29"),
        (61, "mmmm", "1900-03-01"),
        (46035.5, "yyyy-mm-dd", "2026-01-13 12:00:00"),
        (46035.99999999999, "[$-F800]dddd", "2026-01-14"),
        (1e9, "d-mmm", "1000000000"),
        (0.001, "mm:ss.0", "00:01:26.400000"),
        (1.5, "h:mm", "1 day, 12:00:00"),
        (12, '0 "days"', "12"),
        (12, r"#,##0\ _D_M;[Red]-#,##0", "12"),
        (12, "Standard", "12"),
        (12, "0.00E+00", "12"),
        (0.125, "0%", "0.125"),
        (12345678, r"000\-00\-0000", "012345678"),
        (1.5, "000", "1.5"),
        (1e22, "General", "1e+22"),
        (612345678, '0#" "##" "##" "##" "##', "0612345678"),
        (1234, r"[<=99999]00000;00000\-0000", "01234"),
        (12345678, r"[<=99999]00000;00000\-0000", "012345678"),
        (7, "[>=100]0;000;@", "007"),
        (306406152, "0-000-00000-0", "0306406152"),
        (42, "##0000", "0042"),
        (42, '"a;b"0000', "0042"),
        (3012345, '"0"#', "03012345"),
        (3012345, r"\(\0##\)\ #####", "03012345"),
        (3012345, '"00"General', "003012345"),
        (5, "0 ??/??", "5"),
        (5, "00.00", "5"),
        (612345678, "00.00.00.00.00", "0612345678"),
        (46035, r"yyyy-mm-dd\ 00:00:00", "2026-01-13"),
        (0.5, "hh:mm:00", "12:00:00"),
        (5, '#,##0"000"', "5"),
        (46035, '[=0]"";yyyy-mm-dd', "2026-01-13"),
        (2958467, "yyyy-mm-dd", "2958467"),
    ],
)
def test_a_number_format_says_what_a_number_means(value, number_format, text):
    assert text == convert_number(value, number_format, is_1904=False).text


@pytest.mark.parametrize("is_1904", [False, True])
def test_the_whole_range_of_dates_is_read(tmp_path, is_1904):
    days = [date(1, 1, 1), date(1753, 1, 1), date(1900, 1, 1), date(1903, 12, 31), date.max]
    times = [datetime.combine(day, time(23, 59, 59)) for day in days]
    book = openpyxl.Workbook()
    if is_1904:
        book.epoch = openpyxl.utils.datetime.MAC_EPOCH
    for row in [("day", "at"), *zip(days, times, strict=True)]:
        book.active.append(row)
    book.save(tmp_path / "book.xlsx")
    assert {"day": days, "at": times} == columns(read(tmp_path / "book.xlsx"))


def test_the_last_instant_and_negative_hours_keep_their_types(tmp_path):
    with xlsxwriter.Workbook(tmp_path / "book.xlsx", {"date_1904": True}) as book:
        sheet = book.add_worksheet()
        sheet.write_row(0, 0, ["until", "overtime"])
        last = datetime.combine(date.max, time.max)
        sheet.write(1, 0, last, book.add_format({"num_format": "yyyy-mm-dd hh:mm"}))
        sheet.write(1, 1, -0.25, book.add_format({"num_format": "h:mm"}))
    expected = {"until": [last.replace(microsecond=999_000)], "overtime": [timedelta(hours=-6)]}
    assert expected == columns(read(tmp_path / "book.xlsx"))


@pytest.mark.parametrize("is_inline", [False, True])
def test_escaped_characters_and_their_lookalikes_keep_their_values(tmp_path, is_inline):
    strings = ["tax005F_1", "_x000D_", "a\rb", "_x005F_", "First_x0020_Name", "a\x01b\uffff"]
    with xlsxwriter.Workbook(tmp_path / "book.xlsx", {"constant_memory": is_inline}) as book:
        book.add_worksheet().write_column(0, 0, ["text", *strings, "smile"])
    member = "xl/worksheets/sheet1.xml" if is_inline else "xl/sharedStrings.xml"
    edit(tmp_path / "book.xlsx", member, b"smile", b"_xD83D__xDE00_")
    assert {"text": [*strings, "\U0001f600"]} == columns(read(tmp_path / "book.xlsx", header=True))


def test_a_name_that_openpyxl_has_left_unescaped_is_kept(save):
    path = save(["file", "n"], ["tile_x1024_y2048.png", 1])
    assert ["tile_x1024_y2048.png"] == columns(read(path))["file"]


def test_a_regional_date_format_is_a_date(save):
    path = save(["day"], [date(2026, 1, 13)])
    edit(path, "xl/styles.xml", rb'<xf numFmtId="164"', b'<xf numFmtId="31"')
    assert {"day": [date(2026, 1, 13)]} == columns(read(path))


def test_several_sheets_need_a_choice(save):
    path = save(["a"], [1], Empty=[], Costs=[["b"], [2]])
    with pytest.raises(BadInput, match="sheets 'Sheet', 'Costs': choose one, as in sheet='Sheet'"):
        read(path)
    assert {"b": [2]} == columns(read(path, sheet="costs")) == columns(read(path, sheet=2))
    assert 0 == read(path, sheet="Empty").count(runner="inline")
    with pytest.raises(BadInput, match=r"no sheet 'Cost'.*did you mean Costs"):
        read(path, sheet="Cost")
    with pytest.raises(BadInput, match="no sheet 3"):
        read(path, sheet=3)


@pytest.mark.quick
def test_a_data_model_is_pointed_out(save):
    with zipfile.ZipFile(path := save(["About"], ["this"]), "a") as book:
        book.writestr("xl/model/item.data", "")
    with pytest.warns(UserWarning, match="Power Pivot"):
        read(path)
    read(path, sheet=0)


def test_titles_are_skipped_and_totals_and_notes_need_a_footer(save):
    table = [["shop", "n", "m"], ["north", 1, 2], [], ["south", 3, 4]]
    path = save(["Sales\n2026"], [], *table, merged=["A1:C1"])
    with pytest.warns(UserWarning, match="header is taken from line 2.*skip=1"):
        assert [1, 3] == columns(read(path))["n"]
    assert columns(read(path, skip=1)) == columns(read(path, skip=2))
    for last, kind in (["Total", 4, 6], "total"), (["Source: us"], "note"):
        with pytest.raises(BadInput, match=f" a {kind}.*Pass footer=1"):
            read(save(*table, last))
        assert [1, 3] == columns(read(save(*table, last), footer=1))["n"]
        assert 3 == len(columns(read(save(*table, last), footer=0))["n"])


def test_a_total_after_the_sample_is_refused(save, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    path = save(["shop", "n"], *[["north", 1]] * 9, ["Total", 9])
    with pytest.raises(ValueError, match="Pass footer=1"):
        read(path).count(runner="inline")
    assert 9 == read(path, footer=1).count(runner="inline")


@pytest.mark.filterwarnings("ignore:.*the header is taken from")
def test_workbooks_with_different_titles_are_read_together(save, tmp_path):
    save(["shop", "n"], ["north", 1], name="a.xlsx")
    save(["Report"], ["shop", "n"], ["south", 2], ["west", 3], name="b.xlsx")
    assert [1, 2, 3] == columns(read(f"{tmp_path}/*.xlsx"))["n"]


@pytest.mark.quick
def test_a_title_above_a_header_of_two_rows_is_refused(save):
    path = save(["Report"], [None, "Sales", None], ["shop", 7, 8], ["north", "a", "b"])
    with pytest.raises(BadInput, match="most columns have no name"):
        read(path, schema=dict.fromkeys(["column1", "column2"], str))


def test_a_sheet_without_a_header_needs_the_header_option(save):
    path = save([None, 1], ["a", 2])
    with pytest.raises(BadInput, match="pass header=False"):
        read(path)
    assert {"column0": [None, "a"], "column1": [1, 2]} == columns(read(path, header=False))
    assert {"s": ["a"], "n": [2]} == columns(read(path, header=["s", "n"], skip=1))


@pytest.mark.quick
def test_the_values_of_text_cells_decide_their_type(save):
    path = save(["n", "zip"], ["9", "01067"], ["n", "zip"], ["10", "10115"])
    assert {"n": [9, 10], "zip": ["01067", "10115"]} == columns(read(path))
    path = save(["n", "x"], ["6.718", 1.234], ["12", "2.000,5"])
    with pytest.raises(BadQuery, match="'n' can be read in two ways"):
        columns(read(path, schema={"x": str}))
    assert {"n": [6718, 12], "x": [1.234, 2000.5]} == columns(read(path, thousands="."))
    declared = read(path, schema={"n": str, "x": "decimal(9, 3) like 1.234,5"})
    assert [Decimal("1.234"), Decimal("2000.5")] == columns(declared)["x"]
    assert ["1.234", "2.000,5"] == columns(read(path, schema={"n": str, "x": str}))["x"]


def test_only_text_among_numbers_can_be_ambiguous(save):
    assert {"x": [1, 1.234]} == columns(read(save(["x"], [1], [1.234])))
    with pytest.raises(BadQuery, match="two ways"):
        columns(read(save(["x"], [1], ["3.000"])))


def test_a_decimal_has_the_digits_that_excel_shows(save):
    path = save(["x"], [0.5])
    edit(path, "xl/worksheets/sheet1.xml", rb">0\.5<", b">0.30000000000000004<")
    assert [Decimal("0.30")] == columns(read(path, schema={"x": "decimal(9, 2)"}))["x"]


@pytest.mark.quick
def test_error_cells_are_null_only_if_they_are_listed(save):
    path = save(["n", "s"], [1, "#N/A"], ["#DIV/0!", "a"], [-999, "-"])
    with pytest.raises(ValueError, match=r"A3 has the error #DIV/0!.*null_values="):
        columns(read(path))
    assert {"s": [None, "a", "-"]} == columns(read(path).select("s"))
    confirmed = read(path, null_values=["#DIV/0!", "-999", "-"])
    assert {"n": [1, None, None], "s": [None, "a", None]} == columns(confirmed)


def test_a_formula_needs_a_stored_result(save, tmp_path):
    path = save(["a", "b"], [1, "=A2*2"], [2, 4])
    with pytest.raises(Exception, match="row 2: the formula in B2 has no stored result"):
        columns(read(path))
    assert {"a": [1, 2]} == columns(read(path).select("a"))
    assert {"a": [2], "b": [4]} == columns(read(path), max_bad_records=1)
    with xlsxwriter.Workbook(path) as book:
        sheet = book.add_worksheet()
        sheet.write_column(0, 0, ["b", "=1+1"])
        sheet.write_formula(2, 0, "=2+2", None, 4)
    with pytest.raises(ValueError, match=r"A2 is 0, but may not be calculated.*schema="):
        columns(read(path))
    assert {"b": [0, 4]} == columns(read(path, schema={"b": int}))


def test_merged_labels_are_repeated_and_merged_numbers_are_refused(save):
    rows = ["shop", "n", "rent"], ["north", 1, 50], [None, 2], [None, 3]
    path = save(*rows, merged=["A2:A3", "C2:C3"])
    assert ["north", "north", None] == columns(read(path).select("shop", "n"))["shop"]
    with pytest.raises(ValueError, match="C3 is part of a merged cell"):
        columns(read(path))
    assert ["50", "50", None] == columns(read(path, schema={"rent": str}))["rent"]


def test_a_cell_beyond_the_columns_stops_a_query_for_all_columns(save, monkeypatch):
    monkeypatch.setattr(sheets, "EXTENT_ROWS", 2)
    path = save(["n", "m"], [1, 1], [2, 2, None, "check"])
    with pytest.raises(ValueError, match="D3 is outside the columns"):
        columns(read(path, skip=0))
    assert {"n": [1, 2]} == columns(read(path, skip=0).select("n"))


@pytest.mark.quick
def test_rows_after_the_sample_widen_a_column(save, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    path = save(["n", "late", "code"], *[[1]] * 6, [1.234, date(2026, 1, 2), "12"])
    last = {name: values[-1] for name, values in columns(read(path)).items()}
    assert {"n": 1.234, "late": date(2026, 1, 2), "code": 12} == last


def test_a_wrong_size_and_escapes_do_not_damage_cells(save):
    path = save(["a", "b"], ["one_x000D_\ntwo", 2])
    edit(path, "xl/worksheets/sheet1.xml", rb'<dimension ref="\w+:\w+"', b'<dimension ref="A1"')
    assert {"a": ["one\r\ntwo"], "b": [2]} == columns(read(path))


@pytest.mark.quick
def test_a_folder_may_contain_an_open_workbook(save, tmp_path):
    save(["n"], [1], name="1.xlsx")
    save(["N"], [2.5], name="2.xlsx")
    (tmp_path / "~$1.xlsx").write_bytes(b"\x04user")
    assert {"n": [1, 2.5]} == columns(read(tmp_path))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("content", "advice"),
    [
        (b"", "is empty"),
        (b"a\tb\n1\t2\n", "It is text: pass the format 'csv'"),
        (b"\xef\xbb\xbf<html><table>", "HTML or XML: open it in a spreadsheet program"),
        (workbooks.OLE + bytes(600), "protected by a password"),
        (b"PK\x03\x04" + bytes(100), "may be damaged"),
    ],
)
def test_other_content_is_refused_with_advice(tmp_path, content, advice):
    (tmp_path / "export.xls").write_bytes(content)
    with pytest.raises(BadInput, match=advice):
        read(tmp_path / "export.xls")


@pytest.mark.quick
def test_a_workbook_that_cannot_be_read_completely_is_refused(save, monkeypatch):
    path = save(["a"], [1], Lost=[["b"], [2]])
    with pytest.raises(BadInput, match="is an Excel workbook: pass the format 'excel'"):
        read(path, "csv")
    edit(path, "xl/_rels/workbook.xml.rels", b"sheet2", b"sheet3")
    with pytest.raises(BadInput, match="has sheets that cannot be read"):
        read(path)
    monkeypatch.setattr(workbooks, "LOADED_BYTES_MAX", 1000)
    with pytest.raises(BadInput, match="too large"):
        read(path)
    monkeypatch.setattr(source, "find_spec", lambda _: None)
    with pytest.raises(BadInput, match=r"pip install '\.\[excel\]'"):
        read(path)


@pytest.mark.quick
def test_a_zero_among_dates_makes_a_column_undecided(tmp_path):
    workbook = openpyxl.Workbook()
    for value in ("day", 45000, 0):
        workbook.active.append([value])
    for cell in workbook.active["A"][1:]:
        cell.number_format = "yyyy-mm-dd"
    workbook.save(tmp_path / "days.xlsx")
    with pytest.raises(BadQuery, match="'day' fits no single format"):
        columns(read(tmp_path / "days.xlsx").sort("day"))


FLAWS = {
    "empty fill": ("xl/styles.xml", rb"<fill>.*?</fill>", b"<fill/>"),
    "unnamed style": ("xl/styles.xml", b'<cellStyle name="Normal"', b"<cellStyle"),
    "short colour": ("xl/styles.xml", b'<color theme="1"', b'<color rgb="FFF"'),
    "style variants": (
        "xl/styles.xml",
        rb'<xf numFmtId="164"[^>]*/>',
        rb"<AlternateContent><Choice>\g<0></Choice><Fallback>\g<0></Fallback></AlternateContent>",
    ),
    "unknown view": ("xl/workbook.xml", b"<workbookView ", b'<workbookView Zoom="1" '),
    "odd date": ("docProps/core.xml", rb"\d{4}-\d\d-\d\dT", b"today"),
    "inline font": (
        "xl/worksheets/sheet1.xml",
        b"<t>city</t>",
        b'<r><rPr><family val="99"/></rPr><t>ci</t></r><r><t>ty</t></r><rPh><t>x</t></rPh>',
    ),
}
LAYOUTS = {
    "no folder": lambda name: name.removeprefix("xl/"),
    "backslashes": lambda name: name.replace("/", "\\"),
    "capitals": str.upper,
    "numbered": lambda name: name.replace("workbook.", "workbook2."),
}


@pytest.mark.parametrize("flaw", FLAWS)
def test_flaws_outside_the_cells_are_ignored(tmp_path, flaw):
    save_with_xlsxwriter(path := tmp_path / "book.xlsx", constant_memory=True)
    edit(path, *FLAWS[flaw])
    assert VALUES == columns(read(path, schema={"code": str}))


@pytest.mark.parametrize("layout", LAYOUTS)
def test_parts_are_found_wherever_they_are(tmp_path, layout):
    rename = LAYOUTS[layout]
    save_with_xlsxwriter(usual := tmp_path / "usual.xlsx")
    edit(usual, "_rels/.rels", b"xl/workbook.xml", lambda name: rename(name[0].decode()).encode())
    with zipfile.ZipFile(usual) as old, zipfile.ZipFile(tmp_path / "book.xlsx", "w") as new:
        for name in old.namelist():
            new.writestr(rename(name), old.read(name))
    assert VALUES == columns(read(tmp_path / "book.xlsx", schema={"code": str}))


def test_a_date_whose_style_is_lost_does_not_become_a_number(save):
    path = save(["day"], [date(2026, 1, 13)])
    edit(path, "xl/styles.xml", rb"<cellXfs.*</cellXfs>", b"")
    with pytest.raises(BadInput, match="the style of A2 is missing"):
        read(path)
