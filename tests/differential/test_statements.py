"""A query returns the same rows by stages, and as one statement with one or with eight threads."""

from datetime import UTC, date, datetime
from decimal import Decimal
from unittest.mock import patch

import pytest

pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import BadQuery, Job, from_items, read  # noqa: E402 - after the skips
from peerdisco.dataset.query.api import query  # noqa: E402
from tests.differential.chains import Chain, schema_of  # noqa: E402
from tests.differential.sql_generator import Generator, make_tables  # noqa: E402
from tests.differential.sql_judge import assert_same_table, read_topics  # noqa: E402
from tests.differential.statement_tables import write_tables  # noqa: E402
from tests.differential.two_plans import (  # noqa: E402
    OPTIONS,
    THREADS,
    assert_identical,
    by_stages,
    collect,
    compare_plans,
    granting,
    noted,
)

CORNERS = read_topics("sql_corners.sql")
TOPICS_FOR_STAGES = ("random values", "pivots", "the order of lists and sorted subqueries")
CASES = read_topics("statement_cases.sql")
REPEATS = 3
"""How often a large case runs with threads, because a race may have no effect in one run."""

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*each action that computes it draws anew"),
    pytest.mark.usefixtures("one_engine"),
]


@pytest.fixture(scope="module", autouse=True)
def _without_shortcuts():
    """Replace the fixture that turns statements off."""


@pytest.fixture(scope="module")
def large(tmp_path_factory):
    return write_tables(tmp_path_factory.mktemp("large"))


def stored(table, path, row_group_size=2):
    parquet.write_table(table, path, row_group_size=row_group_size)
    return read(path, format="parquet")


def small_tables(folder, seed):
    return {name: stored(table, folder / name) for name, table in make_tables(seed).items()}


def count_threads(text, tables, **options):
    """Compare the plans of a SQL query, and return its statement's threads, or 0 if it has none."""
    with noted(text):
        seen = compare_plans(query(text, **tables), is_ordered="-- ordered" in text, **options)
    return max(seen.threads, default=0)


@pytest.mark.quick
def test_a_join_runs_as_one_statement_with_eight_threads(tmp_path):
    text = "select t.s, avg(u.d) from t join u using (a) group by 1 order by 1 -- ordered"
    assert count_threads(text, small_tables(tmp_path, 1)) == THREADS


@pytest.mark.ci("order of a scan", "equal values that differ")
@pytest.mark.parametrize("topic", CASES)
def test_a_large_query_is_the_same_in_all_plans(large, topic):
    # Like the number of tasks, the plan may decide between 0.0 and -0.0. Threads may not.
    judge = assert_same_table if topic == "equal values that differ" else assert_identical
    for text in CASES[topic]:
        threads = count_threads(text, large, repeats=REPEATS, judge=judge)
        assert threads == (1 if text.endswith("-- one thread") else THREADS), text


@pytest.mark.ci("grouping")
@pytest.mark.parametrize("topic", CORNERS)
def test_a_difficult_query_is_the_same_in_all_plans(tmp_path, topic):
    tables = small_tables(tmp_path, 1)
    threads = [count_threads(text, tables, judge=assert_same_table) for text in CORNERS[topic]]
    assert THREADS in threads or topic in TOPICS_FOR_STAGES


@pytest.mark.parametrize("first_seed", range(0, 100, 25))
def test_generated_queries_are_the_same_in_all_plans(tmp_path, first_seed):
    tables = small_tables(tmp_path, first_seed)
    seeds = range(first_seed, first_seed + 25)
    threads = [count_threads(Generator(seed).statement(), tables) for seed in seeds]
    assert threads.count(THREADS) > len(seeds) / 2


class SqlChain(Chain):
    """Draws chains without Python functions, mostly of files that DuckDB can scan."""

    def source(self, columns=None, sizes=None, form=None):
        form = "table" if self._links and self._chance(0.3) else "parquet"
        return super().source(columns, sizes, form)

    def function(self, _link):
        return None

    def _moves(self):
        excluded = (self.function, self.map_groups, self.persist, self.split, self.unnest)
        return [move for move in super()._moves() if move not in excluded]

    def _stored(self, columns, rows, *, is_whole):
        return pa.Table.from_pylist(rows, schema_of(columns))


