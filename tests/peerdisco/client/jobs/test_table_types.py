"""What a table means is the same after a job, or the job says why it cannot be."""

import bz2
import datetime as dt
import lzma
from compression import zstd
from decimal import Decimal

import pytest

from peerdisco import BadInput, Columns, Job
from peerdisco.dataflow.errors import BadRecord

pytestmark = pytest.mark.ci

pa = pytest.importorskip("pyarrow")
pd = pytest.importorskip("pandas")
np = pytest.importorskip("numpy")

LARGE = 2**60 + 1
DAY, NOON = dt.date(2026, 1, 1), dt.datetime.fromisoformat("2026-01-01T12:00")


def through_pandas(records, params):
    yield Columns(records.to_pandas())


def shuffled(*tables, reduce=through_pandas, **options):
    """The results of a job in which each table is yielded by a task, with the key column `a`."""

    def table(number, params):
        yield Columns(tables[int(number)], "a")

    inputs = [f"raw://{number}" for number in range(len(tables))]
    options = {"partitions": 3, "reduce": reduce} | options
    return Job("types").run(runner="inline", input=inputs, map=table, **options).result()


def of_values(*values, **options):
    job = Job("values").run(
        runner="inline", input=["raw://x"], map=lambda _, params: enumerate(values), **options
    )
    return job.result()


def ordered(values, categories=None):
    return pd.DataFrame({"a": pd.Categorical(values, categories, ordered=True)})


def test_a_frame_keeps_the_types_of_pandas(tmp_path):
    frame = pd.DataFrame(
        {
            "a": pd.array([LARGE, LARGE + 1, None], "Int64"),
            "whole": pd.array([1, 2, 3], "UInt8"),
            "truth": pd.array([True, None, False]),
            "name": pd.array(["x", None, "z"], "string"),
            "month": pd.period_range("2026-01", periods=3, freq="M"),
            "size": ordered(["S", "L", "S"], ["S", "M", "L"])["a"],
        }
    )
    results = shuffled(frame)
    results.save(tmp_path / "a.parquet")
    for found in (results.to_pandas(), pd.read_parquet(tmp_path / "a.parquet")):
        pd.testing.assert_frame_equal(frame, found.sort_values("whole", ignore_index=True))


@pytest.mark.quick
def test_bins_are_keys_and_keep_their_order(tmp_path):
    frame = pd.DataFrame({"a": pd.cut([50, 1, 7, 2], [0, 5, 10, 100])})
    results = shuffled(frame, partitions=None, sort=True)
    assert sorted(frame["a"]) == list(results.to_pandas()["a"])
    assert {*frame["a"]} == {key for key, _ in shuffled(frame)}
    results.save(tmp_path / "a.parquet")
    assert sorted(frame["a"]) == list(pd.read_parquet(tmp_path / "a.parquet")["a"])


@pytest.mark.parametrize(
    ("frames", "categories"),
    [
        ([ordered(["L"], ["S", "L"]), ordered(["M"], ["S", "M", "L"])], ["S", "M", "L"]),
        ([ordered(["c", "a"]), ordered(["b"])], ["a", "b", "c"]),
        ([ordered([], ["S", "L"]), pd.DataFrame({"a": [None]})], ["S", "L"]),
    ],
)
def test_categories_of_several_tables_get_one_order(frames, categories):
    column = shuffled(*frames).to_pandas()["a"]
    assert (categories, True) == (list(column.cat.categories), column.cat.ordered)
    assert sorted(value for one in frames for value in one["a"].dropna()) == sorted(column.dropna())


@pytest.mark.parametrize(
    ("tables", "reason"),
    [
        ([ordered(["S"], ["S", "L"]), ordered(["S"], ["L", "S"])], "are incompatible"),
        ([ordered(["S"], ["S", "L"]), pa.table({"a": ["S"]})], "in some tables only"),
        ([pa.table({"a": [Decimal("0.1")]}), pa.table({"a": [0.5]})], "decimals and floats"),
        ([pa.table({"a": ["x"]}), pa.table({"a": [b"x"]})], "bytes and text"),
    ],
)
def test_columns_without_a_common_type_are_refused(tables, reason):
    with pytest.raises(BadRecord, match=f"column 'a'.*{reason}"):
        shuffled(*tables, partitions=None)


@pytest.mark.quick
def test_parquet_refuses_an_order_that_it_would_lose(tmp_path):
    with pytest.raises(BadInput, match="would lose the order of the categories in the column 'a'"):
        shuffled(ordered([1], [2, 1])).save(tmp_path / "a.parquet")


def test_every_partition_has_the_type_that_holds_all_rows():
    def two_tables(line, params):
        yield Columns(pd.DataFrame({"a": [], "b": []}), "a")
        yield Columns(pa.table({"a": [1], "b": [None]}), "a")
        yield Columns(pa.table({"a": [1], "b": ["x"]}), "a")

    def types(records, params):
        yield "types", list(map(str, records.to_arrow().schema.types))

    job = Job("types").run(
        runner="inline", input=["raw://x"], map=two_tables, reduce=types, partitions=3
    )
    assert [("types", ["int64", "string"])] * 3 == list(job.result())


@pytest.mark.quick
def test_text_of_polars_passes_at_any_depth():
    pl = pytest.importorskip("polars")
    frame = pl.DataFrame(
        {"a": ["x", "y"], "size": ["L", "S"], "words": [["u"], []], "person": [{"name": "v"}] * 2},
        schema_overrides={"a": pl.Categorical, "size": pl.Enum(["S", "L"])},
    )
    for table in (frame, pa.table(frame)):
        found = pl.from_arrow(shuffled(table, reduce=None).to_arrow())
        assert frame.rows() == found.sort("a").rows()
        assert "L" == found["size"].max()
    with pytest.raises(ValueError, match="the column 'a' holds Python objects"):
        Columns(pl.DataFrame({"a": [object()]}))


