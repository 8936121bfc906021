"""`Lookup` returns the rows of `filter` for every layout, and reads few row groups."""

import datetime as dt
import io
import random
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import (
    DDFS,
    BadInput,
    BadJob,
    BadQuery,
    Cluster,
    Lookup,
    NotFound,
    TokenNeeded,
    connect,
    from_items,
    read,
    sql,
)
from peerdisco.dataset.lookup.row_groups import RowGroup, RowGroupIndex

pytestmark = pytest.mark.filterwarnings("ignore:.*typical lookup")

TAG = "tag://looked:up"
INLINE = {"runner": "inline"}
KEYS = {
    "string": (pa.string(), ["", "a", "a ", "A", "ab", "z", "é", "Ω", "\uffff", "😀", "z" * 5000]),
    "binary": (pa.binary(), [b"", b"\0", b"a", b"a\0", b"\x7f", b"\x80", b"\xff", b"\xff\xff"]),
    "int8": (pa.int8(), [-128, -1, 0, 1, 5, 126, 127]),
    "uint32": (pa.uint32(), [0, 1, 2**31 - 1, 2**31, 2**32 - 1]),
    "uint64": (pa.uint64(), [0, 7, 2**63 - 1, 2**63, 2**63 + 1, 2**64 - 1]),
    "date": (pa.date32(), [dt.date(year, 2, 3) for year in (1, 1969, 1970, 2026, 2027, 9999)]),
}


@pytest.fixture(autouse=True)
def cluster(nodes, monkeypatch):
    monkeypatch.setenv("PEERDISCO", nodes[0].address)
    return connect()


@pytest.fixture
def requests(monkeypatch):
    """The sizes of the byte ranges that the client has requested."""
    sizes, open_blob = [], Cluster.open_blob

    def counted(cluster, blob, *, start=0, stop=None):
        sizes.append(stop and stop - start)
        return open_blob(cluster, blob, start=start, stop=stop)

    monkeypatch.setattr(Cluster, "open_blob", counted)
    return sizes


def push(table, name="a.parquet", **options):
    file = io.BytesIO()
    parquet.write_table(table, file, **options)
    DDFS().push(TAG, [(io.BytesIO(file.getvalue()), name)])


def write(table, **options):
    from_items(table, tasks=1).write(TAG, **INLINE, **options)


def numbers(count, **constants):
    return pa.table({"k": range(count), **{name: [one] * count for name, one in constants.items()}})


def seeded(kind, values, seed, count=60):
    keys = random.Random(seed).choices([*values, None], k=count)
    return pa.table({"n": range(count), "k": pa.array(keys, kind)})


def assert_like_filter(values, key="k", seed=0, schema=None):
    lookup, table, chance = Lookup(TAG, key), read(TAG, schema=schema), random.Random(seed)

    def check(found, condition, **parameters):
        expected = table.filter(sql(condition, **parameters)).collect(**INLINE)
        assert list(found) == list(expected), (condition, parameters)

    for value in values:
        check(lookup.get(value), f"{key} = $a", a=value)
    check(lookup.range(), f"{key} is not null")
    for _ in range(2):
        a, b = sorted(chance.sample(values, 2))
        check(lookup.get_many([b, a, b]), f"{key} in ($a, $b)", a=a, b=b)
        check(lookup.range(a, b), f"{key} >= $a and {key} < $b", a=a, b=b)
    check(lookup.range(a), f"{key} >= $a", a=a)
    check(lookup.range(stop=b), f"{key} < $b", b=b)


@pytest.mark.ci("string-sorted", "uint64-sorted")
@pytest.mark.parametrize("layout", ["sorted", "descending", "unsorted", "no statistics"])
@pytest.mark.parametrize("name", KEYS)
def test_the_rows_are_those_of_filter(name, layout):
    kind, values = KEYS[name]
    table = seeded(kind, values[:2] + values[3:], seed=len(name + layout))
    if layout in ("sorted", "descending"):
        table = table.sort_by([("k", layout.replace("sorted", "ascending"))])
    push(table, row_group_size=4, write_statistics=layout != "no statistics")
    assert_like_filter(values)


@pytest.mark.parametrize("writer", ["duckdb", "polars"])
def test_truncated_statistics_lose_no_rows(writer, tmp_path):
    library = pytest.importorskip(writer)
    values = [f"{first}{'é' * 300}{last}" for first in ("", "a", "bb") for last in "xyz"]
    for number in range(0, 9, 3):
        table, path = pa.table({"k": values[number : number + 3]}), tmp_path / f"{number}.parquet"
        library.from_arrow(table).write_parquet(str(path))
        statistics = parquet.read_metadata(path).row_group(0).column(0).statistics
        assert writer != "duckdb" or statistics.max_raw != values[number + 2].encode()
        DDFS().push(TAG, [path])
    assert_like_filter(values)


