"""The benchmark's 22 queries of TPC-H, as datasets, give what DuckDB gives for their SQL."""

from importlib import import_module
from pathlib import Path

import pytest

pytest.importorskip("duckdb")
parquet = pytest.importorskip("pyarrow.parquet")

from tests.differential.two_plans import THREADS, granting  # noqa: E402 - after the skips

pytestmark = pytest.mark.slow

SCALE = 0.02
"""With half as much, query 17 finds nothing."""


@pytest.fixture(scope="module")
def check(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(Path(__file__).parents[4] / "benchmarks")
        names = "data", "queries", "systems.duckdb"
        data, queries, judge = (import_module(f"datasets_parts.{name}") for name in names)
    if not data.GENERATOR.exists():
        pytest.skip("needs tpchgen-cli")
    data.generate(folder := tmp_path_factory.mktemp("tpch"), SCALE)
    for path in folder.glob("*.parquet"):  # DuckDB gives each thread whole row groups.
        parquet.write_table(parquet.read_table(path), path, row_group_size=4096)

    def compare(number, written="QUERIES", **options):
        expected = answers[f"q{number}"]()
        assert any(expected)
        rows = getattr(queries, written)[f"q{number}"](queries.Database(folder, **options))
        about = [pytest.approx(x, rel=1e-13) if isinstance(x, float) else x for x in expected]
        assert about == data.cells(rows)

    with judge.session(folder) as answers:
        yield compare


@pytest.mark.parametrize("limit", [1 << 30, 2000], ids=["broadcast", "shuffled"])
@pytest.mark.parametrize("number", range(1, 23))
def test_a_query_equals_duckdb(check, monkeypatch, number, limit):
    monkeypatch.setattr("peerdisco.dataset.plan.stages.joins.BROADCAST_BYTES", limit)
    check(number, hints=False, runner="inline", partitions=3)


@pytest.mark.parametrize("threads", [1, THREADS])
@pytest.mark.parametrize("number", range(1, 23))
def test_a_query_as_one_statement_equals_duckdb(check, number, threads):
    with granting(threads) as seen:
        check(number, hints=False, runner="inline", single_task=True)
    assert set(seen.threads) == {threads}, seen.obstacle


@pytest.mark.parametrize("number", [5, 9])
def test_a_query_in_the_worst_order_equals_duckdb(check, number):
    check(number, "WORST_ORDER", runner="inline")


@pytest.mark.parametrize(("number", "hints"), [(3, True), (15, True), (17, False)])
def test_a_query_on_daemons_equals_duckdb(check, cluster, number, hints):
    check(number, hints=hints, peer=cluster)
