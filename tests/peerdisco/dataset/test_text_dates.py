"""Dates in partition folders and JSON are strings. Comparisons agree with DuckDB, or warn."""

import json
from unittest.mock import patch

import pytest

duckdb = pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import query, read, sql  # noqa: E402 - after the skips
from peerdisco.dataset.sources import json_files  # noqa: E402

WARNING = "compared as text with a date in another format"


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
def test_a_comparison_that_differs_from_duckdb_warns(folder, name, condition):
    with pytest.warns(UserWarning, match=WARNING):
        rows = read(str(folder / name)).filter(condition)
    assert count_in_duckdb(folder, name, condition) != rows.count(runner="inline")


@pytest.mark.parametrize(
    ("name", "condition"),
    [
        ("sales", "day between '2026-01-04' and '2026-01-05'"),
        ("sales", "day::timestamp >= '2026-01-05 00:00:00'"),
        ("logins.jsonl", "seen >= '2026-01-05' and seen <= '2026-01-05T08:00:00'"),
        ("logins.jsonl", "note < '2026-01-05 12:00:00'"),
    ],
)
def test_other_comparisons_agree_with_duckdb_and_do_not_warn(folder, name, condition):
    rows = read(str(folder / name)).filter(condition)
    assert count_in_duckdb(folder, name, condition) == rows.count(runner="inline")


@pytest.mark.quick
def test_the_sample_is_read_once_for_many_comparisons(folder):
    logins = read(str(folder / "logins.jsonl"))
    times = ", ".join(f"'2026-01-{day}T00:00:00'" for day in range(10, 30))
    with patch.object(json_files, "json_reader", wraps=json_files.json_reader) as reader:
        logins.filter(f"seen in ({times}) or last.seen in ({times})")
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
        with pytest.warns(UserWarning, match=WARNING) as caught:
            query(text, s=sales, start=start)
        assert 1 == len(caught)
    sales.filter(sql("day::varchar >= $start", start=start))
    read(str(folder / "sales"), schema={"day": "date"}).filter(f"day >= '{start}'")
