"""`read_sql` with PostgreSQL."""

import traceback
from datetime import date, timedelta

import pytest

from peerdisco import BadQuery, connect, read_sql, secret
from tests.peerdisco.dataset.databases.inline import read, rows_of
from tests.postgres import PASSWORD

pytestmark = pytest.mark.slow


def test_every_action_sees_the_same_snapshot_in_the_order_of_the_statement(database):
    database.run("create table t as select generate_series(1, 1000) as value")
    numbers = read("select * from t order by 1 desc; -- newest first")
    database.run("delete from t")
    assert list(range(1000, 0, -1)) == rows_of(numbers)
    assert 1000 == numbers.join(numbers, on="value").count(runner="inline")
    empty = read("select * from t")
    assert ([], numbers.schema) == (rows_of(empty), empty.schema)


@pytest.mark.ci
def test_parameters_are_values_whatever_they_contain(database):
    text = "O'Brien \\'); -- 100%s"
    values = {"text": text, "n": -1, "ids": [1, 2]}
    statement = "select %(text)s as a, 1-%(n)s as b, 2 = any(%(ids)s) as c, '5%%;' as d"
    assert [{"a": text, "b": 2, "c": True, "d": "5%;"}] == rows_of(read(statement, params=values))
    assert ["%s"] == rows_of(read("select '%s' as value"))
    with pytest.raises(BadQuery, match="placeholder inside '%s'"):
        read("select '%s'", params=["x"])


@pytest.mark.ci
def test_nested_comments_do_not_turn_a_parameter_into_sql(database):
    assert [1] == rows_of(read("select /* /* */ it's */ %s as value; /* /* */ ' */", params=[1]))
    for statement in ("select 1 /* /* */ %s */", "select /* /* */ it's */ '%s'"):
        with pytest.raises(BadQuery, match="placeholder inside"):
            read(statement, params=["*/, 2 as injected --"])


def test_the_statement_runs_in_the_time_zone_of_the_server(database):
    statement = "select '2026-01-01 23:00Z'::timestamptz::date as value"
    assert [date(2026, 1, 2)] == rows_of(read(statement))


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("select * from missing", 'relation "missing" does not exist'),
        ("delete from t returning *", "read-only transaction"),
        ("delete from t", "returns no columns"),
        ("commit; delete from t; select 1", "multiple commands"),
        ("select id, id from t", "2 columns named 'id'"),
        ("select 1 / (9999 - n) from generate_series(1, 9999) n", "division by zero"),
    ],
)
def test_a_bad_statement_fails_and_changes_nothing(database, statement, message):
    database.run("create table t as select 1 as id")
    with pytest.raises(BadQuery, match=message):
        read(statement)
    assert [(1,)] == database.run("select * from t")


@pytest.mark.parametrize(
    ("password", "message"),
    [
        ("mistaken", 'password authentication failed for user "team"'),
        ("50%mistaken", "percent-encode"),
    ],
)
def test_a_failed_login_does_not_show_the_password(database, monkeypatch, password, message):
    monkeypatch.setenv("SHOP", database.url.replace(PASSWORD, password))
    with pytest.raises(BadQuery, match=message) as refusal:
        read("select 1")
    assert "mistaken" not in "".join(traceback.format_exception(refusal.value))


def test_the_advice_for_an_invalid_url_is_not_masked(database, nodes):
    cluster = connect(nodes[0].address)
    cluster.secrets.set("INVALID", database.url.replace(PASSWORD, "50%mistaken"))
    with pytest.raises(BadQuery, match="USER:PASSWORD@HOST"):
        read_sql("select 1", secret("INVALID"), peer=cluster)


@pytest.mark.parametrize("style", ["postgres", "postgres_verbose", "sql_standard", "iso_8601"])
@pytest.mark.filterwarnings("ignore:.* has an interval such as")
def test_intervals_mean_what_they_mean_in_psql(database, monkeypatch, style):
    monkeypatch.setenv("SHOP", f"{database.url}?options=-cIntervalStyle%3D{style}")
    hours = {"0": 0, "-1 +2:00": -22, "1 -2:00": 22, "-1:30": -1.5, "3 days": 72, "-3 days": -72}
    hours["-1 2:00"] = -26 if style == "sql_standard" else -22
    intervals = read("select unnest(%s::interval[]) as value", params=[list(hours)])
    assert [timedelta(hours=count) for count in hours.values()] == rows_of(intervals)
    for text in ("1 month", "-1 year -1 day", "1 month -1 day"):
        with pytest.raises(BadQuery, match="no fixed length"):
            read("select %s::interval", params=[text])
