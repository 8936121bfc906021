"""`pivot`, `unpivot`, SUMMARIZE and samples in SQL, compared with DuckDB and pandas.

The SQL clauses also have lines in `sql_corners.sql`.
"""

import datetime as dt

import pytest

pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import BadQuery, PeerdiscoError, from_items, query, read, sql  # noqa: E402
from peerdisco.dataset.pivoting import COLUMNS_MAX  # noqa: E402
from tests.differential.sql_judge import assert_same_table, expected_table  # noqa: E402

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*each action that computes it draws anew"),
    pytest.mark.usefixtures("one_engine"),
]

INLINE = {"runner": "inline"}
SALES = pa.table(
    {
        "shop": [1, 1, 1, 2, 2, None, 3],
        "day": ["8/1/20", "8/1/20", 'it\'s "{0}"', "", "8/1/20", "", None],
        "size": [12, 4, 8, 4, 4, 8, None],
        "n": [1, 2, None, 4, 5, 6, 7],
    }
)


@pytest.fixture
def sales(database):
    database.register("sales", SALES)
    return from_items(SALES, tasks=2)


def rows(dataset):
    return sorted(dataset.collect(**INLINE).rows(), key=repr)


def assert_equals_duckdb(dataset, database, text):
    expected = expected_table(database, text)
    for options in ({"single_task": True}, {"single_task": False, "partitions": 3}):
        assert_same_table(dataset.collect(**INLINE, **options).to_arrow(), expected)


PIVOTS = {
    "on day using sum(n)": ("sum(n)", {}),
    "on day using count(*) as c, nullif(count(n), 1) as m, list(n order by n) as l group by shop": (
        {"c": "count(*)", "m": "nullif(count(n), 1)", "l": "list(n order by n)"},
        {"group_by": "shop"},
    ),
    "on day in ('x', null, '') using coalesce(max(n + 1), -1) group by size, shop": (
        sql("coalesce(max(n + $one), $none)", one=1, none=-1),
        {"group_by": ["size", "shop"], "categories": ["x", None, ""]},
    ),
    "on day in ('8/1/20' as first) using avg(n + size + shop)": (
        "avg(n + size + shop)",
        {"group_by": [], "categories": {"first": "8/1/20"}},
    ),
}


@pytest.mark.quick("on day using sum(n)")
@pytest.mark.parametrize("clauses", PIVOTS)
def test_a_pivot_equals_duckdb(database, sales, clauses):
    using, arguments = PIVOTS[clauses]
    options = {} if "categories" in arguments else INLINE
    wide = sales.pivot("day", using, **arguments, **options)
    assert_equals_duckdb(wide, database, f"pivot sales {clauses}")


@pytest.mark.ci
def test_pivot_and_unpivot_equal_pandas(sales):
    pd = pytest.importorskip("pandas")
    frame = SALES.to_pandas().dropna().astype({"size": int})
    wide = from_items(frame).pivot("size", "sum(n)", group_by="shop", **INLINE)
    expected = frame.pivot_table("n", "shop", "size", "sum").rename(columns=str).reset_index()
    actual = wide.sort("shop").to_pandas(**INLINE)
    pd.testing.assert_frame_equal(actual, expected, check_names=False, check_column_type=False)
    long = wide.unpivot(keep="shop", name="size").sort("size", "shop").to_pandas(**INLINE)
    melted = expected.melt("shop").sort_values(["size", "shop"], ignore_index=True)
    pd.testing.assert_frame_equal(long, melted)


@pytest.mark.quick
def test_an_unpivot_equals_duckdb(database, sales):
    text = "from {} unpivot include nulls (value for name in (n, size))"
    assert_equals_duckdb(sales.unpivot("n", "size"), database, text.format("sales"))
    narrow = sales.unpivot(["n", "size"], keep="day")
    assert_equals_duckdb(narrow, database, text.format("(select day, n, size from sales)"))


@pytest.mark.ci
def test_any_name_can_be_unpivoted():
    wide = from_items([{"8/1/20": 1, "value": 2.5, 'it\'s "x"': None, "name": 4}])
    expected = [("8/1/20", 1), ("name", 4), ("value", 2.5), ('it\'s "x"', None)]
    assert sorted(expected, key=repr) == rows(wide.unpivot(keep=[]))


