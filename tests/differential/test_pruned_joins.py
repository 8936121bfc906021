"""Pruned joins, filters on shared queries and partial variances agree with DuckDB, on and off."""

import math
from contextlib import nullcontext
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import strategies as st

from tests.differential.examples import MINUTES, differential

duckdb = pytest.importorskip("duckdb")
parquet = pytest.importorskip("pyarrow.parquet")

import pyarrow as pa  # noqa: E402 - after the skips

from peerdisco import from_items, query, read  # noqa: E402
from peerdisco.dataset.plan.rules import optimizer  # noqa: E402
from tests.differential.shortcuts import eager_shortcuts, without_pruning, without_single_task  # noqa: E402

FACTS = [
    "facts",
    "(select k as day, day as k, n from facts)",
    "(from facts union all select day + 1, k, n from facts)",
    "(select day, k, count(*) as n from facts group by all)",
    "(select day, k, rank() over (partition by k order by n) as n from facts)",
    "(select a.day, b.k, a.n from facts a {how} join (from facts where n % 3 = 0) b on a.n = b.n)",
    "(select b.day, a.k, a.n from facts a {how} join (from facts where n < 9) b on a.day = b.day)",
    "(from facts a where not exists (from facts b where b.day = a.k and b.n > 40))",
    """(with t as (select day, k as j, sum(n) as n from facts group by all)
    select day, j as k, n from t where day < 2 and j > 0 union all from t where day = 4)""",
]
JOINS = ["inner", "inner", "semi", "left", "right", "full", "anti"]


@pytest.fixture(scope="module")
def tables(database, tmp_path_factory):
    folder = tmp_path_factory.mktemp("pruned")
    random = Random(1)
    facts = {
        "day": random.choices([None, *range(6)], k=60),
        "k": [None if n % 13 == 0 else n // 8 for n in range(60)],
        "n": range(60),
    }
    days = {"id": [None, *range(8), 3], "tag": random.choices(range(4), k=10)}
    parquet.write_to_dataset(pa.table(facts), folder / "facts", ["day"], max_rows_per_group=3)
    parquet.write_table(pa.table(days), folder / "days.parquet")
    database.register("facts", pa.table(facts))
    database.register("days", pa.table(days))
    rows = read(folder / "facts").select("day", "k", "n")
    return {"facts": rows, "days": read(folder / "days.parquet")}


@differential(12, seed=st.integers(0, 1 << 32 if MINUTES else 11))
def test_a_join_is_right_with_and_without_pruning(database, tables, seed):
    random = Random(seed)
    text = f"from {random.choice(FACTS).format(how=random.choice(['inner', 'left', 'right']))} f"
    for name in "ab"[: random.randint(1, 2)]:
        days = f"(select id as {name} from days where tag = {random.randrange(5)})"
        text += f" {random.choice(JOINS)} join {days} on f.{random.choice(['day', 'k'])} = {name}"
    text += random.choice(["", " select count(*), sum(n)::bigint"])
    expected = sorted(database.sql(text).fetchall(), key=repr)
    in_stages = without_single_task()
    for setting in (without_pruning(), in_stages, nullcontext()):
        with eager_shortcuts(), setting:
            rows = query(text, **tables).collect(runner="inline", single_task=True)
        assert sorted(rows.rows(), key=repr) == expected, text


GROUPS = {
    "offset": [1e9 + n / 7 for n in range(40)],
    "outlier": [1e12, *range(30)],
    "equal": [0.1] * 11,
    "huge": [1e308] * 3,
    "one": [None, 5.0, None],
    "two": [1.0, 2.0],
    "nulls": [None, None],
    "nan": [1.0, math.nan, 2.0],
    "infinite": [math.inf, math.inf],
    "one infinite": [math.inf],
    None: [3.0, 4.0, 8.0],
}
RESULTS = [f"{name}(x)" for name in ("stddev", "stddev_pop", "variance", "var_pop")]
RESULTS += ["var_samp(n) filter (n % 2 = 0)", "stddev_samp(n::decimal(9, 2)) / avg(n)"]


def approximately(value):
    is_float = isinstance(value, float)
    return pytest.approx(value, rel=1e-7, abs=0, nan_ok=True) if is_float else value


@pytest.mark.parametrize("is_partial", [False, True])
@pytest.mark.parametrize(
    "tail", [", g from t group by g", " from t where g = 'offset'", " from t where n < 0"]
)
def test_variances_equal_those_of_one_pass(database, is_partial, tail):
    pairs = [{"g": group, "x": value} for group, values in GROUPS.items() for value in values]
    Random(1).shuffle(pairs)
    table = pa.Table.from_pylist([pair | {"n": n} for n, pair in enumerate(pairs)])
    database.register("t", table)
    text = f"select {', '.join(RESULTS)}{tail}"
    dataset = query(text, t=from_items(table, tasks=7))
    used = [
        rule
        for rule in optimizer.RULES
        if is_partial or rule is not optimizer.add_partial_aggregation
    ]
    with patch.object(optimizer, "RULES", used):
        assert ("within each task" in dataset.explain()) == is_partial
        rows = dataset.collect(runner="inline").rows()
    found, expected = (
        sorted(some, key=lambda row: str(row[-1])) for some in (rows, database.sql(text).fetchall())
    )
    assert found == [tuple(map(approximately, row)) for row in expected]
