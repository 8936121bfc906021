"""Dates in partition folders and JSON are strings. Comparisons agree with DuckDB, or fail."""

import json
from unittest.mock import patch

import pytest

duckdb = pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import BadQuery, from_items, query, read, sql  # noqa: E402 - after the skips
from peerdisco.dataset.sources import json_files  # noqa: E402

REFUSAL = "compared as text with a time in another format"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dates")
    for day in ("2026-01-04", "2026-01-05", "2026-01-06"):
        (folder / f"sales/day={day}").mkdir(parents=True)
        parquet.write_table(pa.table({"amount": [1]}), folder / f"sales/day={day}/0.parquet")
    times = ["2026-01-05T00:00:00", "2026-01-05T08:00:00", "2026-01-05T18:00:00"]
    rows = [{"seen": time, "last": {"seen": time}, "note": "2026-01-05"} for time in times]
    rows[1]["note"] = "none"
    (folder / "logins.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    (folder / "logins.json").write_text(json.dumps(rows))
    return folder


def count_in_duckdb(folder, name, condition):
    path = folder / ("sales/*/*.parquet" if name == "sales" else name)
    return duckdb.sql(f"select count(*) from '{path}' where {condition}").fetchall()[0][0]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "condition"),
    [
        ("sales", "day >= '2026-01-05 00:00:00'"),
        ("sales", "DAY in ('2026-1-5')"),
        ("logins.jsonl", "'2026-01-05 12:00:00' > seen"),
        ("logins.jsonl", "seen = date '2026-01-05'"),
        ("logins.json", "last.seen between '2026-01-04' and '2026-01-05'"),
    ],
)
def test_a_comparison_that_differs_from_duckdb_is_refused(folder, name, condition):
    with pytest.raises(BadQuery, match=REFUSAL):
        read(str(folder / name)).filter(condition).count(runner="inline")


@pytest.mark.parametrize(
    ("name", "condition"),
    [
        ("sales", "day between '2026-01-04' and '2026-01-05'"),
        ("sales", "day::timestamp >= '2026-01-05 00:00:00'"),
        ("logins.jsonl", "seen >= '2026-01-05' and seen <= '2026-01-05T08:00:00'"),
        ("logins.jsonl", "note < '2026-01-05 12:00:00'"),
    ],
)
def test_other_comparisons_agree_with_duckdb(folder, name, condition):
    rows = read(str(folder / name)).filter(condition)
    assert count_in_duckdb(folder, name, condition) == rows.count(runner="inline")


@pytest.mark.quick
def test_the_sample_is_read_once_for_many_comparisons(folder):
    logins = read(str(folder / "logins.jsonl"))
    times = ", ".join(f"'2026-01-{day}T00:00:00'" for day in range(10, 30))
    with patch.object(json_files, "json_reader", wraps=json_files.json_reader) as reader:
        logins.filter(f"seen in ({times}) or last.seen in ({times})").explain(runner="inline")
    assert 1 == reader.call_count


@pytest.mark.quick
def test_the_column_is_followed_through_a_query(folder):
    sales = read(str(folder / "sales"))
    start = "2026-01-05 00:00:00"
    for text in (
        "from s a join s b using (amount) where b.day >= $start",
        "select amount from s group by amount having max(day) >= $start",
        "select d >= $start from (select day d from s union all select day from s)",
    ):
        with pytest.raises(BadQuery, match=REFUSAL):
            query(text, s=sales, start=start).count(runner="inline")
    assert 1 == sales.filter(sql("day::varchar >= $start", start=start)).count(runner="inline")
    read(str(folder / "sales"), schema={"day": "date"}).filter(f"day >= '{start}'")


def save_times(tmp_path, times):
    (path := tmp_path / "log.jsonl").write_text("".join(json.dumps({"t": t}) + "\n" for t in times))
    return read(path)


@pytest.mark.parametrize(
    "times",
    [
        ["2026-01-05T08:00:00+01:00", "2026-01-05T07:30:00+00:00"],
        ["2026-01-05T08:00:00", "2026-01-05 09:00:00"],
        ["31/12/2025", "01/01/2026"],
        ["2026-9-1", "2026-10-1"],
    ],
)
def test_times_whose_text_has_another_order_cannot_be_sorted(tmp_path, times):
    for log in (save_times(tmp_path, times), from_items({"t": times})):
        for ordered in (log.sort("t"), log.agg(t="max(t)")):
            with pytest.raises(BadQuery, match="not their order in time"):
                ordered.collect(runner="inline")
        assert sorted(times) == log.sort("t::varchar").collect(runner="inline")["t"]


def test_times_in_one_format_are_sorted_and_matched(tmp_path):
    times = ["2026-01-05T08:00:00+01:00", "2026-01-05T08:00:00.500000+01:00"]
    assert times == save_times(tmp_path, times[::-1]).sort("t").collect(runner="inline")["t"]
    days = save_times(tmp_path, ["1/5/26", "12/15/26"])
    assert 1 == days.filter("t = '1/5/26'").count(runner="inline")
    with pytest.raises(BadQuery, match=REFUSAL):
        days.filter("t = '01/05/26'").count(runner="inline")


@pytest.mark.ci
def test_another_format_after_the_sample_fails_the_query(tmp_path, monkeypatch):
    monkeypatch.setattr(json_files, "SAMPLE_ROWS", 2)
    log = save_times(tmp_path, ["2026-01-05T08:00:00"] * 2 + ["", None, "2026-01-05 15:00:00"])
    for result in (log.filter("t >= '2026-01-05T12:00:00'"), log.agg(t="max(t)"), log.sort("t")):
        with pytest.raises(BadQuery, match="another format, such as 2026-01-05 15:00:00"):
            result.collect(runner="inline")
    assert 3 == log.filter("t >= '2026-01-05'").count(runner="inline")


def test_strings_in_parquet_are_ordered_only_in_an_iso_format(tmp_path):
    days = {"us": ["9/1/2025", "10/1/2025"], "iso": ["2025-09-01", "2025-10-01"]}
    parquet.write_table(pa.table(days), tmp_path / "a.parquet")
    log = read(tmp_path / "a.parquet")
    assert [{"last": "2025-10-01"}] == log.agg(last="max(iso)").take(1, runner="inline")
    with pytest.raises(BadQuery, match="not their order in time"):
        log.agg(last="max(us)").take(1, runner="inline")


def test_strings_in_parquet_are_not_compared_with_another_format(tmp_path):
    parquet.write_table(pa.table({"t": ["2026-01-05T08:00:00"]}), tmp_path / "a.parquet")
    log = read(tmp_path / "a.parquet")
    assert 0 == log.filter("t >= '2026-01-05T12:00:00'").count(runner="inline")
    with pytest.raises(BadQuery, match=REFUSAL):
        log.filter("t >= '2026-01-05 12:00:00'").count(runner="inline")


def test_the_times_that_a_function_returns_are_checked(tmp_path):
    log = save_times(tmp_path, ["2026-01-05T08:00:00"])
    afternoon = "t >= '2026-01-05 12:00:00'"
    with pytest.raises(BadQuery, match="another format"):
        log.map(dict).filter(afternoon).count(runner="inline")
    spaced = log.map(lambda row: {"t": row["t"].replace("T", " ")})
    assert 0 == spaced.filter(afternoon).count(runner="inline")
