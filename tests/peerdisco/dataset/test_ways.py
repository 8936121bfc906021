"""The choice among the ways to run a query, which needs no cluster, and what `explain` says."""

from types import SimpleNamespace

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import from_items, read
from peerdisco.client.resolve import NO_CLUSTER, LazyCluster
from peerdisco.dataset.execution import ways
from peerdisco.dataset.execution.facts import QueryFacts, Room
from peerdisco.dataset.execution.ways import (
    EXTRA_SLOT,
    IN_PROCESS,
    SINGLE_TASK,
    SMALL_APPEND,
    STAGES,
    STATEMENT,
    WHOLE_FILES,
)
from peerdisco.spec.table_changes import APPEND

pytestmark = pytest.mark.quick

APPENDS = {"output": "tag://t", "output_change": SimpleNamespace(mode=APPEND)}


@pytest.fixture(autouse=True)
def _without_shortcuts():
    """Replaces the folder's fixture, so that the planner has all its ways."""


@pytest.fixture
def numbers(tmp_path):
    table = pa.table({"n": range(5000), "k": [0, 1] * 2500})
    parquet.write_table(table, tmp_path / "numbers.parquet")
    return read(tmp_path / "numbers.parquet")


def choose(dataset, *, room=None, output=(), failed=(), lacks_cluster=False, **options):
    cluster = LazyCluster(NO_CLUSTER)
    facts = QueryFacts(dataset._table, None, cluster, options, None, dict(output), False)
    vars(facts).update(room=room or Room(3, 4), lacks_cluster=lacks_cluster)
    return ways.choose(facts, dict.fromkeys(failed, "it has failed"))


def test_each_failure_leads_to_the_next_plan(numbers):
    tried = []
    while WHOLE_FILES not in tried:
        tried.append(choose(numbers.agg(n="sum(n)"), failed=tried).way)
    assert tried == [STATEMENT, SINGLE_TASK, STAGES, WHOLE_FILES]


@pytest.mark.parametrize(
    ("given", "way", "reason"),
    [
        ({"timeout": 60}, SINGLE_TASK, "it has a timeout"),
        ({"room": Room(has_timeout=True)}, SINGLE_TASK, "it has a timeout"),
        ({"room": Room(is_linux=False)}, SINGLE_TASK, "does not run Linux"),
        ({"room": Room(skips_inputs=True)}, STAGES, "the cluster sets max_failed_inputs"),
        ({"cache": True}, STAGES, "the option cache"),
        ({"max_bad_records": 0.5}, STAGES, "the option max_bad_records"),
    ],
)
def test_options_and_defaults_rule_out_plans_with_a_reason(numbers, given, way, reason):
    choice = choose(numbers.agg(n="sum(n)"), **given)
    assert choice.way is way
    assert reason in choice.obstacles[STATEMENT]


def test_each_way_has_its_own_limit(numbers, monkeypatch):
    def describe():
        choice = choose(numbers.filter("n > 1"), output=APPENDS)
        return choice.way, choice.allows(EXTRA_SLOT)

    assert describe() == (SMALL_APPEND, True)
    monkeypatch.setattr(SMALL_APPEND, "column_bytes_max", 1000)
    assert describe() == (STAGES, True)
    monkeypatch.setattr(EXTRA_SLOT, "column_bytes_max", 1000)
    assert describe() == (STAGES, False)


def test_many_distinct_counts_of_a_small_table_stay_a_small_query(numbers):
    counts = numbers.agg(**{f"x{k}": f"count(distinct n % {k + 1})" for k in range(201)})
    choice = choose(counts, lacks_cluster=True)
    assert (choice.way, choice.allows(IN_PROCESS)) == (SINGLE_TASK, True)
    assert list(counts.collect(runner="inline").rows()) == [tuple(range(1, 202))]


def test_a_limit_after_an_aggregate_does_not_make_a_query_small(numbers, monkeypatch):
    monkeypatch.setattr(EXTRA_SLOT, "column_bytes_max", 1000)
    assert not choose(numbers.group_by("n").count().limit(3)).allows(EXTRA_SLOT)
    assert choose(numbers.limit(3)).allows(EXTRA_SLOT)


@pytest.mark.parametrize(
    "multiply",
    [
        lambda rows: rows.with_columns(x="range(n)").unnest("x"),
        lambda rows: rows.select(x="unnest(range(n))"),
        lambda rows: rows.select(x="unnest(generate_series(1, n))"),
        lambda rows: rows.with_columns(x="repeat('a ', n)").select(x="unnest(split(x, ' '))"),
        lambda rows: rows.join(rows.select(m="n"), how="cross"),
        lambda rows: rows.join(rows.select("k", m="n"), "k"),
    ],
)
def test_all_ways_agree_that_a_query_may_multiply_its_rows(numbers, multiply):
    query = multiply(numbers).agg(n="count(*)")
    choice = choose(query, lacks_cluster=True)
    assert choice.way is STAGES
    for way in (SINGLE_TASK, IN_PROCESS, EXTRA_SLOT):
        assert choice.obstacles[way].endswith("may multiply its rows")
    text = query.explain(runner="inline", single_task=True)
    assert "one task runs all steps" not in text
    assert "not a single task, because the step" in text


@pytest.mark.parametrize(
    "unnest",
    [
        lambda rows: rows.unnest("tags"),
        lambda rows: rows.select(tag="unnest(tags)"),
        lambda rows: rows.select(word="unnest(split(text, ' '))"),
    ],
)
def test_lists_of_the_input_do_not_multiply_it(unnest):
    query = unnest(from_items(pa.table({"tags": [["a", "b"]], "text": ["to be"]})))
    choice = choose(query, lacks_cluster=True)
    assert (choice.way, choice.allows(IN_PROCESS)) == (SINGLE_TASK, True)
    assert query.count(runner="inline", single_task=True) == 2