@pytest.mark.ci
def test_the_result_of_a_function_can_be_reshaped(sales):
    unknown = sales.map(dict)
    assert rows(sales.unpivot("n", "size")) == rows(unknown.unpivot("n", "size"))
    wide = [each.pivot("size", "sum(n)", group_by="shop", **INLINE) for each in (sales, unknown)]
    assert ["shop", "4", "8", "12"] == wide[0].columns
    assert rows(wide[0]) == rows(wide[1])


@pytest.mark.ci
def test_sorted_rows_can_be_pivoted_unless_their_order_matters(sales):
    ordered = sales.sort("n").select("size", "n")
    assert [(11, 6, 1)] == rows(ordered.pivot("size", "sum(n)", **INLINE))
    with pytest.raises(BadQuery, match="give the aggregate its own order"):
        ordered.pivot("size", "first(n)", **INLINE)


@pytest.mark.ci
def test_a_listed_category_is_compared_by_value():
    table = from_items({"x": [1.0, 2.5], "t": [dt.datetime.fromisoformat("2026-01-02")] * 2})
    assert [(1, 0)] == rows(table.pivot("x", "count(t)", categories=[1, 2]))
    assert [(3.5,)] == rows(table.pivot("t", "sum(x)", categories=[dt.date(2026, 1, 2)]))


@pytest.mark.ci
def test_a_pivot_without_values_has_only_its_groups(sales):
    assert [] == rows(sales.filter("false").pivot("day", "sum(n)", group_by="shop", **INLINE))
    assert [(3,)] == rows(sales.filter("n = 7").pivot("day", "sum(n)", group_by="shop", **INLINE))
    with pytest.raises(BadQuery, match="no columns, because 'day' has no values"):
        sales.filter("false").pivot("day", "sum(n)", group_by=[], **INLINE)


@pytest.mark.ci
def test_a_value_that_appears_after_the_call_is_not_dropped(tmp_path):
    parquet.write_table(pa.table({"kind": ["a"], "n": [1]}), tmp_path / "1.parquet")
    wide = read(str(tmp_path / "*.parquet")).pivot("kind", "sum(n)", **INLINE)
    parquet.write_table(pa.table({"kind": ["b"], "n": [2]}), tmp_path / "2.parquet")
    with pytest.raises(PeerdiscoError, match=r"'kind' has changed .* The new value is b"):
        rows(wide)


MISTAKES = {
    "both 'a' and 'A'": lambda t: t.pivot("day", "sum(n)", categories=["a", "A"]),
    "both 'shop' and 'Shop'": lambda t: t.pivot("day", "sum(n)", categories=["Shop"]),
    "no value twice": lambda t: t.pivot("size", "sum(n)", categories=[1, 1.0]),
    "more than 2,000": lambda t: t.pivot("size", "sum(n)", categories=range(COLUMNS_MAX + 1)),
    "must be a list": lambda t: t.pivot("day", "sum(n)", categories="ab"),
    "needs an aggregate": lambda t: t.pivot("day", "n"),
    "no column 'dya'": lambda t: t.pivot("dya", "sum(n)"),
    "no argument 'index': use pivot": lambda t: t.pivot(index="shop", columns="day"),
    "no argument 'id_vars': use unpivot": lambda t: t.unpivot(id_vars="shop"),
    "'n' is int64, 'day' is string": lambda t: t.unpivot("n", "day"),
    "already a column 'day'": lambda t: t.unpivot("n", name="day"),
    "at least one column": lambda t: t.unpivot(),
    "would call .* for every row": lambda t: t.map(dict, rate="9/s").pivot(
        "n", "count(*)", group_by=[]
    ),
}


@pytest.mark.quick
@pytest.mark.parametrize("message", MISTAKES)
def test_a_mistake_is_refused_before_any_job(sales, message):
    with pytest.raises((BadQuery, TypeError), match=message):
        MISTAKES[message](sales)


@pytest.mark.ci
def test_too_many_values_are_refused():
    with pytest.raises(BadQuery, match="more than 2,000 columns"):
        from_items(range(3000)).pivot("value", "count(*)", **INLINE)
    values = ", ".join(map(str, range(50)))
    with pytest.raises(BadQuery, match="more than 2,000 columns"):
        query(f"pivot t on a in ({values}), b in ({values})", t={"a": [1], "b": [2]})