@pytest.mark.ci("k")
@pytest.mark.parametrize("partition_by", ["k", "day"])
def test_partition_columns_are_keys_and_values(partition_by):
    values = ["007", "7", "a/b", "é", "null"]
    table = seeded(pa.string(), values, seed=1, count=30)
    days = [dt.date(2026, 1, 1 + n % 3) for n in range(30)]
    write(table.append_column("day", pa.array(days)), partition_by=partition_by, row_group_rows=4)
    assert_like_filter(values)
    assert_like_filter(days[:3], key="day")
    only = Lookup(TAG, "k", columns=["K"]).get("7")
    assert only == [{"k": "7"}] * table["k"].to_pylist().count("7")


@pytest.mark.ci
def test_files_may_differ_in_columns_types_and_letter_case():
    push(pa.table({"k": pa.array([1, 2], pa.int8()), "a": [1, 2]}), "1.parquet")
    push(pa.table({"b": ["x", "y"], "K": [2, 2**40], "a": [0.5, None]}), "2.parquet")
    push(pa.table({"a": [9]}), "3.parquet")
    push(pa.table({"k": pa.nulls(1), "b": pa.array(["z"]).dictionary_encode()}), "4.parquet")
    push(pa.table({"s": [{"k": 7}], "k": pa.array([1], pa.uint32())}), "5.parquet")
    assert_like_filter([1, 2, 7, 2**40], schema={"k": int})
    assert_like_filter(["x", "y", "z"], key="B", schema={"b": str})


def test_appends_and_upserts_may_widen_the_table():
    write(seeded(pa.int32(), [1, 2, 3], seed=2), mode="append", row_group_rows=7)
    wider = pa.table({"n": [100, 101], "k": [2, 2**40], "new": ["a", "b"]})
    write(wider, mode="append", evolve_schema=True)
    write(pa.table({"n": [3], "k": [9], "new": ["c"]}), mode="upsert", key="n", row_group_rows=5)
    assert_like_filter([1, 2, 9, 2**40])
    assert max(group_sizes()) == 5


def test_statistics_of_another_type_are_ignored():
    pytest.importorskip("pandas")
    values = [bytes([n]) * 16 for n in (1, 0xAB)]
    push(pa.table({"k": pa.array(values, pa.uuid())}), row_group_size=1)
    assert_like_filter(read(TAG).collect(**INLINE)["k"])


def test_a_pandas_range_index_is_a_column():
    pandas = pytest.importorskip("pandas")
    frame = pandas.DataFrame({"a": range(9)}, index=pandas.RangeIndex(10, 28, 2, name="k"))
    push(pa.Table.from_pandas(frame), row_group_size=2)
    assert_like_filter([10, 11, 20, 26])
    assert_like_filter([0, 5], key="a")


def test_spark_timestamps_may_lie_beyond_nanoseconds():
    times = [dt.datetime(2026, 1, 1), dt.datetime(9999, 12, 31)]  # noqa: DTZ001 - as Spark has them
    table = pa.table({"k": [1, 2], "t": times})
    push(table, use_deprecated_int96_timestamps=True, store_schema=False, row_group_size=1)
    assert [row["t"] for row in Lookup(TAG, "k").range()] == times


@pytest.mark.parametrize("kind", ["typed", "nulls", "no columns", "no files"])
def test_a_table_without_keys_has_no_rows_until_it_is_refreshed(kind):
    if kind == "no files":
        DDFS().put(TAG, [])
    else:
        write({"typed": numbers(1)[:0], "nulls": {"k": [None]}, "no columns": []}[kind])
    lookup = Lookup(TAG, "k")
    assert lookup.get(1) == lookup.get_many([]) == list(lookup.range(0, 5)) == []
    write(numbers(3))
    assert lookup.refresh()
    assert lookup.get(1) == [{"k": 1}]


@pytest.mark.ci
def test_mistakes_are_refused():
    day = dt.date(2026, 1, 1)
    push(pa.table({"key": pa.array([0, 1, 255], pa.uint8()), "x": [0.5] * 3, "day": [day] * 3}))
    lookup = Lookup("looked:up", "KEY", columns=["key"])
    for wrong in ("1", b"1", 1.0, True, None, day):
        with pytest.raises(TypeError, match="'key' have the type int; got"):
            lookup.get(wrong)
    with pytest.raises(TypeError, match="have the type date"):
        Lookup(TAG, "day").range(dt.datetime(2026, 1, 1, 12, tzinfo=dt.UTC))
    with pytest.raises(TypeError, match="use get"):
        lookup.get_many(b"\1")
    assert lookup.get_many([-1, 256, 2**70]) == list(lookup.range(256)) == []
    assert len(list(lookup.range(-5, 256))) == 3
    with pytest.raises(BadQuery, match="'x' is double, but keys must be"):
        Lookup(TAG, "x")
    with pytest.raises(BadQuery, match="no column 'kay'; did you mean key"):
        Lookup(TAG, "kay")
    with pytest.raises(NotFound):
        Lookup("tag://missing", "k")
    DDFS().push("text", [(io.BytesIO(b"k\n1\n2\n3\n4\n"), "a.csv")])
    with pytest.raises(BadInput, match="Parquet"):
        Lookup("text", "k")
    DDFS().put("outside", [["file:///a.parquet"]])
    with pytest.raises(BadInput, match="outside the cluster"):
        Lookup("outside", "k")


