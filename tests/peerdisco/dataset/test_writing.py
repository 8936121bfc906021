"""Writes with partitions and modes, into folders of this machine."""

import datetime as dt
import os
import shutil
import warnings
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

import duckdb
import pyarrow as pa
from pyarrow import dataset, parquet

from peerdisco import BadInput, BadJob, BadQuery, from_items, read
from peerdisco.spec import table_changes

pytestmark = pytest.mark.filterwarnings("ignore:.*contains an empty string")

INLINE = {"runner": "inline"}
TEXTS = ["007", "7", "null", "NULL", "", None, "a/b", " a b ", "50%", "%41", "a=b", "Tromsø 東京"]
TEXTS += ["..", "a\nb", "a::b", "*?[x]#", "a+b", "a\\b"]
DAYS = [dt.date(2026, 1, day) for day in (1, 2, 3)]


def write(rows, folder, by="day", mode="replace", **options):
    rows = from_items(rows, tasks=2) if isinstance(rows, list | pa.Table) else rows
    return rows.write(folder.as_uri(), partition_by=by, mode=mode, **INLINE, **options)


def days(*pairs):
    return [{"day": DAYS[day], "n": n} for day, n in pairs]


def numbers(source):
    return sorted(row["n"] for row in read(source).collect(**INLINE))


def files(folder):
    return {one: one.read_bytes() for one in folder.rglob("*") if one.is_file()}


def seen_by_others(folder):
    return sorted(n for (n,) in duckdb.sql(f"SELECT n FROM '{folder}/**/*.parquet'").fetchall())


@pytest.mark.parametrize(
    "values",
    [
        pa.array([*TEXTS, "__HIVE_DEFAULT_PARTITION__"]),
        pa.array(["007", "008"]),
        pa.array([DAYS[0], dt.date(1, 1, 1), dt.date(9999, 12, 31), None]),
        pa.array([True, False, None]),
        pa.array([-1, 2**63 - 1, None]),
        pa.array([1, 2], pa.uint8()),
        pa.array([Decimal("1.5"), Decimal("-1e-9"), 0], pa.decimal128(20, 9)),
        pa.array([0, 1_700_000_000_123_456_789], pa.timestamp("ns")),
        pa.array([0, 1_700_000_000_123_456], pa.timestamp("us", "Europe/Oslo")),
    ],
    ids=lambda values: str(values.type),
)
def test_partition_columns_come_back_as_they_were_written(tmp_path, values):
    table = pa.table({"n": range(len(values)), "key": values, "last": ["x"] * len(values)})
    write(table, tmp_path / "a b%", "key")
    assert len(values) == len(list(tmp_path.rglob("*.parquet")))
    assert table == read((tmp_path / "a b%").as_uri()).collect(**INLINE).to_arrow().sort_by("n")


def test_other_programs_read_the_folders(tmp_path):
    polars = pytest.importorskip("polars")
    rows = [{"n": n, "day": DAYS[n % 2], "key": key} for n, key in enumerate(TEXTS)]
    write(rows[:9], tmp_path, ["day", "key"])
    write(rows[9:], tmp_path, ["day", "key"], "append")
    hive = dataset.partitioning(pa.schema({"day": "date32", "key": "string"}), flavor="hive")
    tables = {
        "DuckDB": duckdb.sql(f"FROM '{tmp_path}/**/*.parquet'").to_arrow_table(),
        "pyarrow": parquet.read_table(tmp_path, partitioning=hive),
        "polars": polars.scan_parquet(tmp_path).collect().to_arrow(),
        "peerdisco": read(tmp_path).collect(**INLINE).to_arrow(),
    }
    for name, table in tables.items():
        assert (name, rows) == (name, table.sort_by("n").to_pylist())


def test_append_replace_partitions_and_replace_keep_the_right_rows(tmp_path):
    steps = [
        ("append", days((0, 1), (1, 2)), [1, 2]),
        ("append", days((1, 2), (2, 3)), [1, 2, 2, 3]),
        ("replace_partitions", days((1, 4)), [1, 3, 4]),
        ("replace", days((2, 5)), [5]),
    ]
    for mode, rows, expected in steps:
        write(rows, tmp_path, mode=mode)
        assert expected == numbers(tmp_path) == seen_by_others(tmp_path)
    assert ["_SUCCESS", "_writes", "day=2026-01-03"] == sorted(os.listdir(tmp_path))