@pytest.mark.ci
def test_every_item_of_a_long_list_becomes_a_column(database, sales):
    text = f"pivot sales on n in ({', '.join(map(str, range(250)))}) using count(day) group by shop"
    assert_equals_duckdb(query(text, sales=sales), database, text)


@pytest.mark.ci
def test_the_clauses_apply_to_files_and_parameters(database, tmp_path):
    path = tmp_path / "a.csv"
    path.write_text("k,a,b\nx,1,2\ny,3,\n")
    for text in (
        f"unpivot read_csv('{path}') on a, b",
        f"pivot '{path}' on k in ('x', 'y') using sum(a)",
        f"from read_csv('{path}') tablesample 0%",
    ):
        assert_equals_duckdb(query(text), database, text)
    text = f"pivot '{path}' on k in ('x') using sum(a * $m) group by b"
    assert [(2, 5), (None, None)] == rows(query(text, m=5))
    with pytest.raises(BadQuery, match="write each as a literal"):
        query(f"pivot '{path}' on k in ($k) using sum(a)", k="x")


@pytest.mark.ci
def test_the_partition_columns_of_a_pattern_are_not_pivoted_by_accident(tmp_path):
    (tmp_path / "y=1/m=2").mkdir(parents=True)
    parquet.write_table(pa.table({"n": [3]}), tmp_path / "y=1/m=2/0.parquet")
    text = f"pivot '{tmp_path}/*/*/*.parquet' on y in (1) using sum(n)"
    assert [(2, 3)] == rows(query(f"{text} group by m"))
    with pytest.raises(BadQuery, match="select them in a subquery"):
        query(text)


@pytest.mark.ci
@pytest.mark.parametrize(
    "source",
    [
        """select range // 2 as "it's", nullif(range, 2)::varchar as s, [range] as l,
        date '2026-01-01' + (range // 2)::int as d from range(1, 10);""",
        "select 1 as a, 'x' as b where false",
        "select 9223372036854775807 as x, null as y",
    ],
)
def test_a_summary_equals_duckdb_except_for_its_estimated_quartiles(database, source):
    expected = database.sql(f"summarize {source}").to_arrow_table()
    for is_single in (True, False):
        actual = query(f"summarize {source}").to_arrow(**INLINE, single_task=is_single)
        assert actual.schema == expected.schema
        kept = [name for name in actual.schema.names if name not in ("q25", "q75", "std")]
        assert_same_table(actual.select(kept), expected.select(kept), is_ordered=True)


@pytest.mark.ci
def test_a_summary_does_not_name_a_column_after_a_parameter():
    assert "(1 + $n)" == query("summarize select 1 + $n", n=7).take(1, **INLINE)[0]["column_name"]


@pytest.mark.ci
def test_the_quartiles_of_a_summary_are_exact():
    (row,) = query("summarize t", t=from_items([1.0, 2.0, 3.0, 10.0])).collect(**INLINE)
    assert ["1.75", "2.5", "4.75"] == [row[name] for name in ("q25", "q50", "q75")]
    assert float(row["std"]) == pytest.approx(4.0824829)


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["items", "parquet", "csv"])
def test_a_sample_with_a_seed_equals_the_method(tmp_path, kind):
    table = from_items(pa.table({"n": range(1000)}), tasks=3)
    if kind != "items":
        table.write(str(tmp_path / f"t.{kind}"), **INLINE)
        table = read(str(tmp_path / f"t.{kind}")).filter("n >= 0")
    sample = query("from t using sample 30% (bernoulli, 7)", t=table)
    assert 200 < len(rows(sample)) < 400
    assert rows(table.sample(0.3, seed=7)) == rows(sample)


@pytest.mark.ci
def test_a_sample_is_taken_before_the_filter():
    table = from_items(range(2000))
    for size in ("10%", "200 rows"):
        text = f"select count(*) from t where value % 2 = 0 using sample {size}"
        assert 30 < rows(query(text, t=table))[0][0] < 170


@pytest.mark.ci
def test_the_choice_among_tied_rows_of_an_asof_join_ignores_the_select_list():
    text = "select {} from (select 5 as t) asof join p using (t)"
    prices = from_items({"t": [1, 1], "a": [1, 2], "b": [9, 8]})
    assert [(2, 8)] == rows(query(text.format("a, b"), p=prices))
    assert [(8,)] == rows(query(text.format("b"), p=prices))
