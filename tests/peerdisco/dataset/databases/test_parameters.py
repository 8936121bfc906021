"""Parameters must select the same rows as they do when the server binds them."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest

from peerdisco import BadQuery
from tests.peerdisco.dataset.databases.inline import read, rows_of

pytestmark = pytest.mark.slow

TEXT = "O'Brien \\'); -- 100%s \\n $1 \"é\""
VALUES = [
    *(TEXT, "", "\\", True, 0, -1, -(2**15), -(2**31), -(2**63), 10**30),
    *(0.1, -2.0, -0.0, 1e300, float("nan"), float("-inf")),
    *(Decimal(2), Decimal("-1.50"), Decimal("1E+3"), Decimal("NaN")),
    *(
        date(1, 2, 3),
        time(1, 2, 3, 4),
        datetime.fromisoformat("2026-01-02 03:00"),
        datetime(2026, 1, 2, tzinfo=UTC),
    ),
    *(timedelta(hours=-1), timedelta(1, 2, 3), UUID(int=5), b"\\x\0'\xff"),
    *([1, None, -70_000], [TEXT, None, "NULL", ""], [], [0.5], [Decimal(2)]),
    *([date(2026, 1, 2)], [[1], [2]]),
]
EXPRESSIONS = [
    *(("%s", [value]) for value in VALUES),
    *(("1-%s", [value]) for value in (-1, -0.5, Decimal(-1), None)),
    *(("1 / %s", [value]) for value in (2, 3.0, Decimal(2))),
    ("%s::text", [-1]),
    ("%s::int", [2.5]),
    ("0.1::float8 + 0.2 = %s + %s", [0.1, 0.2]),
    ("(%s)[2]", [[1, 2]]),
    ("'ab '::char(3) = %s", ["ab"]),
    ("B'101' = %s", ["101"]),
    ("'a' = any(%s)", [["a", "b"]]),
    ("1 = any(%s)", [[]]),
    ("%s::date", ["01/02/2026"]),
    ("%s::interval = '-26 hours'", ["-1 2:00:00"]),
    ("%(a)s::int is null and %(a)s is null", {"a": None, "unused": None}),
    ("array(select n from generate_series(3, 1, -1) n order by %s limit %s)", [1, 2]),
    ("7 %% %s", [-4]),
]


@pytest.mark.parametrize("conforming", ["on", "off"])
def test_parameters_have_the_values_and_types_that_the_server_would_bind(
    database, monkeypatch, conforming
):
    monkeypatch.setenv(
        "SHOP", f"{database.url}?options=-cstandard_conforming_strings%3D{conforming}"
    )
    with database.connect() as connection:
        connection.execute(
            f"set standard_conforming_strings = {conforming}; set DateStyle = ISO;"
            "set extra_float_digits = 3; set bytea_output = hex"
        )
        for expression, values in EXPRESSIONS:
            statement = (
                f"select pg_typeof(x) || row(x)::text as value from (select {expression}) t(x)"
            )
            (expected,) = connection.execute(statement, values).fetchone()
            assert [expected] == rows_of(read(statement, params=values)), (expression, values)


def test_a_backslash_may_escape_a_quote_if_the_server_says_so(database, monkeypatch):
    monkeypatch.setenv("SHOP", f"{database.url}?options=-cstandard_conforming_strings%3Doff")
    assert ["it's 1."] == rows_of(read(r"select 'it\'s ' || %s || '.' as value;", params=["1"]))
    assert [[b"\\\0"]] == rows_of(read("select %s as value", params=[[b"\\\0"]]))
    with pytest.raises(BadQuery, match="placeholder inside"):
        read(r"select 'it\'s %s'", params=["1"])


@pytest.mark.parametrize(
    ("statement", "values", "message"),
    [
        ("select %s, %s", [1], "2 placeholders but 1 parameters"),
        ("select %(a)s", {}, "missing: a"),
        ("select %s", ["\0"], "NUL"),
        ("select %s", [object()], "cannot adapt"),
    ],
)
def test_invalid_parameters_are_refused(database, statement, values, message):
    with pytest.raises(BadQuery, match=message):
        read(statement, params=values)