@pytest.mark.quick
def test_an_index_is_kept_unless_it_numbers_the_rows():
    assert {"index": ["x"], "a": [1]} == Columns(pd.DataFrame({"a": [1]}, ["x"])).table.to_pydict()
    assert {"a": [1]} == Columns(pd.DataFrame({"a": [1]}, [7])).table.to_pydict()


def test_an_index_that_repeats_a_column_is_dropped():
    frame = pd.DataFrame({"a": ["x", "y"], "b": [[1], [2]]}, ["x", "y"])
    assert ["a", "b"] == Columns(frame).table.column_names


def test_a_reduce_has_no_groups_for_the_categories_of_other_partitions():
    def sums(records, params):
        found = records.to_pandas().groupby("a", observed=False).sum()
        yield Columns(found.rename_axis("size"))

    frame = ordered(["S", "M", "L", "S"], ["S", "M", "L", "XL"]).assign(n=[1, 2, 3, 4])
    found = shuffled(frame, reduce=sums, partitions=5).to_pandas().sort_values("size")
    assert {"size": ["S", "M", "L"], "n": [5, 2, 3]} == found.to_dict("list")


def test_a_join_keeps_the_order_of_its_keys():
    def sides(line, params):
        yield Columns(ordered(["S", "M", "L"], ["S", "M", "L"]), "a", "all")
        yield Columns(ordered(["M"], ["S", "M", "L"]).assign(n=1), "a", "some")

    def join(records, params):
        yield Columns(records.to_pandas("all").merge(records.to_pandas("some"), how="left"))

    job = Job("join").run(runner="inline", input=["raw://x"], map=sides, reduce=join, partitions=2)
    assert ["S", "M", "L"] == list(job.result().to_pandas()["a"].sort_values())


@pytest.mark.quick
def test_integers_with_nulls_become_floats_in_pandas_unless_precision_is_lost():
    table = pa.table({"a": [1, 2], "small": [3, None], "large": [LARGE, None]})
    found = shuffled(table, reduce=None).to_pandas().sort_values("a")
    assert [True, False] == [value > 1 for value in found["small"]]
    assert [LARGE, pd.NA] == found["large"].tolist()
    assert [True, False] == [value > 1 for value in of_values(3, None).to_pandas()["value"]]


def test_a_table_does_not_change_with_the_array_that_it_was_made_of():
    def counted(line, params):
        numbers = np.zeros(2, np.int64)
        for numbers[:] in (1, 2):
            yield Columns(pa.table({"a": [0], "b": pa.ListArray.from_arrays([0, 2], numbers)}))

    job = Job("steps").run(runner="inline", input=["raw://x"], map=counted)
    assert [(0, [1, 1]), (0, [2, 2])] == list(job.result())


@pytest.mark.quick
@pytest.mark.filterwarnings("ignore:.*in different orders")
@pytest.mark.parametrize("reduce", [None, lambda records, params: records])
def test_columns_are_matched_by_name(reduce):
    tables = pa.table({"a": [1], "x": [2], "y": [3]}), pa.table({"y": [6], "x": [5], "a": [4]})
    assert [(1, (2, 3)), (4, (5, 6))] == sorted(shuffled(*tables, reduce=reduce))


def test_results_with_columns_in_different_orders_warn_of_a_next_job():
    tables = pa.table({"a": [1], "x": [2], "y": [3]}), pa.table({"y": [6], "x": [5], "a": [4]})
    with pytest.warns(UserWarning, match="the columns x, y in different orders"):
        shuffled(*tables, reduce=None)


def test_to_arrow_selects_existing_columns_by_name():
    results = shuffled(pa.table({"a": [1], "x": [2]}))
    assert [{"x": 2, "a": 1}] == results.to_arrow(["x", "a"]).to_pylist()
    assert [{"x": 2}] == results.to_arrow(["x"]).to_pylist()


@pytest.mark.parametrize(
    "values", [(DAY, NOON), (NOON, NOON.replace(tzinfo=dt.UTC)), ([DAY], [3]), ("a", b"a")]
)
def test_values_that_arrow_would_convert_are_refused(values):
    with pytest.raises(BadInput, match=r"the column 'value'.* it has both"):
        of_values(*values).to_arrow()
    with pytest.raises(BadRecord, match="it has both"):
        of_values(*values, reduce=through_pandas, partitions=None)
    with pytest.raises(ValueError, match="the column 'a' has no type in Arrow: it has both"):
        Columns(pd.DataFrame({"a": pd.Series(values, dtype=object)}))


@pytest.mark.quick
def test_pairs_keep_large_integers_and_nanoseconds():
    assert [LARGE, pd.NA] == of_values(LARGE, None).to_pandas()["value"].tolist()
    assert [LARGE, 0.5] == of_values(LARGE, 0.5).to_pandas()["value"].tolist()
    for value in (pd.Timestamp(1), pd.Timedelta(1)):
        assert [value] == of_values(value).to_arrow()["value"].to_pylist()


@pytest.mark.parametrize(("ending", "library"), [("bz2", bz2), ("xz", lzma), ("zst", zstd)])
def test_a_saved_file_is_compressed_as_its_name_says(tmp_path, ending, library):
    of_values("a").save(tmp_path / f"o.csv.{ending}")
    with library.open(tmp_path / f"o.csv.{ending}", "rt") as file:
        assert "key,value\n0,a\n" == file.read()


@pytest.mark.quick
def test_other_compressions_are_refused(tmp_path):
    with pytest.raises(BadInput, match=r"\.lz4 is not supported"):
        of_values("a").save(tmp_path / "o.csv.lz4", "csv")
