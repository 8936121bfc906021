"""Queries with many columns or aggregates return DuckDB's rows, with work that stays linear."""

from datetime import date
from decimal import Decimal

import pytest

duckdb = pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import query, read, sql  # noqa: E402 - after the skips
from peerdisco.dataset.plan.rules.wide_aggregates import DISTINCT_COUNTS_MIN  # noqa: E402
from peerdisco.dataset.sql.engine import REWRITTEN_DISTINCTS_MAX, Engine  # noqa: E402
from peerdisco.dataset.sql.expressions import CACHED_MAX  # noqa: E402
from tests.differential.two_plans import OPTIONS, by_stages, collect  # noqa: E402

pytestmark = pytest.mark.usefixtures("one_engine")

VALUES = (
    [1, None, 2, -(2**63)],
    [0.0, -0.0, float("nan"), None, 1.5],
    ["", "a", None, "a\0"],
    [Decimal("1.50"), None],
    [date(2020, 1, 1), date(2020, 1, 2), None],
    [True, False],
)
COLUMNS = [f"c{n}" for n in range(DISTINCT_COUNTS_MIN)]
COUNTS = {f"n{name}": f"count(distinct {name})" for name in COLUMNS}
FILTERS = ("count(*)", "sum(id)", "avg(id)", "min(c2)", "count(distinct c0)", "sum(2)", "count(c1)")
RESULTS = {
    "counts": COUNTS,
    "ratios": {name: f"{call} / (count(*) + count(c0) + 1)" for name, call in COUNTS.items()},
    "others": {"big": "sum(c0) // 100", **COUNTS, "mixed": "count(distinct c1) + max(id)"},
    "aliases": {"n": "count(*)", **COUNTS, "twice": "2 * nc1", "share": "count(distinct c1) + n"},
    "sum of aliases": {**COUNTS, "total": "sum(id) + nc1"},
    "conditions": {name: f"{call} filter (id % 3 = 1)" for name, call in COUNTS.items()},
    "lists": {**COUNTS, "lists": "count(distinct [c0])"},
    "filters": {
        f"f{n}": f"{FILTERS[n % 7]} filter (c0 < {n % 4})" for n in range(DISTINCT_COUNTS_MIN)
    },
}


@pytest.fixture(scope="module", autouse=True)
def _without_shortcuts():
    """Replace the fixture that turns statements off."""


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    columns = {"id": range(60), "team": [(None, "a", "b", "c")[row % 7 % 4] for row in range(60)]}
    for n, name in enumerate(COLUMNS):
        values = VALUES[n % len(VALUES)]
        columns[name] = [values[row // (n // 2 + 1) % len(values)] for row in range(60)]
    path = tmp_path_factory.mktemp("wide") / "survey.parquet"
    parquet.write_table(pa.table(columns), path, row_group_size=16)
    return path


@pytest.fixture
def statements(monkeypatch):
    """The statements that DuckDB has run."""
    texts = []
    run = Engine.run

    def recording(engine, statement, *whole):
        texts.append(statement.text)
        return run(engine, statement, *whole)

    monkeypatch.setattr(Engine, "run", recording)
    return texts


@pytest.mark.ci("others-team-true", "filters-team-true", "ratios--id < 0")
@pytest.mark.parametrize(("key", "condition"), [("team", "true"), ("", "true"), ("", "id < 0")])
@pytest.mark.parametrize("name", RESULTS)
def test_many_aggregates_return_the_rows_of_duckdb(path, name, key, condition, statements):
    keys = key.split()
    dataset = read(path).filter(condition).group_by(*keys).agg(**RESULTS[name])
    terms = ", ".join([*keys, *(f"{call} AS {alias}" for alias, call in RESULTS[name].items())])
    with duckdb.connect() as judge:
        judge.execute("SET disabled_optimizers = 'distinct_aggregate_rewrite'")
        text = f"SELECT {terms} FROM '{path}' WHERE {condition} GROUP BY ({key})"
        expected = judge.sql(text).fetchall()
    for result in (collect(dataset), by_stages(dataset)):
        assert result.schema == dataset.schema
        rows = [tuple(row.values()) for row in result.to_pylist()]
        assert sorted(rows, key=repr) == sorted(expected, key=repr)
    slow_calls = max(text.count("(DISTINCT ") + text.count(" FILTER (") for text in statements)
    assert (slow_calls < DISTINCT_COUNTS_MIN / 2) == (name not in ("sum of aliases", "lists"))


def test_a_plan_of_many_distinct_counts_hides_parameters(path):
    counts = {
        name: sql(f"{call} filter (team = $team)", team="secret") for name, call in COUNTS.items()
    }
    plan = str(read(path).agg(**counts).explain(**OPTIONS))
    assert "each counted value" in plan
    assert "secret" not in plan


@pytest.mark.ci
@pytest.mark.parametrize("count", [REWRITTEN_DISTINCTS_MAX, REWRITTEN_DISTINCTS_MAX + 1])
def test_duckdb_joins_only_a_few_distinct_counts(path, count, monkeypatch):
    enabled = []
    enable = Engine._enable_optimizers
    monkeypatch.setattr(
        Engine, "_enable_optimizers", lambda *both: (enabled.append(both[1]), enable(*both))
    )
    collect(read(path).group_by("team").agg(**dict(list(COUNTS.items())[:count])))
    assert ("distinct_aggregate_rewrite" in enabled[-1]) == (count <= REWRITTEN_DISTINCTS_MAX)


def test_planning_parses_each_of_many_aggregates_only_a_few_times(path, monkeypatch):
    calls = []
    rows = Engine.rows
    monkeypatch.setattr(Engine, "rows", lambda *given: (calls.append(given), rows(*given))[1])
    count = CACHED_MAX + 1
    terms = ", ".join(f"sum(id + {n}) AS s{n}" for n in range(count))
    assert collect(query(f"select {terms} from t", t=read(path)))["s1"].to_pylist() == [1830]
    assert len(calls) == len(set(calls))