@pytest.mark.parametrize("first_seed", range(0, 100, 25))
def test_chains_of_methods_are_the_same_in_all_plans(database, tmp_path, first_seed):
    threads = []
    for seed in range(first_seed, first_seed + 25):
        (folder := tmp_path / str(seed)).mkdir()
        chain = SqlChain(seed, database, folder, OPTIONS, always_has_types=True)
        link = chain.grown(chain.source(), 1 + seed % 5)

        def judge(*tables, chain=chain, link=link, **_):
            assert tables[0].schema == tables[1].schema
            for table in tables:
                chain.check(link, table.to_pylist())

        with noted("\n".join([f"seed={seed}", *chain.program])):
            threads.append(max(compare_plans(link.dataset, judge=judge).threads, default=0))
    assert THREADS in threads


def test_methods_that_sql_lacks_are_the_same_in_all_plans(large):
    rows = large["big"].select("id", "k", "g")
    earlier = rows.filter("id % 7 = 0").select("k", "g", other="id")
    groups = rows.group_by("k", "g").agg(rows="count(*)")
    for dataset in (
        rows.join(earlier, "k", asof="g").group_by().agg(total="sum(hash(id, other) % 999)"),
        groups.distinct("k", keep="rows desc"),
        groups.limit(10, 3),
    ):
        assert compare_plans(dataset, repeats=REPEATS).threads == [THREADS]


@pytest.mark.ci
@pytest.mark.parametrize(
    "value", ["(a, s)", "{x: to_days(a)}", "[[to_days(a)]]", "map([1], [to_days(a)])", "to_days(a)"]
)
def test_a_value_from_an_earlier_step_has_the_same_text_in_all_plans(tmp_path, value):
    values = small_tables(tmp_path, 1)["t"].select(x=value).distinct()
    compare_plans(values.select(text="x::varchar"))


@pytest.mark.ci
def test_an_aggregate_of_intervals_has_the_same_parts_in_all_plans(tmp_path):
    rows = small_tables(tmp_path, 1)["t"]
    compare_plans(rows.group_by("b").agg(hours="hour(max(to_hours(a * 20)))"))


PARTITION_VALUES = {
    "text": pa.array(
        ["null", "NULL", "", " ", "%", "%41", "a/b", "a=b", "é", "a+b", "\\", "'", None]
    ),
    "digits": pa.array(["007", "7", "-0", None]),
    "integer": pa.array([-1, 0, 2**62, None]),
    "small": pa.array([0, 255, None], pa.uint8()),
    "boolean": pa.array([True, False, None]),
    "date": pa.array([date(2026, 1, 1), date(1, 1, 1), date(9999, 12, 31), None]),
    "timestamp": pa.array([1_767_233_045_000_006, -(10**12), None], pa.timestamp("us")),
    "zoned": pa.array(
        [datetime(2026, 3, 29, 1, tzinfo=UTC), None], pa.timestamp("us", "Europe/Oslo")
    ),
    "decimal": pa.array([Decimal("-0.50"), Decimal("100.00"), Decimal("0.00"), None]),
    "tiny decimal": pa.array([Decimal("1e-10"), Decimal("0e-10"), None]),
}


@pytest.mark.ci("text-peerdisco")
@pytest.mark.filterwarnings("ignore:.*Spark refuses")
@pytest.mark.parametrize("writer", ["peerdisco", "pyarrow"])
@pytest.mark.parametrize("kind", PARTITION_VALUES)
def test_a_partition_column_is_the_same_in_all_plans(tmp_path, kind, writer):
    values = PARTITION_VALUES[kind]
    table = pa.table({"id": range(len(values)), "p": values})
    folder = tmp_path / "table"
    if writer == "pyarrow":
        parquet.write_to_dataset(table, folder, ["p"], use_threads=False)
    else:
        from_items(table).write(folder.as_uri(), partition_by="p", runner="inline")
    for text in (
        "from t -- ordered",
        "select id from t where p is null or id = 0 -- ordered",
        "select id, p from t order by p desc, id limit 2 -- ordered",
        "select a.id, b.id from t a join (from t where id < 3) b using (p)",
        "select count(p), count(distinct p), count(*) from t",
    ):
        assert count_threads(text, {"t": read(folder)}) == THREADS, text


@pytest.mark.ci
def test_a_filter_may_exclude_all_files_of_a_table(large):
    nothing = "(from parts where p = 'other')"
    for text in (
        f"from {nothing}",
        f"select count(*), max(p), avg(id) from {nothing}",
        f"select count(*), count(p) from small left join {nothing} using (k)",
    ):
        assert count_threads(text, large) > 0


