"""Common mistakes are refused, with a message that names the remedy."""

import re
from datetime import date

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadInput, BadQuery, from_items, query, read, sql

pytestmark = pytest.mark.ci

ONE_ROW = [{"n": 6, "day": "2026-03-05"}]
DATES = ["2026-03-05", "2026-12-15", "2026/3/5", "15/12/2026", "12-15-2026", "05.03.2026"]
DATES += ["3/5/26", "2026-03", "2026-12", "12/2026", "2026-12-15T10:30:00", "9999-12-31"]


@pytest.mark.parametrize("text", DATES)
def test_a_date_without_quotes_is_not_computed(text):
    rows = from_items(ONE_ROW)
    for method in (rows.with_columns, rows.select, rows.group_by, rows.group_by().agg):
        with pytest.raises(BadQuery, match="looks like a date"):
            method(loaded=text)


@pytest.mark.quick
@pytest.mark.parametrize("text", ["n>2026-12-15", "n in (1, 2026/12/15)", "n = 2026-12"])
def test_a_date_without_quotes_is_refused_in_a_condition(text):
    with pytest.raises(BadQuery, match="looks like a date"):
        from_items(ONE_ROW).filter(text)


def test_arithmetic_and_quoted_dates_are_computed():
    expected = {
        "2026 - 3 - 5": 2018,
        "2026-1990": 36,
        "10-3-2": 5,
        "2026-n": 2020,
        "n * 2000/10/5": 240,
        "86400/60/60": 24,
        "1/2000": 0.0005,
        "(1.05-0.05)::int": 1,
        "1e-05": 0.00001,
        "'it''s 2026-03-05'": "it's 2026-03-05",
        "n /* since 2026-03-05 */": 6,
        "date '2026-03-05'": date(2026, 3, 5),
    }
    columns = {f"c{number}": text for number, text in enumerate(expected)}
    (row,) = from_items(ONE_ROW).select(**columns).collect(runner="inline")
    assert list(expected.values()) == list(row.values())


@pytest.mark.quick
@pytest.mark.parametrize(
    ("mistake", "hint"),
    [
        (lambda rows: rows.with_columns(source="shop"), """source="'shop'\""""),
        (lambda rows: rows.group_by(source="web-shop"), """source="'web-shop'\""""),
        (lambda rows: rows.select("n as b"), 'b="n"'),
        (lambda rows: rows.select("n + 1 AS b"), 'b="n + 1"'),
        (lambda rows: rows.select("filename"), "filename=True"),
        (lambda rows: rows.filter(sql("day > $d", d=date.min)), "schema={'day': 'date'}"),
        (lambda rows: rows.filter("year(day) = 2026"), "schema={'day': 'date'}"),
    ],
)
def test_errors_of_sql_name_the_remedy(mistake, hint):
    with pytest.raises(BadQuery, match=re.escape(hint)):
        mistake(from_items(ONE_ROW))


def test_a_header_with_too_few_names_is_refused_with_advice(tmp_path):
    (path := tmp_path / "a.csv").write_text("a,b\n1,2,3\n4,5,6\n7,8,9\n")
    with pytest.raises(BadInput, match=r"'a,b' is a header with too few names.*with skip=1"):
        read(path)
    assert 3 == read(path, header=["a", "b", "c"], skip=1).count(runner="inline")


def test_a_date_is_not_parsed_again():
    days = from_items([{"day": date(2026, 3, 5)}])
    with pytest.raises(BadQuery, match="The column 'day' is date"):
        days.with_columns(day="strptime(day, '%Y-%m-%d')")
    with pytest.raises(BadQuery, match="The column 'day' is date"):
        query("select strptime(day, '%Y-%m-%d') from days", days=days)


def test_the_constructor_of_a_data_frame_suggests_the_conversion():
    pandas = pytest.importorskip("pandas")
    with pytest.raises(TypeError, match=r"to_pandas\(\)"):
        pandas.DataFrame(from_items(ONE_ROW))


def test_a_column_of_128_bit_integers_is_named():
    polars = pytest.importorskip("polars")
    with pytest.raises(ValueError, match="'n' holds 128-bit integers"):
        from_items(polars.DataFrame({"n": [1]}, schema={"n": polars.Int128}))


@pytest.mark.parametrize(
    "function",
    ["query.api.translate", "building.build_node", "execution.planning.optimize"],
)
def test_a_bug_in_the_planner_is_not_blamed_on_the_user(monkeypatch, function):
    rows = from_items(ONE_ROW)
    monkeypatch.setattr(f"peerdisco.dataset.{function}", None)
    with pytest.raises(BadQuery, match="bug in peerdisco") as failure:
        query("select n from t", t=rows).filter("n > 1").collect(runner="inline")
    assert isinstance(failure.value.__cause__, TypeError)


def test_a_bug_in_the_rows_of_a_table_is_not_blamed_on_the_planner():
    with pytest.raises(KeyError):
        query("from t", t=(row["missing"] for row in ONE_ROW))


@pytest.mark.parametrize("name", ["hits.csv", "hits.jsonl", "hits.json"])
def test_a_misspelt_column_gets_the_same_hint_in_every_format(tmp_path, name):
    row = '{"address": "here", "status": 200}'
    contents = {
        "hits.csv": "address,status\nhere,200\n",
        "hits.jsonl": row,
        "hits.json": f"[{row}]",
    }
    (path := tmp_path / name).write_text(contents[name])
    for build in (
        lambda hits: hits.select("adress"),
        lambda hits: hits.filter("adress = 'here'").select("status"),
        lambda hits: hits.group_by("adress").count(),
    ):
        with pytest.raises(BadQuery, match=r"no column 'adress'; did you mean address\?"):
            build(read(path)).take(1, runner="inline")


def test_a_positional_expression_is_shown_as_a_keyword():
    rows = from_items(ONE_ROW)
    for method in (rows.with_columns, rows.agg, rows.group_by("day").agg):
        with pytest.raises(TypeError, match=re.escape(f'{method.__name__}(d="avg(n)")')):
            method("avg(n) AS d")
        for argument in ({"n": "mean"}, "cast(n as int)", ["n"]):
            with pytest.raises(TypeError, match=rf'{method.__name__}\(total="'):
                method(argument, other="1")
