"""A column whose name looks like a number or like arithmetic is never computed as a constant."""

import json

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadQuery, from_items, query, read

HERE = {"runner": "inline"}
COLUMNS = {
    "8/1/20": [5, 70],
    "18-24": [4, 3],
    "2020": [2, 9],
    "0": [1, 1],
    "1": [0, 6],
    "n": [1, 2],
}


@pytest.fixture(scope="module")
def wide():
    return from_items(COLUMNS)


def values(dataset):
    return dataset.collect(**HERE)["x"]


@pytest.mark.ci
def test_a_term_that_is_a_name_means_the_column(wide):
    assert [5, 70] == values(wide.select(x="8/1/20"))
    assert [2, 9] == sorted(values(wide.group_by(x="2020").count()))
    numbered = wide.rename(x="n")
    for order in ("18-24", "8/1/20 desc", "0, 2020 DESC nulls last"):
        assert [2, 1] == values(numbered.sort(order))
    assert [2] == values(numbered.distinct("0", keep="18-24"))
    assert [2020, 2020] == values(wide.select(x=2020))


@pytest.mark.ci("sum(2020)-2020")
@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("sum(2020)", "2020"),
        ("max(n + 8/1/20)", "8/1/20"),
        ("sum(2020 - 2019)", "2020"),
        ("count(*) filter (2020 > 5)", "2020"),
        ("sum(coalesce(2020::double, 7))", "2020"),
        ("first(n order by 2020)", "2020"),
        ("first([2020, 2019])", "2020"),
    ],
)
def test_a_name_within_an_expression_needs_quotes(wide, text, name):
    for build in (lambda: wide.agg(x=text), lambda: query(f"select {text} from t", t=wide)):
        with pytest.raises(BadQuery, match=f'Write "{name}" in double quotes'):
            build()


@pytest.mark.parametrize(
    "text",
    [
        'count(*) filter ("1" > 0)',
        "count(1) + 1",
        "sum(case when n between 0 and 1 then 1 else 0 end)",
        "sum(round(n, 1) * -1 + greatest(0, n) + coalesce(n, 0))",
        "sum(+1) + sum(18 - 24)",
        "max([n, 0][1]::decimal(9, 1))",
        "max(date '2026-01-01' + interval 1 day)",
        "count(*) filter (1 = 1 and n in (0, 1))",
    ],
)
def test_a_number_stays_a_number_where_no_column_is_meant(wide, text):
    plain = wide.select("n", one="1")
    expected = values(plain.agg(x=text.replace('"1"', "one")))
    assert expected == values(wide.agg(x=text)) == values(query(f"select {text} x from t", t=wide))


def test_positions_and_limits_stay_numbers_in_a_query(wide):
    text = "select n x from t where exists (select 1 from t) group by 1 order by 1 limit 1 offset 0"
    assert [1] == values(query(text, t=wide))
    for text in ("select 2020 from t", "from t order by 2020", 'select 7 from (select 3 as "7")'):
        with pytest.raises(BadQuery, match="in double quotes"):
            query(text, t=wide)


def test_names_are_found_before_the_types_are_known(wide, tmp_path):
    (tmp_path / "a.jsonl").write_text(json.dumps({"2020": 2}))
    for rows in (read(tmp_path / "a.jsonl"), wide.limit(1).map(dict)):
        assert [2] == values(rows.select(x="2020"))
        with pytest.raises(BadQuery, match="in double quotes"):
            rows.filter("2020 > 5")


def test_a_sort_by_constant_arithmetic_is_refused(wide):
    with pytest.raises(BadQuery, match="orders by a constant"):
        wide.sort("25-34")


def test_an_empty_mapping_renames_nothing(wide):
    assert wide.columns == wide.rename({}).columns


def test_the_condition_of_a_write_needs_quotes(wide, tmp_path):
    with pytest.raises(BadQuery, match="in double quotes"):
        wide.write(tmp_path.as_uri(), replace_where="2020 > 5", **HERE)