@pytest.mark.ci
def test_empty_files_and_row_groups_do_not_prevent_a_statement(tmp_path):
    rows = pa.table({"shop": ["north", "south"], "amount": [3, 5]})
    for name, lengths in {"a": [0], "b": [], "c": [0, 2, 0, 1], "d": [0], "e": [2]}.items():
        with parquet.ParquetWriter(tmp_path / f"{name}.parquet", rows.schema) as writer:
            for length in lengths:
                writer.write_table(rows.slice(0, length))
    totals = read(tmp_path).filter("amount > 2").group_by("shop").agg(total="sum(amount)")
    assert compare_plans(totals).threads
    assert collect(totals.sort("shop"))["total"].to_pylist() == [9, 10]


def test_files_may_differ_in_unused_columns_and_use_our_names(tmp_path):
    names = ["input0", "step3", "filename", "file_index", "rowid", "left side"]
    common = {name: [number, None, 7] for number, name in enumerate(names)}
    parquet.write_table(pa.table({"x": [[1], [], None], **common}), tmp_path / "0.parquet")
    parquet.write_table(pa.table(dict(reversed(common.items()))), tmp_path / "1.parquet")
    parquet.write_table(pa.table({**common, "y": list("abc")})[:0], tmp_path / "2.parquet")
    rows = read(tmp_path).select(*names)
    for dataset in (rows, rows.filter("input0 > 99"), rows.sort("rowid desc").limit(3)):
        assert compare_plans(dataset, is_ordered=True).threads == [THREADS]
    for name in ("file_row_number", "peerdisco_folder_0"):
        rows = stored(pa.table({name: [5, 3, 4]}), tmp_path / name)
        compare_plans(rows.sort(name).limit(2), is_ordered=True)


def test_small_tables_of_other_kinds_join_within_the_statement(large, tmp_path):
    table = pa.table({"k": [1, 2, None], "tags": [["a"], [], None], "place": [{"x": 0.5}] * 3})
    for other in (
        from_items(table),
        from_items(table.to_pylist(), schema=table.schema),
        from_items(table).persist(runner="inline"),
        stored(table, tmp_path / "nested"),
    ):
        joined = large["big"].select("id", "k").join(other, "k")
        assert compare_plans(joined.union(joined.filter("k = 1"))).threads == [THREADS]


def test_a_partitioned_write_stores_the_same_files_with_any_threads(large, tmp_path):
    totals = large["big"].group_by("g", "k", "n").agg(total="sum(d)").sort("n desc")
    files = {}
    for threads in (1, THREADS):
        folder = tmp_path / str(threads)
        with granting(threads) as seen:
            totals.write(folder.as_uri(), partition_by="g", **OPTIONS)
        assert seen.threads == [threads]
        files[threads] = by_stages(read(folder))
    assert_identical(files[THREADS], files[1], is_ordered=True)
    assert_identical(files[1].select(["g", "k", "n", "total"]), by_stages(totals), is_ordered=False)


@pytest.mark.parametrize(
    "text",
    [
        "select s::int from t",
        "select sum(a::tinyint + 127::tinyint) from t",
        "select error(s) from t",
    ],
)
def test_an_error_is_the_same_in_both_plans(tmp_path, text):
    dataset = query(text, **small_tables(tmp_path, 1))
    assert "as one statement" in dataset.explain(**OPTIONS)
    errors = []
    for run in (collect, by_stages):
        with pytest.raises(BadQuery) as caught:
            run(dataset)
        errors.append(str(caught.value).partition(" Error")[0])
    assert errors[0] == errors[1]


def test_a_small_query_in_the_own_process_is_one_statement(tmp_path, monkeypatch):
    monkeypatch.setattr("peerdisco.dataset.execution.facts.QueryFacts.lacks_cluster", True)
    monkeypatch.setattr("peerdisco.dataset.execution.planning.SINGLE_TASK_DEFAULT", True)
    text = "select t.s, sum(u.d) from t join u using (a) group by 1 order by 1"
    dataset = query(text, **small_tables(tmp_path, 1))
    with granting(1) as seen, patch.object(Job, "_submit_as", side_effect=AssertionError):
        rows = dataset.collect().to_arrow()
    assert seen.threads == [1]
    assert_identical(rows, by_stages(dataset), is_ordered=True)
