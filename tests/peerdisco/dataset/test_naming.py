"""The names of the jobs of queries that the user has not named."""

from types import SimpleNamespace

import pytest

from peerdisco.client.names import DefaultName, unique_job_name

naming = pytest.importorskip("peerdisco.dataset.execution.naming")

pytestmark = pytest.mark.quick


@pytest.fixture
def name_of(monkeypatch):
    monkeypatch.setattr(naming, "walk", iter)

    def name_of(*sources, **options):
        nodes = [SimpleNamespace(source=SimpleNamespace(name=name)) for name in sources]
        name = naming.choose_name(nodes, options)
        unique_job_name(name)  # It refuses an invalid name.
        return name

    return name_of


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("data/orders.csv.gz", "dataset-orders"),
        ("C:/my data/Q1 sales.xlsx", "dataset-Q1_sales"),
        ("s3://bucket/logs/**/*.json", "dataset-logs"),
        ("tag://covid:daily (version 3)", "dataset-covid_daily"),
        ("the new files for tag://sales", "dataset-sales"),
        ("file:///data/events/", "dataset-events"),
        ("bad-rows.csv", "dataset-bad_rows"),
        ("x" * 200, "dataset-" + "x" * 48),
        ("订单.csv", "dataset"),
        ("*.csv", "dataset"),
        ("items", "dataset"),
        ("3 inputs", "dataset"),
        ("the result of dataset@1:2:3", "dataset"),
        ("https://example.com/export/SECRET", "dataset"),
        ("HTTPS://example.com/export/SECRET", "dataset"),
        ("s3://key:SECRET", "dataset"),
        ("s3://key:SEC/RET@bucket/a.csv", "dataset"),
        ("tag://user:SECRET@host/a", "dataset"),
    ],
)
def test_a_query_is_named_after_a_source_that_cannot_hold_a_credential(name_of, source, expected):
    assert name_of(source) == expected


def test_a_name_lists_the_first_two_distinct_sources(name_of):
    assert name_of("a.csv", "items", "a.csv", "b.csv", "c.csv") == "dataset-a-b"
    assert name_of("a.csv", name=DefaultName("sql")) == "sql-a"


def test_given_names_and_the_names_of_cached_queries_do_not_change(name_of):
    assert name_of("a.csv", name="mine") == "mine"
    assert name_of("a.csv", cache="v3") == "dataset"


def test_a_run_names_its_queries(name_of, monkeypatch):
    monkeypatch.setattr(naming, "current_run", lambda: "nightly@1:2:3")
    assert name_of("a.csv") == "dataset-nightly"
