"""Datasets partition tags and folders, and add to them, on real nodes."""

import datetime as dt
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

import duckdb
import fsspec

from peerdisco import DDFS, BadInput, JobError, from_items, read
from tests.peerdisco.end_to_end.written_files import as_one_file

DAYS = [dt.date(2026, 1, day) for day in (1, 2, 3)]


def days(cluster, *pairs):
    return from_items([{"day": DAYS[day], "n": n} for day, n in pairs], tasks=1, peer=cluster)


def numbers(cluster, source):
    return sorted(row["n"] for row in read(source, peer=cluster).collect(runner="inline"))


def test_a_tag_is_partitioned_added_to_and_read_by_others(cluster, three, peerdisco, tmp_path):
    tag = "tag://parted:shops"
    rows = [{"n": n, "shop": shop} for n, shop in enumerate(["007", "a/b %", None, ""])]
    from_items(rows, tasks=2, peer=cluster).write(tag, partition_by="shop")
    again = from_items([{"n": 9, "shop": "007"}], peer=cluster)
    again.write(tag, partition_by="shop", mode="replace_partitions")
    again.write(tag, partition_by="shop", mode="append", runner="inline")
    expected = [*rows[1:], *[{"n": 9, "shop": "007"}] * 2]
    assert expected == list(read(tag, peer=cluster).sort("n").collect())
    some = read(tag, peer=cluster).filter("shop = '007'").collect()
    assert (expected[3:], 2) == (list(some), some.jobs[0].status().inputs)
    peerdisco("ddfs", "pull", "parted:shops", str(tmp_path), peer=three[0].http)
    pulled = duckdb.sql(f"FROM '{tmp_path}/**/*.parquet' ORDER BY n").to_arrow_table()
    assert expected == pulled.to_pylist()
    with duckdb.connect() as connection:
        connection.register_filesystem(fsspec.filesystem("ddfs", peer=three[0].http))
        found = connection.sql("FROM 'ddfs://parted/shops/**/*.parquet' ORDER BY n")
        assert expected == found.to_arrow_table().to_pylist()
    with pytest.raises(BadInput, match="one of several Parquet files"):
        as_one_file(DDFS(cluster), "parted:shops")


@pytest.mark.parametrize("kind", ["tag", "folder"])
def test_concurrent_and_cached_appends_are_all_kept(cluster, tmp_path, kind):
    target = "tag://parted:racing" if kind == "tag" else tmp_path.as_uri()
    rows = days(cluster, (0, 1), (1, 2))
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: rows.write(target, mode="append", cache=kind == "tag"), range(3)))
    rows.write(target, mode="append", cache=kind == "tag")
    assert [1] * 4 + [2] * 4 == numbers(cluster, target)


@pytest.mark.ci
def test_a_tag_that_has_got_other_columns_meanwhile_is_left_alone(cluster, tmp_path, until):
    tag, began, go = "tag://parted:changed", tmp_path / "began", tmp_path / "go"

    def held(row):
        began.touch()
        while not go.exists():
            time.sleep(0.01)
        return row

    days(cluster, (0, 1)).write(tag)
    with ThreadPoolExecutor() as pool:
        late = pool.submit(days(cluster, (1, 2)).map(held).write, tag, mode="append")
        until(began.exists, "the append runs")
        from_items([{"n": "other"}], peer=cluster).write(tag, runner="inline")
        go.touch()
        with pytest.raises(JobError, match="has changed since the write began"):
            late.result()
    assert ["other"] == numbers(cluster, tag)


def test_a_daily_query_reads_only_the_new_day(cluster):
    tag = "tag://parted:daily"
    days(cluster, (0, 1), (1, 2)).write(tag, partition_by="day")
    reused = []
    for total in (3, 7):
        rows = read(tag, peer=cluster).group_by("day").agg(n="sum(n)").collect(cache=True)
        assert total == sum(row["n"] for row in rows)
        first = rows.jobs[0].status().stages[0]
        reused.append((first.done, first.reused))
        days(cluster, (2, 4)).write(tag, partition_by="day", mode="append", runner="inline")
    assert [(2, 0), (3, 2)] == reused


@pytest.mark.filterwarnings("ignore:.*has appended the rows already")
@pytest.mark.parametrize("blocked", ["day=2026-01-02", "_SUCCESS"])
def test_an_append_that_fails_amid_or_after_its_commit_is_resumed_once(cluster, tmp_path, blocked):
    folder, marker = tmp_path / "t", tmp_path / "blocked"

    def blocking(row):
        if not marker.exists():
            marker.touch()
            folder.mkdir()
            # Neither can become what the commit must make there, nor does it count as data.
            if blocked == "_SUCCESS":
                Path(folder, blocked).mkdir()
            else:
                Path(folder, blocked).symlink_to(tmp_path / "nothing")
        return row

    rows = days(cluster, (0, 1), (1, 2)).map(blocking)
    options = {"partition_by": "day", "mode": "append", "retries": 0, "name": tmp_path.name}
    with pytest.raises(JobError):
        rows.write(folder.as_uri(), **options)
    (failed,) = cluster.jobs(prefix=tmp_path.name).jobs
    (Path.rmdir if blocked == "_SUCCESS" else Path.unlink)(folder / blocked)
    for _ in range(2):
        rows.write(folder.as_uri(), **options, resume=failed.name)
        assert [1, 2] == numbers(cluster, folder)
        assert 2 == len(list(folder.rglob("*.parquet")))
    assert not (folder / "_temporary").exists()


def test_an_append_to_a_tag_is_not_resumed_again_once_its_rows_are_replaced(cluster, tmp_path):
    tag, mended = "tag://parted:resumed", tmp_path / "mended"
    rows = days(cluster, (0, 1)).map(lambda row: mended.stat() and row)
    options = {"partition_by": "day", "mode": "append", "retries": 0}
    with pytest.raises(FileNotFoundError) as failure:
        rows.write(tag, **options)
    mended.touch()
    for expected in ([1], [2]):
        with pytest.warns(UserWarning, match="has finished no task"):
            rows.write(tag, **options, resume=failure.value.__cause__.job)
        assert expected == numbers(cluster, tag)
        days(cluster, (0, 2)).write(tag, partition_by="day", mode="replace", runner="inline")