def test_a_plain_output_can_be_added_to_partitioned_and_made_plain_again(tmp_path):
    steps = [(None, "replace", [0]), (None, "append", [0, 1]), ("day", "replace", [2])]
    for n, (by, mode, expected) in enumerate([*steps, (None, "replace", [3])]):
        write(days((0, n)), tmp_path, by, mode)
        assert expected == numbers(tmp_path) == seen_by_others(tmp_path)
        assert by or expected == numbers(f"{tmp_path}/*.parquet")


def test_a_table_without_rows_keeps_its_columns_until_it_has_rows(tmp_path):
    none = from_items(days((0, 1))).filter("n < 0")
    write(none, tmp_path)
    assert "<Dataset: day date32[day], n int64>" == repr(read(tmp_path))
    write(days((0, 1)), tmp_path, mode="append")
    write(none, tmp_path, mode="replace_partitions")
    write(from_items([1]).flat_map(lambda _: []), tmp_path, mode="append")
    assert [1] == numbers(tmp_path)
    assert 1 == len(list(tmp_path.rglob("*.parquet")))


@pytest.mark.quick
def test_a_first_write_without_rows_or_types_fixes_no_columns(tmp_path):
    write(from_items([1]).flat_map(lambda _: []), tmp_path, mode="append")
    write(days((0, 1)), tmp_path, mode="append")
    assert days((0, 1)) == list(read(tmp_path).collect(**INLINE))


@pytest.mark.ci
def test_appended_rows_are_converted_to_the_schema_of_the_target(tmp_path):
    write([{"day": DAYS[0], "n": 0.5, "note": "a"}], tmp_path)
    write([{"note": None, "N": 2, "day": DAYS[1]}], tmp_path, mode="append")
    assert 1 == len({parquet.read_schema(one) for one in tmp_path.rglob("*.parquet")})
    assert [0.5, 2.0] == numbers(tmp_path)


@pytest.mark.ci
def test_types_that_parquet_changes_fit_as_written_and_as_read(tmp_path):
    times = {"s": pa.array([1], pa.timestamp("s")), "d": pa.array([0], pa.date64())}
    table = pa.table({"day": pa.array(["a"]).dictionary_encode(), "n": [1], "l": [[1]], **times})
    write(table, tmp_path)
    write(read(tmp_path), tmp_path, mode="append")
    write(table, tmp_path, mode="append")
    assert [1, 1, 1] == numbers(tmp_path)


@pytest.mark.ci
def test_parts_that_were_copied_into_a_folder_are_not_hidden_by_an_append(tmp_path):
    write(days((0, 1)), tmp_path / "t")
    shutil.copytree(tmp_path / "t/day=2026-01-01", tmp_path / "copy/day=2026-01-01")
    with pytest.raises(BadJob, match="which was copied there"):
        write(days((1, 2)), tmp_path / "copy", mode="append")
    assert [1] == seen_by_others(tmp_path / "copy") == numbers(tmp_path / "copy")


@pytest.mark.parametrize("is_learnt", [False, True])
@pytest.mark.parametrize(
    ("row", "by", "words"),
    [
        ({"day": DAYS[0], "n": 0.5}, "day", "'n' is double, but int64 in the target"),
        ({"day": "1.1.2026", "n": 1}, "day", "'day' is string, but date32"),
        ({"day": DAYS[0], "m": 1}, "day", "the target lacks 'm'"),
        ({"day": DAYS[0], "n": 1}, "n", "is partitioned by day: pass partition_by=\\['day'\\]"),
        ({"day": DAYS[0], "n": 1}, None, "is partitioned by day"),
    ],
)
def test_an_incompatible_append_changes_nothing(tmp_path, row, by, words, is_learnt):
    write(days((0, 1)), tmp_path)
    before, rows = files(tmp_path), from_items([row])
    with pytest.raises((BadQuery, BadJob), match=words):
        write(rows.map(dict) if is_learnt else rows, tmp_path, by, "append")
    assert before == files(tmp_path)


