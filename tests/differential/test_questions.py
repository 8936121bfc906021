"""The questions of public benchmarks, as a user would write them, equal DuckDB's answers.

They follow db-benchmark, TPC-DS, and those of ClickBench that page or group by expressions.
"""

import pytest

pytest.importorskip("duckdb")

from peerdisco import read
from tests.differential import retail_questions

pytestmark = pytest.mark.slow

HERE = {"runner": "inline", "partitions": 3}
_MEASURE = "any_of(100000) / 64"


def _with_texts(**ids):
    return ids | {f"id{int(name[2]) + 3}": f"'id' || {name}" for name in ids}


TABLES = retail_questions.TABLES | {
    "g": (
        3000,
        {
            "id1": "'id' || any_of(9)",
            "id2": "'id' || any_of(9)",
            "id3": "'id' || any_of(200)",
            "id4": 9,
            "id5": 9,
            "id6": 200,
            "v1": 5,
            "v2": 15,
            "v3": _MEASURE,
        },
    ),
    "x": (3000, _with_texts(id1=9, id2=60, id3=3000) | {"v1": _MEASURE}),
    "small": (9, _with_texts(id1="n + 1") | {"v2": _MEASURE}),
    "medium": (60, _with_texts(id1=9, id2="n + 6") | {"v2": _MEASURE}),
    "big": (3000, _with_texts(id1=9, id2=60, id3="n + 300") | {"v2": _MEASURE}),
    "hits": (
        3000,
        {
            "ip": 200,
            "url": "'http://host' || any_of(9) || '/' || any_of(50)",
            "t": "to_timestamp(any_of(9000))::timestamp",
        },
    ),
}
GROUPS = [
    ("id1", {"v1": "sum(v1)"}),
    ("id1 id2", {"v1": "sum(v1)"}),
    ("id3", {"v1": "sum(v1)", "v3": "avg(v3)"}),
    ("id4", {"v1": "avg(v1)", "v2": "avg(v2)", "v3": "avg(v3)"}),
    ("id6", {"v1": "sum(v1)", "v2": "sum(v2)", "v3": "sum(v3)"}),
    ("id4 id5", {"middle": "median(v3)", "spread": "stddev(v3)"}),
    ("id3", {"span": "max(v1) - min(v2)"}),
    ("id2 id4", {"r2": "corr(v1, v2) ** 2"}),
    ("id1 id2 id3 id4 id5 id6", {"v3": "sum(v3)", "n": "count(*)"}),
]
JOINS = [("small", "id1", "inner"), ("medium", "id2", "inner"), ("medium", "id2", "left")]
JOINS += [("medium", "id5", "inner"), ("big", "id3", "inner")]
PAGES = [
    ({"ip": "ip", "before": "ip - 1"}, 0),
    ({"one": 1, "url": "url"}, 20),
    ({"host": "regexp_extract(url, '//([^/]+)', 1)", "minute": "minute(t)"}, 100),
    ({"t": "date_trunc('minute', t)"}, 30),
]


def stored(name, values):
    """The SQL of a column: any number below one or null, the items of a list in turn, or SQL."""
    if isinstance(values, list):
        return f"{values}[1 + n % {len(values)}]".replace("None", "NULL")
    first, *rest = (f"any_of({values})" if isinstance(values, int) else values).split("any_of(")
    return first + "".join(f"any_of(hash(n, '{name} {n}'), {text}" for n, text in enumerate(rest))


@pytest.fixture(scope="module")
def t(database, tmp_path_factory):
    folder = tmp_path_factory.mktemp("questions")
    database.execute("CREATE MACRO any_of(h, top) AS if(h % 19 = 0, NULL, hash(h) % top)::bigint")
    for table, (rows, columns) in TABLES.items():
        made = ", ".join(f"{stored(name, values)} AS {name}" for name, values in columns.items())
        database.execute(f"CREATE TABLE {table} AS SELECT {made} FROM range({rows}) AS numbers(n)")
        database.table(table).write_parquet(str(folder / f"{table}.parquet"))
    return lambda table, kept=None: (
        read(folder / f"{table}.parquet").filter(kept)
        if kept
        else read(folder / f"{table}.parquet")
    )


@pytest.fixture
def check(database):
    def compare(dataset, statement, order=list):
        expected, found = database.sql(statement).fetchall(), dataset.collect(**HERE).rows()
        assert any(map(any, expected)), "the tables prove nothing"
        about = [tuple(map(_about, row)) for row in order(expected)]
        assert about == order(found)

    return compare


def _about(value):
    return pytest.approx(value, nan_ok=True) if isinstance(value, float) else value


def unordered(rows):
    return sorted(rows, key=repr)


@pytest.mark.parametrize("question", retail_questions.STATEMENTS)
def test_retail_queries_equal_duckdb(t, check, question):
    check(question(t), retail_questions.STATEMENTS[question])


@pytest.mark.parametrize(("keys", "results"), GROUPS)
def test_group_by_queries_equal_duckdb(t, check, keys, results):
    listed = ", ".join([*keys.split(), *results.values()])
    check(
        t("g").group_by(keys.split()).agg(**results),
        f"SELECT {listed} FROM g GROUP BY ALL",
        unordered,
    )


def test_top_two_per_group_query_equals_duckdb(t, check):
    best = "row_number() over (partition by id6 order by v3 desc) < 3"
    found = t("g", "v3 is not null").filter(best).select("id6", "v3")
    check(found, f"SELECT id6, v3 FROM g WHERE v3 IS NOT NULL QUALIFY {best}", unordered)


@pytest.mark.parametrize(("table", "key", "how"), JOINS)
def test_join_queries_equal_duckdb(t, check, table, key, how):
    statement = f"SELECT x.*, r.* EXCLUDE ({key}) FROM x {how} JOIN {table} r ON x.{key} = r.{key}"
    check(t("x").join(t(table), key, how, suffix="_r"), statement, unordered)


@pytest.mark.parametrize(("keys", "offset"), PAGES)
def test_paginated_group_by_queries_equal_duckdb(t, check, keys, offset):
    page = t("hits").group_by(**keys).agg(n="count(*)").sort("n desc").limit(10, offset)
    groups = f"SELECT {', '.join(map(str, keys.values()))}, count(*) n FROM hits GROUP BY ALL"
    check(page, f"FROM ({groups}) g ORDER BY n DESC, g LIMIT 10 OFFSET {offset}")