@pytest.mark.ci
def test_a_key_of_a_sorted_table_costs_one_small_request(requests, monkeypatch):
    write(numbers(5000, a="x"), row_group_rows=50)
    with warnings.catch_warnings(action="error"):
        lookup = Lookup(TAG, "k")
    requests.clear()
    assert lookup.get(2525) == [{"k": 2525, "a": "x"}]
    assert lookup.get(5000) == []
    assert len(requests) == 1
    assert requests[0] < 1000
    assert len(lookup.get_many([1, 2, 4999])) == 3
    assert len(requests) == 3
    assert next(lookup.range(50))["k"] == 50
    assert len(requests) == 4
    monkeypatch.setattr("peerdisco.dataset.lookup.api.FOOTER_BYTES_MAX", 100)
    without_footers = Lookup(TAG, "k")
    requests.clear()
    assert without_footers.get(2525) == [{"k": 2525, "a": "x"}]
    assert sum(requests) > 10_000


@pytest.mark.ci
def test_finding_a_row_group_takes_few_comparisons_even_after_an_append():
    comparisons = []

    class Counted(int):
        def __lt__(self, other):
            comparisons.append(other)
            return int(self) < int(other)

    groups = [RowGroup(1, n, 0, 1, Counted(2 * n), Counted(2 * n + 1)) for n in range(4096)]
    appended = RowGroup(0, 0, 0, 1, Counted(0), Counted(9000))
    index = RowGroupIndex([appended, *groups])
    comparisons.clear()
    assert index.find([(8001, 8002)]) == [appended, groups[4000]]
    assert 0 < len(comparisons) < 40


@pytest.mark.ci
def test_a_slow_layout_warns_and_says_how_to_write_the_table():
    advice = r"\.sort\('k'\)\.write\('tag://looked:up', row_group_rows=4096\)"
    write(seeded(pa.int64(), range(1000), seed=3), row_group_rows=10)
    with pytest.warns(UserWarning, match=f"is not sorted by 'k'.*{advice}"):
        Lookup(TAG, "k")
    write(numbers(200_000))
    with pytest.warns(UserWarning, match=f"has large row groups.*{advice}"):
        Lookup(TAG, "k")
    write(pa.table({"k": [0] * 95 + [1] * 5}), row_group_rows=10)
    with warnings.catch_warnings(action="error"):
        Lookup(TAG, "k")


@pytest.mark.ci
def test_threads_see_whole_versions_while_the_table_is_replaced():
    write(numbers(100, round=0), row_group_rows=10)
    lookup = Lookup(TAG, "k")
    version, begun = lookup.version, lookup.range()
    write(numbers(100, round=1), row_group_rows=10)
    assert (lookup.version, lookup.get(5)) == (version, [{"k": 5, "round": 0}])

    def look(number):
        if number == 8:
            assert lookup.refresh()
        return tuple(row["round"] for row in lookup.get_many([number, 50, 99]))

    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(look, range(40))) == {(0, 0, 0), (1, 1, 1)}
    assert lookup.version > version
    assert not lookup.refresh()
    assert {row["round"] for row in begun} == {0}


def test_a_protected_tag_needs_its_read_token(monkeypatch):
    push(numbers(3))
    DDFS().put("outer", [[TAG]])
    DDFS().setattr(TAG, "ddfs:read-token", "secret")
    with pytest.raises(TokenNeeded):
        Lookup(TAG, "k")
    monkeypatch.setenv("DDFS_READ_TOKEN", "secret")
    assert Lookup(TAG, "k").get(1) == Lookup("outer", "k").get(1) == [{"k": 1}]


def group_sizes():
    footers = [parquet.read_metadata(io.BytesIO(file.read())) for file in DDFS().pull(TAG)]
    return [one.row_group(n).num_rows for one in footers for n in range(one.num_row_groups)]


@pytest.mark.ci
def test_row_group_rows_limits_row_groups(cluster):
    rows = from_items(numbers(25), tasks=1)
    rows.write(TAG, cache=True)
    assert group_sizes() == [25]
    rows.write(TAG, cache=True, row_group_rows=10)
    assert group_sizes() == [10, 10, 5]
    rows.write(TAG, cache=True, row_group_rows=2**70)
    assert group_sizes() == [25]


@pytest.mark.ci
def test_tiny_row_groups_are_spread_over_files_and_other_targets_are_refused(monkeypatch, tmp_path):
    monkeypatch.setattr("peerdisco.dataflow.writing.parquet.GROUPS_MAX", 4)
    write(numbers(19), row_group_rows=2)
    assert (len(DDFS().urls(TAG)), group_sizes()) == (3, [2] * 9 + [1])
    assert [row["k"] for row in Lookup(TAG, "k").range()] == list(range(19))
    rows = from_items(numbers(3))
    with pytest.raises(ValueError, match="1 or more"):
        rows.write(TAG, row_group_rows=0)
    for target in ((TAG, "csv"), (tmp_path / "a.parquet",)):
        with pytest.raises(BadJob, match="needs Parquet files in a tag or a folder"):
            rows.write(*target, row_group_rows=10)