def test_a_write_is_refused_if_the_target_has_got_other_columns_meanwhile(tmp_path):
    other = tmp_path / "other"
    write([{"day": DAYS[0], "n": 0.5}], other)

    def swap(row):
        (tmp_path / "t").rename(tmp_path / "old")
        other.rename(tmp_path / "t")
        return row

    write(days((0, 1)), tmp_path / "t")
    with pytest.raises(Exception, match="has changed since the write began"):
        write(from_items(days((1, 2))).map(swap), tmp_path / "t", mode="append")
    assert [0.5] == numbers(tmp_path / "t") == seen_by_others(tmp_path / "t")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("target", "options", "words"),
    [
        (
            "out.parquet",
            {"partition_by": "day"},
            "names one file: write to tag://name, or to file:",
        ),
        ("out.parquet", {"mode": "append"}, "mode='append' needs a tag or a folder"),
        ("{}", {"mode": "overwrite"}, "did you mean replace"),
        ("{}", {"mode": "replace_partitions"}, "needs partition_by"),
        ("{}", {"partition_by": "day", "format": "csv"}, "needs Parquet"),
        ("{}.jsonl", {"mode": "append"}, "needs Parquet"),
        ("{}", {"partition_by": "dya"}, "no column 'dya'"),
        ("{}", {"partition_by": "_day"}, "begins with a letter"),
        ("{}", {"partition_by": "x"}, "cannot partition by 'x', which is double"),
        ("{}", {"partition_by": ["day", "x", "long"]}, "names all columns"),
        ("{}", {"partition_by": "long"}, "more than 255 bytes"),
    ],
)
def test_mistakes_are_explained(tmp_path, target, options, words):
    rows = from_items([{"day": DAYS[0], "x": 0.5, "long": "x" * 300}])
    with pytest.raises((BadQuery, BadJob), match=words):
        rows.write(target.format((tmp_path / "t").as_uri()), **options, **INLINE)
    assert {} == files(tmp_path)


@pytest.mark.quick
def test_a_folder_of_another_program_is_not_touched(tmp_path):
    parquet.write_to_dataset(pa.table({"day": [1], "n": [1]}), tmp_path, ["day"])
    for mode in table_changes.MODES:
        with pytest.raises(BadJob, match="which no job has written"):
            write(days((0, 1)), tmp_path, mode=mode)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("module", "count"), [("worker.output.commit", 3), ("dataset.execution.folders", 25)]
)
def test_too_many_partitions_are_refused(tmp_path, monkeypatch, module, count):
    monkeypatch.setattr(f"peerdisco.{module}.FOLDERS_MAX", 2)
    with pytest.raises(Exception, match="partition by columns with fewer values"):
        write([{"day": day, "n": 1} for day in range(count)], tmp_path)
    assert [] == list(tmp_path.rglob("*.parquet"))


@pytest.mark.quick
def test_a_last_sort_orders_each_file_and_an_earlier_one_is_refused(tmp_path):
    rows = from_items(days(*((n % 2, n * 7 % 20) for n in range(20))), tasks=3).sort("n desc")
    write(rows, tmp_path)
    found = [parquet.read_table(one)["n"].to_pylist() for one in sorted(tmp_path.glob("day*/*"))]
    assert [list(range(18, -1, -2)), list(range(19, 0, -2))] == found
    with pytest.raises(BadQuery, match="make a sort the last step"):
        write(rows.filter("n > 0"), tmp_path)


def test_a_sort_that_a_limit_has_used_is_not_refused(tmp_path):
    rows = from_items(days((0, 1), (1, 2), (0, 3)))
    write(rows.sort("n desc").limit(2), tmp_path)
    assert [2, 3] == numbers(tmp_path)
    write(rows.distinct().limit(1), tmp_path)
    assert [1] == numbers(tmp_path)


@pytest.mark.parametrize(
    ("condition", "skipped", "expected"),
    [
        ("day = '2026-01-02'", 3, [1]),
        ("day in ('2026-01-01', '2026-01-03') and n > 0", 2, [2]),
        ("dayofmonth(day) > 2 or day is null", 2, [2, 3]),
        ("day > '2027-01-01'", 4, []),
        ("day = '2026-01-02' or n = 0", 0, [0, 1]),
    ],
)
def test_a_filter_skips_folders(tmp_path, condition, skipped, expected):
    write([*days((0, 0), (1, 1), (2, 2)), {"day": None, "n": 3}], tmp_path)
    rows = read(tmp_path).filter(condition)
    assert bool(skipped) == (f"skip {skipped} of 4 files by the folders of day" in rows.explain())
    found = rows.collect(**INLINE)
    assert expected == sorted(row["n"] for row in found)
    assert max(1, 4 - skipped) == found.jobs[0].status().inputs


