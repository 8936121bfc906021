"""The values of a template string become parameters, and never SQL."""

import datetime as dt
from string.templatelib import Template

import pytest

pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")

from peerdisco import BadQuery, from_items, query, read, read_sql, sql  # noqa: E402

pytestmark = pytest.mark.ci

ODD = "x' or '1' = '1"
ROWS = [{"city": "Oslo", "n": 1}, {"city": ODD, "n": 2}, {"city": "Oslo", "n": 4}]


def numbers(rows):
    return [row["n"] for row in rows.take(10)]


def test_every_method_takes_a_template():
    rows, two = from_items(ROWS), 2
    assert [2] == numbers(rows.filter(t"city = {ODD}"))
    assert [{"a": "n", "b": 3}] == rows.select(a=t"{'n'}", b=t"n + {two}").take(1)
    assert [-1, 0, 2] == numbers(rows.with_columns(n=t"n -{two}"))
    assert [2, 1, 4] == numbers(rows.sort(t"abs(n - {two})"))
    assert [2, 4] == numbers(rows.distinct("city", keep=t"n * {-1}").sort("n"))
    assert [14] == numbers(rows.agg(n=t"sum(n * {two})"))
    assert [5, 6] == numbers(rows.group_by(big=t"n > {two}").agg(n=t"sum(n) + {two}").sort("n"))
    others = from_items([{"m": 3}])
    assert [2, 4] == numbers(rows.join(others, where=t"n + {two} > m").sort("n"))
    pivoted = rows.pivot("city", t"sum(n * {two})", categories=["Oslo"])
    assert [{"Oslo": 10}] == pivoted.take(1)
    assert [2] == numbers(rows.filter(sql(t"n >= {two} and n < $two_1", two_1=3)))


def test_a_write_replaces_the_rows_that_a_template_selects(nodes):
    peer = nodes[0].address
    from_items(ROWS, peer=peer).write("tag://cities")
    from_items([{"city": ODD, "n": 9}], peer=peer).write(
        "tag://cities", replace_where=t"city = {ODD}"
    )
    assert [1, 4, 9] == numbers(read("tag://cities", peer=peer).sort("n"))


def test_a_query_takes_tables_and_parameters_from_a_template():
    rows, other, ids, day = from_items(ROWS), pa.table({"n": [2, 4]}), [1, 2], dt.date(2026, 3, 1)
    joined = t"select r.n, {day} as day from {rows} as r join {other} using (n) where n in {ids}"
    assert [{"n": 2, "day": day}] == query(joined).take(5)
    mixed = t"""
        select 'é' as mark, n from rows  -- where city = {ODD}
        where city like {"Os"} || '%' and n > $low order by n limit {1}"""
    assert [4] == numbers(query(mixed, rows=rows, low=1))
    assert [2] == numbers(query(Template("from rows where ") + t"city = {ODD}", rows=rows))


def test_equal_expressions_keep_their_own_values():
    low, high = (t"n > {limit}" for limit in (1, 3))
    assert [2] == numbers(from_items(ROWS).filter(low + t" and not " + high))


@pytest.mark.parametrize(
    ("template", "message"),
    [
        (t"city = '{ODD}'", "cannot be in quotes"),
        (t"city like '%{ODD}%'", "cannot be in quotes"),
        (t'"{ODD}" = 1', "cannot be in quotes"),
        (t"city = $${ODD}$$", "cannot be in quotes"),
        (t"column{ODD} = 1", "part of a name"),
        (t"city = {ODD!r}", "no conversion or format"),
        (t"city = {ODD:>20}", "no conversion or format"),
        (t"{sql('n > 1')}", "cannot convert the parameter"),
    ],
)
def test_a_value_that_cannot_be_a_parameter_is_refused(template, message):
    rows = from_items(ROWS)
    for use in (rows.filter, lambda where: query(t"from {rows} where " + where)):
        with pytest.raises(BadQuery, match=message) as refusal:
            use(template)
        assert ODD not in str(refusal.value)


def test_read_sql_names_its_own_parameters():
    with pytest.raises(TypeError, match="params="):
        read_sql(t"select {ODD}", "postgresql://db/shop")


def test_templates_nest_and_may_repeat_a_value():
    rows, two = from_items(ROWS), 2
    large = t"n > {two}"
    assert [4] == numbers(rows.filter(t"city <> {ODD} and {large}"))
    counts = query(t"select {large} as is_large, count(*) as m from {rows} group by n > {two}")
    assert [1, 2] == numbers(counts.select(n="m").sort("n"))
