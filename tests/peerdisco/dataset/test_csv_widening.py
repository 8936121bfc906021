"""Rows beyond the sample widen the types of CSV, whichever task reads them."""

from datetime import date

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa

from peerdisco import BadQuery, read
from peerdisco.dataset.sources.csv import source as csv_source
from peerdisco.dataset.sources.csv.columns import Column
from peerdisco.dataset.sources.csv.spellings import INTEGER
from peerdisco.dataset.sources.csv.types import CAUSES_BYTES, CAUSES_TASKS, TypeInference

EARLY = 20


@pytest.fixture
def table(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)

    def of(early, *files, delimiter=",", **options):
        for number, late in enumerate(files):
            rows = "".join(f"a{delimiter}{one}\n" for one in [early] * EARLY + late)
            (tmp_path / f"{number}.csv").write_text(f"k{delimiter}v\n{rows}")
        return read(f"{tmp_path}/*.csv", **options)

    return of


def values(found, **options):
    return [row["v"] for row in found.collect(runner="inline", **options)]


@pytest.mark.parametrize(
    ("early", "late", "first", "last"),
    [
        ("1", ["2.5"], 1.0, 2.5),
        ("1", ['"1,234.5"'], 1.0, 1234.5),
        ("1.5", ["12E3"], 1.5, 12000.0),
        ("", ["2.5", "12E3", "1.5"], None, 1.5),
        ("", ["12E3"], None, "12E3"),
        ("", ["9"], None, 9),
        ("", ["9", "NA", "0.5"], None, 0.5),
        ("", ["call back"], None, "call back"),
        ("", ["007"], None, "007"),
        ("", ["NA"], None, None),
        ("NA", ["100"], None, 100),
        ("NA", ["TRUE"], None, True),
        ("NA", ["01/02/2026", "13/02/2026"], None, date(2026, 2, 13)),
        ("NA", ["NO"], "NA", "NO"),
        ("NA", [], "NA", "NA"),
    ],
)
@pytest.mark.filterwarnings("ignore:.*like other columns, rows or files")
def test_a_column_gets_the_type_of_all_its_rows(table, early, late, first, last):
    found = values(table(early, late))
    assert repr((first, last)) == repr((found[0], found[-1]))


def test_type_widening_considers_all_files(table):
    found = table("", ["1"], ["2.5"], []).group_by().agg(total="sum(v)")
    assert [{"total": 3.5}] == list(found.collect(runner="inline"))


@pytest.mark.ci
def test_invalid_values_that_cannot_widen_the_type_are_bad_records(table):
    found = table("1", ["many", "2.5", "007"]).collect(runner="inline", max_bad_records=2)
    assert [1.0] * EARLY + [2.5] == [row["v"] for row in found]
    assert [EARLY + 2, EARLY + 4] == [one.line for one in found.jobs[-1].bad_records()]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("early", "late", "schema"),
    [("1", "1.250", None), ("", "01/02/2026", None), ("1", "1,500", {"v": float})],
)
def test_an_ambiguous_value_beyond_the_sample_is_refused(table, early, late, schema):
    with pytest.raises(BadQuery, match=f"'v' can be read in two ways, as in '{late}'"):
        values(table(early, [late], delimiter=";", schema=schema))


def test_a_late_decimal_comma_is_read(table):
    assert 1.5 == values(table("1", ["1,5"], delimiter=";"))[-1]
    assert 1.5 == values(table("1", ["1,5"], delimiter=";", schema={"v": float}))[-1]


@pytest.mark.ci
def test_late_numbers_make_a_column_of_text_undecided(table):
    for early, late in ("", [*range(300), "-"]), ("-", [*range(3000)]):
        with pytest.raises(ValueError, match="but also '-'"):
            values(table(early, late))
    assert ["b"] == values(table("-", ["a", "b"]).agg(v="max(v)"))


def test_a_late_code_that_looks_like_an_exponent_does_not_widen_integers(table):
    with pytest.raises(ValueError, match="'12E3' does not fit"):
        values(table("1", ["12E3"]))


@pytest.mark.ci
def test_a_late_seventh_digit_gives_nanoseconds(table):
    found = table("1970-01-01T00:00:00.0000000", ["1970-01-01T00:00:00.1234567"])
    times = found.collect(runner="inline").to_arrow()["v"]
    assert [0] * EARLY + [123_456_700] == times.cast("int64").to_pylist()


@pytest.mark.ci
@pytest.mark.parametrize(
    ("early", "late"),
    [(2**53 + 1, 1.5), ("0001-01-01 00:00:00", "2026-01-05 00:00:00.1234567")],
)
def test_a_column_does_not_widen_to_a_type_that_cannot_hold_earlier_values(table, early, late):
    assert [str(early)] * EARLY == list(map(str, values(table(early, [late]), max_bad_records=1)))
    with pytest.raises(ValueError, match=f"line {EARLY + 2}: '{late}' does not fit"):
        values(table(early, [late]))


def test_the_error_in_a_widened_column_names_the_value_that_widened_it(table):
    with pytest.raises(ValueError, match=r"because of '1\.5'"):
        values(table("1", [2**53 + 1, 1.5]))


@pytest.mark.ci
def test_late_values_with_more_digits_than_a_float_cause_a_warning(table):
    with pytest.warns(UserWarning, match="'0.12345678901234567890123' .* more digits"):
        values(table("1.5", ["0.12345678901234567890123"]))
    values(table("1.5", [-0.00012345678901234567, f"{0.1:.18e}"]))


def test_zero_padded_codes_stay_text_without_a_warning_when_the_padding_ends(table):
    assert "102999" == values(table("099999", [*range(100_000, 103_000)]))[-1]


def test_example_values_kept_for_messages_are_bounded():
    survey = TypeInference()
    for number in range(200):
        survey.add(Column(f"c{number}", INTEGER), pa.array([f"{number}.5"]), [0], is_text=False)
    common, causes = survey.findings(0)
    assert len(causes) < 2 * CAUSES_BYTES
    assert [common] == list(survey.findings(CAUSES_TASKS))


def test_a_clean_file_is_read_once(table):
    def rows_read(found):
        seen = []
        found.map(lambda row: seen.append(1) or row).count(runner="inline")
        return len(seen)

    assert EARLY + 1 == rows_read(table("1", ["2"]))
    assert EARLY + 1 == rows_read(table("", ["NA"]))