def test_folders_of_other_programs_are_skipped_and_keep_their_types(tmp_path):
    table = pa.table({"day": DAYS[:2], "shop": ["01", "1"], "n": [0, 1]})
    parquet.write_to_dataset(table, tmp_path, ["day", "shop"])
    rows = read(tmp_path).filter("shop = '01'")
    assert "skip 1 of 2 files" in rows.explain()
    assert [{"n": 0, "day": "2026-01-01", "shop": "01"}] == list(rows.collect(**INLINE))


def test_a_partition_can_be_read_or_deleted_by_itself(tmp_path):
    write(days((0, 1), (1, 2)), tmp_path)
    assert days((1, 2)) == list(read(tmp_path / "day=2026-01-02").collect(**INLINE))
    next(tmp_path.glob("day=2026-01-02/*")).unlink()
    assert [1] == numbers(tmp_path)


@pytest.mark.quick
def test_parts_without_a_commit_are_left_out_and_foreign_files_refused(tmp_path):
    write(days((0, 1)), tmp_path)
    (first,) = tmp_path.glob("_writes/*")
    write(days((0, 2)), tmp_path, mode="append")
    first.unlink()
    for source in (tmp_path, tmp_path / "day=2026-01-01"):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            assert [2] == numbers(source)
        assert "left out 1 part" in str(caught[0].message)
        assert "moved or copied in from another table" in str(caught[0].message)
    parquet.write_table(pa.table({"n": [3]}), tmp_path / "day=2026-01-01/mine.parquet")
    with pytest.raises(BadInput, match=r"mine\.parquet, which no job has written"):
        read(tmp_path)


HOUR = dt.datetime.fromisoformat("2026-01-01 05:00")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("value", "spelled", "in_0_5"),
    [
        ("Zürich 東", "Zürich%20東", "Z%C3%BCrich%20%E6%9D%B1"),
        (HOUR, "2026-01-01 05%3A00%3A00", "2026-01-01%2005%3A00%3A00.000000"),
        (
            HOUR.replace(microsecond=500_000, tzinfo=dt.UTC),
            "2026-01-01 05%3A00%3A00.5Z",
            "2026-01-01%2005%3A00%3A00.500000Z",
        ),
    ],
)
def test_partition_folders_use_spark_escaping_and_replace_those_of_release_0_5(
    tmp_path, value, spelled, in_0_5
):
    write([{"k": value, "n": 1}], tmp_path, "k")
    (tmp_path / f"k={spelled}").rename(tmp_path / f"k={in_0_5}")
    write([{"k": value, "n": 2}], tmp_path, "k", "append")
    assert [value] * 2 == [row["k"] for row in read(tmp_path).collect(**INLINE)]
    write([{"k": value, "n": 3}], tmp_path, "k", "replace_partitions")
    assert [3] == numbers(tmp_path) == seen_by_others(tmp_path)


def test_strings_that_look_like_spellings_of_one_value_are_different_partitions(tmp_path):
    values = [str(HOUR), f"{HOUR}.000000", None, "__HIVE_DEFAULT_PARTITION__", "a\u200c\u2028"]
    rows = [{"k": value, "n": n} for n, value in enumerate(values)]
    for row in rows:
        write([row], tmp_path, "k", "replace_partitions")
    assert rows == list(read(tmp_path).sort("n").collect(**INLINE))


@pytest.mark.quick
def test_date_folders_of_other_programs_are_converted_and_skipped(tmp_path):
    parquet.write_to_dataset(pa.table({"day": DAYS, "n": [0, 1, 2]}), tmp_path, ["day"])
    rows = read(tmp_path, schema={"day": dt.date}).select("day", "n").filter("day(day) = 3")
    assert "skip 2 of 3 files" in rows.explain()
    assert days((2, 2)) == list(rows.collect(**INLINE))


@pytest.mark.ci
@pytest.mark.parametrize("name", ["t.parquet", "t.csv"])
def test_columns_that_change_after_read_are_reported(tmp_path, name):
    from_items([{"n": 1, "old": 1}]).write(tmp_path / name, **INLINE)
    rows = read(tmp_path / name)
    from_items([{"n": 2, "old": 2}]).write(tmp_path / name, **INLINE)
    assert [{"n": 2, "old": 2}] == rows.take(1, **INLINE)
    from_items([{"n": 3}]).write(tmp_path / name, **INLINE)
    with pytest.warns(UserWarning, match="since read was called: 'old' is gone"):
        rows.collect(**INLINE)
